//! Splits lines into rows of fields. A quoted field may span several lines.

use std::io;
use std::ops::Range;

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};
use memchr::memchr_iter;

use crate::client::bulk::format::invalid;
use crate::client::bulk::lines::{Lines, Sample};
use crate::client::bulk::marks::Mark;
use crate::client::bulk::tsv::{MAX_LINE, split_time};

/// The maximum number of fields in a row. It equals the number of columns in a spreadsheet.
const MAX_FIELDS: usize = 16_384;

/// The fields of a row, without their quotes.
#[derive(Debug, Default, Clone)]
pub(super) struct Row {
    /// The number of the line on which the row starts.
    pub line: u64,
    bytes: Vec<u8>,
    /// The position of each field in `bytes`, and whether the field was quoted.
    fields: Vec<(Range<usize>, bool)>,
    /// The expiry time, if the row ends with `expires=TIME`. That suffix does not count as a field.
    pub expires_at: Option<i64>,
    /// An error message if the row is malformed. In that case its fields may be wrong.
    pub fault: Option<&'static str>,
}

impl Row {
    pub fn len(&self) -> usize {
        self.fields.len()
    }

    /// Returns the field at this index, or an empty slice if the row has no such field.
    pub fn field(&self, at: usize) -> &[u8] {
        self.fields
            .get(at)
            .map_or(&[], |(range, _)| &self.bytes[range.clone()])
    }

    pub fn fields(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).map(|at| self.field(at))
    }

    pub fn is_quoted(&self, at: usize) -> bool {
        self.fields.get(at).is_some_and(|(_, is_quoted)| *is_quoted)
    }

    /// Returns the number of fields, not counting empty fields at the end of the row.
    pub fn filled(&self) -> usize {
        let last = self.fields.iter().rposition(|(range, _)| !range.is_empty());
        last.map_or(0, |at| at + 1)
    }

    fn push(&mut self, mut range: Range<usize>, is_quoted: bool, trims: bool) {
        if trims && !is_quoted {
            let field = &self.bytes[range.clone()];
            range.start = range.end - field.trim_ascii_start().len();
            range.end = range.start + field.trim_ascii().len();
        }
        match self.len() < MAX_FIELDS {
            true => self.fields.push((range, is_quoted)),
            false => self.fault = Some("the row has more than 16,384 fields, which is the limit"),
        }
    }
}

/// Reads one row at a time and holds the current row.
pub(super) struct Splitter {
    separator: u8,
    trims: bool,
    /// The CSV parser, or `None` if quotes are ordinary characters.
    csv: Option<Box<Reader>>,
    /// The most recent field exactly as it appears in the file, including any quotes.
    raw: Vec<u8>,
    pub row: Row,
}

impl Splitter {
    pub fn new(separator: u8, has_quotes: bool, trims: bool) -> Splitter {
        let csv = has_quotes.then(|| {
            let mut csv = ReaderBuilder::new().delimiter(separator).build();
            // Feed the parser a newline first. It strips a byte-order mark from its first input, and if nothing
            // followed the mark, it would treat the empty remainder as the end of the file.
            csv.read_field(b"\n", &mut [0]);
            Box::new(csv)
        });
        Splitter {
            separator,
            trims,
            csv,
            raw: Vec::new(),
            row: Row::default(),
        }
    }

    /// Returns the rows of a sample. If a quote is still open at the end of the sample, its row is left out.
    pub fn rows_of(mut self, sample: &Sample) -> Vec<Row> {
        let (mut lines, mut rows) = (sample.lines(), Vec::new());
        while lines.advance().unwrap_or(false) {
            let is_row = !lines.is_blank() && Mark::of(&lines.text).is_none();
            if is_row && self.split(&mut lines).is_ok() {
                rows.push(self.row.clone());
            }
        }
        rows
    }

    /// Reads the row that starts on the current line, which must not be blank. An unclosed quote is an error
    /// for the whole file and not just for this row, because there is no way to find the start of the next row.
    pub fn split(&mut self, lines: &mut Lines<'_>) -> io::Result<()> {
        let row = &mut self.row;
        (row.line, row.fault) = (lines.number, None);
        row.bytes.clear();
        row.fields.clear();
        let Some(csv) = &mut self.csv else {
            self.split_plainly(&lines.text);
            return Ok(());
        };
        let mut at = 0;
        loop {
            if self.trims && self.separator != b' ' {
                at += lines.text[at..]
                    .iter()
                    .take_while(|byte| **byte == b' ')
                    .count();
            }
            let start = row.bytes.len();
            let is_last = read_field(csv, lines, &mut at, &mut self.raw, &mut row.bytes)?;
            let is_quoted = self.raw.starts_with(b"\"");
            if is_quoted {
                // The parser appends any text after the closing quote to the field. Only white space is
                // allowed there, so remove it and then check that nothing else was appended.
                let raw = self.raw.trim_ascii_end();
                row.bytes
                    .truncate(row.bytes.len() - (self.raw.len() - raw.len()));
                let field = &row.bytes[start..];
                let length = field.len() + memchr_iter(b'"', field).count() + 2;
                if raw.len() != length || !raw.ends_with(b"\"") {
                    row.fault = Some(
                        "there is text after a closing quote: write \"\" for a quote inside a quoted field",
                    );
                }
            }
            row.push(start..row.bytes.len(), is_quoted, self.trims);
            if is_last {
                return Ok(());
            }
        }
    }

    fn split_plainly(&mut self, line: &[u8]) {
        let has_three = memchr_iter(b'\t', line).count() == 2;
        let (line, expires_at) = if has_three {
            split_time(line)
        } else {
            (line, None)
        };
        self.row.expires_at = expires_at;
        self.row.bytes.extend_from_slice(line);
        let mut start = 0;
        for end in memchr_iter(self.separator, line).chain([line.len()]) {
            self.row.push(start..end, false, self.trims);
            start = end + 1;
        }
    }
}

/// Reads the field that starts at byte `at` of the current line and appends it to `bytes`. Returns true if it
/// is the last field of its row.
fn read_field(
    csv: &mut Reader,
    lines: &mut Lines<'_>,
    at: &mut usize,
    raw: &mut Vec<u8>,
    bytes: &mut Vec<u8>,
) -> io::Result<bool> {
    raw.clear();
    let mut piece = [0; 256];
    loop {
        let is_at_end = *at == lines.text.len();
        let input = match lines.end {
            _ if !is_at_end => &lines.text[*at..],
            b"" => b"\n",
            end => end,
        };
        let (result, read, written) = csv.read_field(input, &mut piece);
        bytes.extend_from_slice(&piece[..written]);
        raw.extend_from_slice(&input[..read]);
        *at = if is_at_end { 0 } else { *at + read };
        if let ReadFieldResult::Field { record_end } = result {
            raw.pop();
            return Ok(record_end);
        }
        if is_at_end && (bytes.len() > MAX_LINE || !lines.advance()?) {
            return Err(invalid(
                "a quote is never closed; the file may have been truncated".into(),
            ));
        }
    }
}
