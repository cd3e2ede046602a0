//! The warning about escapes in a file that may not be a dump.
//!
//! A path such as `D:\reports\new` consists of valid escapes by accident, and nothing distinguishes it from escapes
//! that were written by hand. Any row may have one, so the warning covers the whole file and not just its sample.

use crate::base::plural::counted;

/// The rows in which escapes were decoded.
pub(super) struct Escaped {
    /// The line of the first such row, and an escape from that row.
    line: u64,
    example: String,
    pub rows: u64,
}

impl Escaped {
    /// Starts a count of zero rows. `field` is on `line` and contains a valid escape.
    pub fn first(line: u64, field: &[u8]) -> Escaped {
        let start = field.iter().position(|byte| *byte == b'\\');
        let rest = &field[start.unwrap_or(0)..];
        let length = if rest.starts_with(b"\\x") { 4 } else { 2 };
        Escaped {
            line,
            example: rest.iter().take(length).copied().map(char::from).collect(),
            rows: 0,
        }
    }

    pub fn warning(&self) -> String {
        let Escaped { line, example, .. } = self;
        format!(
            "backslashes were read as escapes in {}, starting with {example} in line {line}: use --format \
             plain-tsv to store backslashes unchanged, or --format tsv to confirm that they are escapes",
            counted(self.rows, "line")
        )
    }
}
