//! `Dialect`: what separates the fields of a table, and what backslashes and quotes mean in them.

use super::columns::DUMP_HEADER;
use super::origin::Origin;
use super::rows::{Row, Splitter};
use crate::bulk::format::{Format, ReadOptions};
use crate::bulk::lines::Sample;
use crate::bulk::tsv::{BadLine, unescape};

const SEPARATORS: [(u8, &str); 4] = [
    (b'\t', "tab"),
    (b',', "comma"),
    (b';', "semicolon"),
    (b'|', "bar"),
];

/// How a field holds a separator or a line end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Quoting {
    Escapes,
    Quotes,
    /// It cannot.
    Plain,
    /// The sample does not tell. A field for which it matters is refused.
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

    /// The dialect of a sample, or why there are several. Adds what is doubtful to `warnings`.
    pub fn of(
        sample: &Sample,
        origin: Origin,
        options: &ReadOptions,
        warnings: &mut Vec<String>,
    ) -> Result<Dialect, String> {
        let separator = match (options.separator, options.format) {
            (Some(given), _) => given,
            (_, Some(Format::Tsv | Format::PlainTsv)) => b'\t',
            (_, None) if origin != Origin::Other => b'\t',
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

/// The separator that splits most rows. None if none splits a third of them.
fn separator_of(sample: &Sample) -> Result<Option<u8>, String> {
    let first_line = sample.texts().into_iter().next().unwrap_or_default();
    // Excel's way to name it.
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
        // Between tabs a quote may be an ordinary character.
        let is_split = |row: &&Row| row.len() > 1 && (row.fault.is_none() || separator == b'\t');
        let percent = rows.iter().filter(is_split).count() * 100 / rows.len().max(1);
        let splits_first = rows.first().filter(is_split).is_some();
        // Text often has commas, and seldom tabs.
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
            "both {one}s and {other}s could separate the fields: say which, as in --separator {example:?}"
        ));
    }
    Ok(Some(separator))
}

/// Does a space follow every separator, but for those before a quote?
fn is_spaced(rows: &[Row]) -> bool {
    let mut rows = rows.iter().filter(|row| row.filled() > 1);
    let has_space = |row: &Row| row.field(1).starts_with(b" ");
    rows.next().is_some_and(has_space)
        && rows.all(|row| has_space(row) || row.is_quoted(1) || row.field(1).is_empty())
}

/// The quoting of a table with tabs.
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
    // A spreadsheet puts a field in quotes for such bytes.
    let quotes = |bytes: &[u8]| {
        let has = |row: &Row, at| {
            row.is_quoted(at) && row.field(at).iter().any(|byte| bytes.contains(byte))
        };
        are_paired && rows.iter().any(|row| (0..row.len()).any(|at| has(row, at)))
    };
    let quotes_all = are_paired && !rows.is_empty() && rows.iter().all(|row| row.is_quoted(0));
    let has_quotes = match origin {
        Origin::Other => quotes_all || quotes(b"\"\t\r\n") || !sample.is_unix && quotes(b","),
        Origin::Script => quotes_all,
        _ => false,
    };
    if has_quotes {
        return Ok(Quoting::Quotes);
    }
    if quotes_all || quotes(b"\"") {
        warnings.push("quotes are stored with keys and values: --format csv removes them".into());
    }
    backslashes_of(sample)
}

/// The quoting of a table with tabs whose quotes, if it has any, prove nothing.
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
            // Half an escape is what is left of a dump that was cut off.
            Err(BadLine::Escape(bytes)) if matches!(bytes[..], [] | [b'x', ..]) => (),
            Err(_) => has_others = true,
            Ok(_) => {
                has_escapes = true;
                // `C:\temp` and `\\nas` are valid by accident; these are not.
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

/// Why a field cannot be read while its quoting is unknown.
pub(super) fn ambiguity(field: &[u8]) -> Option<&'static str> {
    if field.contains(&b'\\') {
        return Some(
            "a backslash may begin an escape (--format tsv) or be itself (--format plain-tsv)",
        );
    }
    let quotes = "quotes may enclose a field (--format csv) or belong to it (--format plain-tsv)";
    field.starts_with(b"\"").then_some(quotes)
}
