//! Detects the dialect of a table: its field separator, and the meaning of backslashes and quotes.

use super::columns::DUMP_HEADER;
use super::origin::Origin;
use super::rows::{Row, Splitter};
use crate::client::bulk::format::{Format, ReadOptions};
use crate::client::bulk::lines::Sample;
use crate::client::bulk::tsv::{BadLine, unescape};

const SEPARATORS: [(u8, &str); 4] = [
    (b'\t', "tab"),
    (b',', "comma"),
    (b';', "semicolon"),
    (b'|', "bar"),
];

/// How a field can contain a separator or a line ending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Quoting {
    /// Such characters are escaped with a backslash.
    Escapes,
    /// The field is enclosed in quotes.
    Quotes,
    /// Fields cannot contain such characters. Backslashes and quotes have no special meaning.
    Plain,
    /// The sample does not show which quoting is used. A field whose content depends on it is rejected.
    Unknown,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Dialect {
    pub separator: u8,
    pub quoting: Quoting,
    pub trims: bool,
}

impl Dialect {
    pub const DUMP: Dialect = Dialect {
        separator: b'\t',
        quoting: Quoting::Escapes,
        trims: false,
    };

    /// Detects the dialect of a sample. Returns an error if several dialects fit, and adds a message to
    /// `warnings` for each guess that may be wrong.
    pub fn of(
        sample: &Sample,
        origin: Origin,
        options: &ReadOptions,
        warnings: &mut Vec<String>,
    ) -> Result<Dialect, String> {
        let separator = match (options.separator, options.format) {
            (Some(given), _) => given,
            (_, Some(Format::Tsv | Format::PlainTsv)) => b'\t',
            (_, None) if !origin.is_foreign() => b'\t',
            (_, None) => separator_of(sample)?.unwrap_or(b'\t'),
            _ => separator_of(sample)?.unwrap_or(b','),
        };
        let quoting = match options.format {
            Some(Format::Tsv) => Quoting::Escapes,
            Some(Format::PlainTsv) => Quoting::Plain,
            None if separator == b'\t' => quoting_of(sample, origin, warnings)?,
            _ => Quoting::Quotes,
        };
        let may_be_spaced = separator != b'\t' && options.separator.is_none();
        let trims = options.trims || may_be_spaced && is_spaced(&quoted_rows(sample, separator));
        Ok(Dialect {
            separator,
            quoting,
            trims,
        })
    }

    pub fn splitter(self) -> Splitter {
        Splitter::new(self.separator, self.quoting == Quoting::Quotes, self.trims)
    }

    pub fn name(self) -> String {
        let name = match self.quoting {
            Quoting::Escapes => "TSV with escapes".into(),
            Quoting::Quotes => format!("CSV with {}s", name_of(self.separator)),
            Quoting::Plain => "plain TSV".into(),
            Quoting::Unknown => "TSV".into(),
        };
        name + if self.trims {
            ", without the spaces around fields"
        } else {
            ""
        }
    }
}

pub(super) fn name_of(separator: u8) -> &'static str {
    let known = SEPARATORS.iter().find(|(known, _)| *known == separator);
    known.map_or("separator", |(_, name)| name)
}

fn quoted_rows(sample: &Sample, separator: u8) -> Vec<Row> {
    Splitter::new(separator, true, false).rows_of(sample)
}

/// Returns the separator that splits the most rows, or `None` if no separator splits a third of the rows.
/// Returns an error if two separators fit about equally well.
fn separator_of(sample: &Sample) -> Result<Option<u8>, String> {
    let first_line = sample.texts().into_iter().next().unwrap_or_default();
    // Excel names the separator in a first line such as `sep=;`.
    if let Some([named]) = first_line.strip_prefix(b"sep=") {
        return Ok(Some(*named));
    }
    if sample
        .texts()
        .iter()
        .take(2)
        .any(|line| *line == DUMP_HEADER.join(",").as_bytes())
    {
        return Ok(Some(b','));
    }
    let mut found = SEPARATORS.map(|(separator, _)| {
        let mut rows = quoted_rows(sample, separator);
        rows.retain(|row| !matches!(row.field(0), [b'#', b' ', ..] | b"#"));
        // In a tab-separated file a quote may be an ordinary character, so a quoting error does not count.
        let is_split = |row: &&Row| row.len() > 1 && (row.fault.is_none() || separator == b'\t');
        let percent = rows.iter().filter(is_split).count() * 100 / rows.len().max(1);
        let splits_first = rows.first().filter(is_split).is_some();
        // Prefer tabs, because ordinary text often contains commas but rarely contains tabs.
        let is_tabbed = separator == b'\t' && percent + usize::from(splits_first) > 50;
        (is_tabbed, percent, splits_first, separator)
    });
    found.sort_unstable();
    let [
        ..,
        (_, second, second_splits_first, other),
        (is_tabbed, best, splits_first, separator),
    ] = found;
    if best < 33 {
        return Ok(None);
    }
    if !is_tabbed && second * 10 >= best * 9 && second_splits_first >= splits_first {
        let (one, other, example) = (name_of(separator), name_of(other), char::from(separator));
        return Err(format!(
            "the fields could be separated by either {one}s or {other}s: specify the separator, for \
             example --separator {example:?}"
        ));
    }
    Ok(Some(separator))
}

