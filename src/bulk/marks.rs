//! `Mark`: the first and the last line of `storedump --end`.
//!
//! A file that was cut off has lost its last line, so the first one has to announce it. Neither has a tab, a
//! comma outside JSON, or a key: no pair looks like them.
//!
//! A dump has format 1. One that today's programs would misread must begin with `# storedump: format 2`,
//! which they refuse. Write that line only where the new format is needed, and keep reading format 1.

use crate::plural::counted;

/// The first line, and what is before and after the number in the last one: in tables, and in JSON.
const FORMS: [[&str; 3]; 2] = [
    ["# storedump: begin", "# storedump: end of ", " pairs"],
    [
        r#"{"storedump":"begin"}"#,
        r#"{"storedump":"end","pairs":"#,
        "}",
    ],
];

/// Refuses the line by which a dump announces a newer format.
pub(super) fn check_format(line: &[u8]) -> Result<(), String> {
    let number = line.strip_prefix(b"# storedump: format ");
    match number.and_then(|number| str::from_utf8(number).ok()?.parse::<u32>().ok()) {
        Some(format @ 2..) => Err(format!(
            "the dump has format {format}; this version reads format 1: use a newer one"
        )),
        _ => Ok(()),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mark {
    Begin,
    /// With the number of pairs.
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

/// Compares the marks of a file with its rows. Several dumps may follow each other.
#[derive(Default)]
pub(super) struct Tally {
    /// Since the last mark, bad ones included.
    pub rows: u64,
    /// A last line was announced, and has not come yet.
    pub awaits_end: bool,
}

impl Tally {
    /// Takes a mark, or none at the end of the file.
    pub fn check(&mut self, mark: Option<Mark>) -> Result<(), String> {
        let Tally { rows, awaits_end } = std::mem::take(self);
        self.awaits_end = mark == Some(Mark::Begin);
        let found = counted(rows, "pair");
        match mark {
            Some(Mark::End(pairs)) if pairs != rows => Err(format!(
                "the dump has {found}, but its last line counts {pairs}"
            )),
            Some(Mark::Begin) | None if awaits_end => Err(format!(
                "the dump was cut off after {found}: its last line is missing"
            )),
            _ => Ok(()),
        }
    }
}
