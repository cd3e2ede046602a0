//! Splits lines into rows of fields. A quoted field may span several lines.
//!
//! The `csv` crate is not used, because it silently accepts an unclosed quote, and text after a closing one.

use std::io;
use std::ops::Range;

use memchr::memchr;

use crate::client::bulk::format::invalid;
use crate::client::bulk::lines::{Lines, Sample};
use crate::client::bulk::marks::Mark;
use crate::client::bulk::tsv::{MAX_LINE, Parts};

/// The maximum number of fields in a row. It equals the number of columns in a spreadsheet.
const MAX_FIELDS: usize = 16_384;

/// The fields of a row, without their quotes.
#[derive(Debug, Default, Clone)]
pub(in crate::client::bulk) struct Row {
    /// The number of the line on which the row starts.
    pub line: u64,
    bytes: Vec<u8>,
    /// The position of each field in `bytes`, and whether the field was quoted.
    fields: Vec<(Range<usize>, bool)>,
    /// The numbers with which a line of a dump can end. They do not count as fields.
    pub expires_at: Option<i64>,
    pub count: Option<u64>,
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

    pub fn has_digit(&self) -> bool {
        self.bytes.iter().any(u8::is_ascii_digit)
    }

    /// Returns true if a field without quotes has spaces around it.
    pub fn is_padded(&self) -> bool {
        (0..self.len())
            .any(|at| !self.is_quoted(at) && self.field(at).trim_ascii() != self.field(at))
    }

    /// Returns a field as the name of a column.
    pub fn name(&self, at: usize) -> String {
        String::from_utf8_lossy(self.field(at)).trim().to_owned()
    }

    /// Returns the indexes of the fields with this name. If no name matches exactly, case is ignored.
    pub fn named(&self, name: &str) -> Vec<usize> {
        let mut found = Vec::from_iter(
            (0..self.len()).filter(|at| self.name(*at).to_lowercase() == name.to_lowercase()),
        );
        if found.iter().any(|at| self.name(*at) == name) {
            found.retain(|at| self.name(*at) == name);
        }
        found
    }
}

/// Says how lines are split.
#[derive(Debug, Clone, Copy)]
pub(super) struct Splitter {
    pub separator: u8,
    /// False if quotes are ordinary characters.
    pub has_quotes: bool,
    pub trims: bool,
}

impl Splitter {
    /// Returns the rows of a sample. If a quote is still open at the end of the sample, its row is left out.
    pub fn rows_of(self, sample: &Sample) -> Vec<Row> {
        let (mut lines, mut rows, mut row) = (sample.lines(), Vec::new(), Row::default());
        while lines.advance().unwrap_or(false) {
            let is_row = !lines.is_blank() && Mark::of(&lines.text).is_none();
            if is_row && self.split(&mut lines, &mut row).is_ok() {
                rows.push(row.clone());
            }
        }
        rows
    }

    /// Reads the row that starts on the current line. An unclosed quote is an error for the whole file and not just
    /// for this row, because there is no way to find the start of the next row.
    pub fn split(self, lines: &mut Lines<'_>, row: &mut Row) -> io::Result<()> {
        (row.line, row.fault) = (lines.number, None);
        row.bytes.clear();
        row.fields.clear();
        let (mut at, mut end) = (0, lines.text.len());
        if !self.has_quotes {
            let parts = Parts::of(&lines.text);
            (end, row.expires_at, row.count) = (parts.pair.len(), parts.expires_at, parts.count);
        }
        while at <= end && row.len() < MAX_FIELDS {
            while self.trims && self.separator != b' ' && lines.text.get(at) == Some(&b' ') {
                at += 1;
            }
            let start = row.bytes.len();
            let is_quoted = self.has_quotes && lines.text.get(at) == Some(&b'"');
            if is_quoted {
                at = read_quoted(lines, at + 1, &mut row.bytes)?;
                end = lines.text.len();
            }
            let rest = &lines.text[at..end];
            let field = &rest[..memchr(self.separator, rest).unwrap_or(rest.len())];
            if !is_quoted {
                row.bytes.extend(if self.trims {
                    field.trim_ascii()
                } else {
                    field
                });
            } else if !field.trim_ascii().is_empty() {
                row.fault = Some(
                    "there is text after a closing quote: write \"\" for a quote inside a quoted field",
                );
            }
            row.fields.push((start..row.bytes.len(), is_quoted));
            at += field.len() + 1;
        }
        if at <= end {
            row.fault = Some("the row has more than 16,384 fields, which is the limit");
        }
        Ok(())
    }
}

/// Appends the quoted field that goes on at byte `at` of the current line to `bytes`. Returns the position after its
/// closing quote, which may be in a later line.
fn read_quoted(lines: &mut Lines<'_>, mut at: usize, bytes: &mut Vec<u8>) -> io::Result<usize> {
    loop {
        let rest = &lines.text[at..];
        let Some(length) = memchr(b'"', rest) else {
            bytes.extend([rest, lines.end].concat());
            if bytes.len() > MAX_LINE || !lines.advance()? {
                return Err(invalid(
                    "a quote is never closed; the file may have been truncated".into(),
                ));
            }
            at = 0;
            continue;
        };
        if rest.get(length + 1) != Some(&b'"') {
            bytes.extend(&rest[..length]);
            return Ok(at + length + 1);
        }
        bytes.extend(&rest[..=length]);
        at += length + 2;
    }
}
