//! The begin and end markers that `storedump` writes, and the check by which they reveal a truncated dump.
//!
//! A truncated file has lost its end marker, so the begin marker is needed to tell the reader to expect one.
//! A marker cannot be mistaken for a pair. The TSV and CSV markers contain no tab or comma, and the JSON
//! markers have no `key` field. A dump on stdout has a [count](super::tsv) in its first line instead.
//!
//! Dumps use format 1. If a future format would be misread by this version, its dumps must start with the
//! line `# storedump: format 2`, which this version rejects. Write that line only in dumps that need the new
//! format, and keep the ability to read format 1.

use std::mem::{replace, take};

use crate::base::plural::counted;

/// The marker texts for tables and for JSON. Each entry holds the begin marker, followed by the parts of the
/// end marker that come before and after the number of pairs.
const FORMS: [[&str; 3]; 2] = [
    ["# storedump: begin", "# storedump: end of ", " pairs"],
    [
        r#"{"storedump":"begin"}"#,
        r#"{"storedump":"end","pairs":"#,
        "}",
    ],
];

/// Returns an error if the line announces a dump format that is newer than this version can read.
pub(super) fn check_format(line: &[u8]) -> Result<(), String> {
    let number = line.strip_prefix(b"# storedump: format ");
    match number.and_then(|number| str::from_utf8(number).ok()?.parse::<u32>().ok()) {
        Some(format @ 2..) => Err(format!(
            "the dump has format {format}, but this version can only read format 1: use a newer version \
             of storeload"
        )),
        _ => Ok(()),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mark {
    Begin,
    /// The end marker, with the number of pairs in the dump.
    End(u64),
}

impl Mark {
    pub fn of(line: &[u8]) -> Option<Mark> {
        FORMS.iter().find_map(|[begin, before, after]| {
            if line == begin.as_bytes() {
                return Some(Mark::Begin);
            }
            let number = line
                .strip_prefix(before.as_bytes())?
                .strip_suffix(after.as_bytes())?;
            str::from_utf8(number).ok()?.parse().ok().map(Mark::End)
        })
    }

    pub fn line(self, is_json: bool) -> String {
        let [begin, before, after] = FORMS[usize::from(is_json)];
        match self {
            Mark::Begin => format!("{begin}\n"),
            Mark::End(pairs) => format!("{before}{pairs}{after}\n"),
        }
    }
}

/// Checks that the number of rows in a dump matches its markers. A file may contain several dumps in a row.
#[derive(Default)]
pub(super) struct Tally {
    /// The number of rows in the file so far, including bad rows.
    pub rows: u64,
    /// The number of rows before the last marker.
    before_marker: u64,
    /// True if a begin marker has been read and its end marker has not.
    awaits_end: bool,
    /// The number of rows between markers, which no count includes.
    enclosed: u64,
    /// The sum of the counts so far. They are compared only at the end, so that a dump may be sorted.
    pub promised: u64,
}

impl Tally {
    /// Returns true if the rows so far belong to a dump that says where it ends.
    pub fn is_marked(&self) -> bool {
        self.awaits_end || self.promised > 0
    }

    /// Checks a marker against the rows since the last one. Pass `None` at the end of the file.
    pub fn check(&mut self, mark: Option<Mark>) -> Result<(), String> {
        let rows = self.rows - replace(&mut self.before_marker, self.rows);
        let awaited_end = replace(&mut self.awaits_end, mark == Some(Mark::Begin));
        self.enclosed += if awaited_end { rows } else { 0 };
        let (found, counted_rows) = (counted(rows, "pair"), self.rows - self.enclosed);
        match mark {
            Some(Mark::End(pairs)) if pairs != rows => Err(format!(
                "the dump contains {found}, but its end marker says that it should contain {pairs}"
            )),
            Some(Mark::Begin) | None if awaited_end => Err(format!(
                "the dump was truncated after {found}: its end marker is missing"
            )),
            None if counted_rows < self.promised => Err(format!(
                "the dump was truncated after {counted_rows} of its {} pairs; if you filter its lines, use storedump \
                 --no-end",
                take(&mut self.promised)
            )),
            _ => Ok(()),
        }
    }
}
