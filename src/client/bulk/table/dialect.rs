//! Finds the dialect of a table: its field separator, and the meaning of backslashes and quotes.

use super::header::names_key_and_value;
use super::origin::Origin;
use super::rows::{Row, Splitter};
use crate::client::bulk::format::{Format, ReadOptions};
use crate::client::bulk::lines::Sample;
use crate::client::bulk::tsv::{self, unescape};

const SEPARATORS: [(u8, &str); 4] = [
    (b'\t', "tab"),
    (b',', "comma"),
    (b';', "semicolon"),
    (b'|', "bar"),
];

#[derive(Debug, Clone, Copy)]
pub(super) struct Dialect {
    pub splitter: Splitter,
    /// `None` for tabs if nothing says what backslashes and quotes mean. A field that depends on it is refused.
    format: Option<Format>,
    pub origin: Origin,
}

impl Dialect {
    /// Returns the dialect of a sample, and its rows. Returns an error if several dialects fit.
    pub fn of(
        sample: &Sample,
        origin: Origin,
        options: &ReadOptions,
    ) -> Result<(Dialect, Vec<Row>), String> {
        let separator = match (options.separator, options.format) {
            (Some(given), _) => given,
            (_, Some(Format::Csv)) => separator_of(sample)?.unwrap_or(b','),
            (_, None) if origin == Origin::Other => separator_of(sample)?.unwrap_or(b'\t'),
            _ => b'\t',
        };
        let has_expiry = |line: &&[u8]| tsv::Parts::of(line).expires_at.is_some();
        let format = match options.format {
            None if separator != b'\t' => Some(Format::Csv),
            None if origin == Origin::Dump || sample.texts().iter().any(has_expiry) => {
                Some(Format::Tsv)
            }
            given => given,
        };
        let may_be_dump = matches!(format, None | Some(Format::Tsv));
        let dialect = Dialect {
            splitter: Splitter {
                separator,
                has_quotes: format == Some(Format::Csv),
                trims: options.trims,
            },
            format,
            origin: if may_be_dump { origin } else { Origin::Other },
        };
        let rows = dialect.splitter.rows_of(sample);
        for row in &rows {
            dialect
                .check_quotes(row)
                .map_err(|why| format!("line {}: {why}", row.line))?;
        }
        let mut bare = rows
            .iter()
            .filter(|row| row.filled() > 1 && !row.is_quoted(1))
            .peekable();
        let is_spaced = bare.peek().is_some() && bare.all(|row| row.field(1).starts_with(b" "));
        if is_spaced && separator != b'\t' && options.separator.is_none() {
            let (name, separator) = (name_of(separator), char::from(separator));
            return Err(format!(
                "every row has a space after its {name}: use --trim to remove such spaces, or --separator \
                 {separator:?} to store them"
            ));
        }
        Ok((dialect, rows))
    }

    /// Fails if a field of the row may or may not be quoted.
    pub fn check_quotes(self, row: &Row) -> Result<(), &'static str> {
        let is_open = self.format.is_none() && self.origin == Origin::Other;
        if is_open && row.fields().any(|field| field.starts_with(b"\"")) {
            return Err(
                "a quote is ambiguous here: use --format csv if quotes enclose fields, or --format plain-tsv \
                        if they are part of the data",
            );
        }
        Ok(())
    }

    /// Returns the bytes that a field stands for.
    pub fn decode(self, field: &[u8]) -> Result<Vec<u8>, String> {
        const PLAIN: &str = "--format plain-tsv if backslashes are ordinary characters";
        match self.format {
            Some(Format::Tsv) => unescape(field)
                .map(Vec::from)
                .map_err(|bad| format!("{bad}; use {PLAIN}")),
            None if field.contains(&b'\\') && unescape(field).is_ok() => Err(format!(
                "a backslash is ambiguous here: use --format tsv if it starts an escape, as in a dump, or {PLAIN}"
            )),
            _ => Ok(field.to_vec()),
        }
    }

    pub fn name(self) -> String {
        match self.format {
            Some(Format::Tsv) => "TSV with escapes".into(),
            Some(Format::Csv) => format!("CSV with {}s", name_of(self.splitter.separator)),
            _ => "plain TSV".into(),
        }
    }
}

pub(super) fn name_of(separator: u8) -> &'static str {
    let known = SEPARATORS.iter().find(|(known, _)| *known == separator);
    known.map_or("separator", |(_, name)| name)
}

/// Returns the separator that splits the most rows, if any does. Returns an error if two split equally many.
fn separator_of(sample: &Sample) -> Result<Option<u8>, String> {
    // Excel names the separator in a first line such as `sep=;`.
    if let Some([b's', b'e', b'p', b'=', named]) = sample.texts().first() {
        return Ok(Some(*named));
    }
    let mut counts = Vec::new();
    for (separator, _) in SEPARATORS {
        let is_tab = separator == b'\t';
        let splitter = Splitter {
            separator,
            has_quotes: !is_tab,
            trims: false,
        };
        let mut rows = splitter.rows_of(sample);
        rows.retain(|row| !row.field(0).starts_with(b"# "));
        let split = rows
            .iter()
            .filter(|row| row.len() > 1 && row.fault.is_none());
        if split.clone().next().is_some_and(names_key_and_value) {
            return Ok(Some(separator));
        }
        // Ordinary text often has commas, but rarely tabs.
        let count = split.count();
        counts.push((
            is_tab && count > 0 && 2 * count >= rows.len(),
            count,
            separator,
        ));
    }
    counts.sort_unstable();
    match counts[..] {
        [.., (false, next, other), (false, most @ 1.., separator)] if next == most => Err(format!(
            "the fields could be separated by either {}s or {}s: name the separator, as in --separator {:?}",
            name_of(separator),
            name_of(other),
            char::from(separator)
        )),
        [.., (_, 1.., separator)] => Ok(Some(separator)),
        _ => Ok(None),
    }
}