/// Returns true if the rows put a space after the separator, as in `a, 1`. Only the second field is checked.
/// After the first row, quoted and empty fields need no space.
fn is_spaced(rows: &[Row]) -> bool {
    let mut rows = rows.iter().filter(|row| row.filled() > 1);
    let has_space = |row: &Row| row.field(1).starts_with(b" ");
    rows.next().is_some_and(has_space)
        && rows.all(|row| has_space(row) || row.is_quoted(1) || row.field(1).is_empty())
}

/// Detects the quoting of a tab-separated table.
fn quoting_of(
    sample: &Sample,
    origin: Origin,
    warnings: &mut Vec<String>,
) -> Result<Quoting, String> {
    if origin == Origin::Dump {
        return Ok(Quoting::Escapes);
    }
    let rows = quoted_rows(sample, b'\t');
    let are_paired = rows.iter().all(|row| row.fault.is_none());
    // Checks for a quoted field that contains one of `bytes`. Spreadsheets quote a field when it contains a
    // special character, so such a field is evidence that the quotes are CSV quoting.
    let quotes = |bytes: &[u8]| {
        let has = |row: &Row, at| {
            row.is_quoted(at) && row.field(at).iter().any(|byte| bytes.contains(byte))
        };
        are_paired && rows.iter().any(|row| (0..row.len()).any(|at| has(row, at)))
    };
    let quotes_all = are_paired && !rows.is_empty() && rows.iter().all(|row| row.is_quoted(0));
    let has_quotes = match origin {
        Origin::Edited | Origin::Other => {
            quotes_all || quotes(b"\"\t\r\n") || !sample.is_unix && quotes(b",")
        }
        Origin::Script => quotes_all,
        _ => false,
    };
    if has_quotes {
        return Ok(Quoting::Quotes);
    }
    if quotes_all || quotes(b"\"") {
        warnings.push(
            "quotes will be stored with the keys and values: use --format csv to remove them"
                .into(),
        );
    }
    backslashes_of(sample)
}

/// Detects the quoting of a tab-separated table from its backslashes. This is used when the table has no
/// quotes, or when its quotes are inconclusive.
fn backslashes_of(sample: &Sample) -> Result<Quoting, String> {
    let rows = Dialect::DUMP.splitter().rows_of(sample);
    let (mut has_escapes, mut has_others) = (false, false);
    let mut is_dumped = rows.iter().any(|row| row.expires_at.is_some());
    for field in rows
        .iter()
        .flat_map(Row::fields)
        .filter(|field| field.contains(&b'\\'))
    {
        match unescape(field) {
            // An incomplete escape may be the end of a truncated dump, so it is not evidence either way.
            Err(BadLine::Escape(bytes)) if matches!(bytes[..], [] | [b'x', ..]) => (),
            Err(_) => has_others = true,
            Ok(_) => {
                has_escapes = true;
                // Paths such as `C:\temp` and `\\nas` contain valid escapes by accident. A `\x` escape, or a
                // double backslash later in the field, is unlikely to be an accident.
                is_dumped |= field.windows(2).any(|two| two == b"\\x");
                is_dumped |= field[1..].windows(2).any(|two| two == b"\\\\");
            }
        }
    }
    let is_narrow = rows.iter().filter(|row| row.len() > 2).count() * 2 <= rows.len();
    if has_others && !has_escapes {
        return Ok(Quoting::Plain);
    }
    if sample.is_unix && is_narrow && !has_others || is_dumped {
        return Ok(Quoting::Escapes);
    }
    let doubt = |row: &Row| {
        Some(format!(
            "line {}: {}",
            row.line,
            row.fields().find_map(ambiguity)?
        ))
    };
    rows.iter()
        .find_map(doubt)
        .map_or(Ok(Quoting::Unknown), Err)
}

/// Returns an error message if the content of a field depends on which quoting the table uses.
pub(super) fn ambiguity(field: &[u8]) -> Option<&'static str> {
    if field.contains(&b'\\') {
        return Some(
            "a backslash is ambiguous here: use --format tsv if it starts an escape, or \
             --format plain-tsv if it is an ordinary character",
        );
    }
    let quotes = "a quote is ambiguous here: use --format csv if quotes enclose fields, or \
                  --format plain-tsv if they are part of the data";
    field.starts_with(b"\"").then_some(quotes)
}
