//! Finds the preamble of a table, which consists of the titles, comments and header above the data.

use super::origin::Origin;
use super::rows::Row;
use crate::client::bulk::format::ReadOptions;

/// The number of rows that are searched for a header.
const MAX_TITLES: usize = 20;

/// Words that often form the last part of a column name.
const COMMON_NAMES: &str = "address age amount category city code color comment content count country data date \
    description email id key label name number phone price quantity score sku status text title type url \
    user username val value word";

/// The advice that error messages give for a table with more than two columns.
pub(super) const CHOOSE_COLUMNS: &str = "select two columns with --columns KEY,VALUE, or keep all columns with --columns KEY --rest-as-json";

/// The rows of a sample, divided into the header and the data. Titles and comments are left out.
pub(super) struct Preamble<'a> {
    pub header: Option<&'a Row>,
    pub data: &'a [Row],
}

impl<'a> Preamble<'a> {
    /// Finds the header and the first data row. Returns an error if they are ambiguous, and adds a message to
    /// `warnings` for each guess that may be wrong.
    pub fn of(
        rows: &'a [Row],
        origin: Origin,
        options: &ReadOptions,
        warnings: &mut Vec<String>,
    ) -> Result<Preamble<'a>, String> {
        let data = if origin.is_foreign() {
            &rows[comments(rows)..]
        } else {
            rows
        };
        if let Some(at) = header_of(data, origin, options) {
            return Ok(Preamble {
                header: Some(&data[at]),
                data: &data[at + 1..],
            });
        }
        if options.has_header.is_none() && origin != Origin::Dump {
            match doubt_of(data, origin) {
                Some((doubt, true)) if data[0].filled() > 2 && options.columns.is_empty() => {
                    return Err(format!(
                        "{doubt}. The table also has more than two columns: {CHOOSE_COLUMNS}"
                    ));
                }
                Some((doubt, true)) => return Err(doubt),
                Some((doubt, false)) => warnings.push(format!("{doubt}; reading it as data")),
                None => (),
            }
        }
        Ok(Preamble { header: None, data })
    }
}

/// Returns the indexes of the columns with this name. If no name matches exactly, case is ignored.
pub(super) fn named(header: &Row, name: &str) -> Vec<usize> {
    let find = |form: fn(&str) -> String| {
        let is_it = |at: &usize| form(&name_at(header, *at)) == form(name.trim());
        Vec::from_iter((0..header.len()).filter(is_it))
    };
    let exactly = find(str::to_owned);
    if exactly.is_empty() {
        find(str::to_lowercase)
    } else {
        exactly
    }
}

pub(super) fn name_at(header: &Row, at: usize) -> String {
    String::from_utf8_lossy(header.field(at)).trim().to_owned()
}

/// Returns the index of the header row, or `None` if no row is clearly a header.
fn header_of(rows: &[Row], origin: Origin, options: &ReadOptions) -> Option<usize> {
    let rows = &rows[..rows.len().min(MAX_TITLES)];
    let first = rows.iter().position(|row| !is_title(row));
    let has = |row: &Row, name: &str| !named(row, name).is_empty();
    let names = options
        .columns
        .iter()
        .filter(|name| name.parse::<usize>().is_err());
    let has_names = |row: &Row| row.len() > 1 && names.clone().all(|name| has(row, name));
    match options.has_header {
        Some(false) => None,
        _ if names.clone().count() > 0 => rows.iter().position(has_names).or(first),
        Some(true) => first,
        None if options.rest_as_json => first,
        None if matches!(origin, Origin::Dump | Origin::ShortDump) => None,
        None => first.filter(|at| {
            let row = &rows[*at];
            has(row, "key") && has(row, "value") || origin.is_foreign() && has_common_names(row)
        }),
    }
}

/// Checks whether the first row might be a title or a header instead of a pair. If so, returns a message for
/// the user, and a flag that is true if the file must be rejected and false if a warning is enough.
fn doubt_of(rows: &[Row], origin: Origin) -> Option<(String, bool)> {
    let [first, second, ..] = rows else {
        return None;
    };
    let (line, is_other) = (first.line, origin == Origin::Other);
    let later = rows
        .iter()
        .take(MAX_TITLES)
        .skip(1)
        .find(|row| has_common_names(row));
    let is_apart = |row: &&Row| {
        rows.iter()
            .all(|other| other.line + 1 != row.line || other.filled() == 0)
    };
    let below_details =
        later.filter(|row| origin.is_foreign() && (is_apart(row) || row.filled() > first.filled()));
    let data = below_details.or(rows.iter().find(|row| !is_title(row)))?;
    let is_heading = first
        .field(0)
        .first()
        .is_some_and(|byte| byte.is_ascii_uppercase() || *byte == b'#');
    let is_set_off = second.filled() == 0 || below_details.is_some();
    if first.len() > 1 && data.line > line && (is_heading || is_set_off) {
        let above = data.line - 1;
        let doubt = format!(
            "line {line} may be a title (use --skip-lines {above}) or data (use --no-header)"
        );
        return Some((doubt, is_other || is_set_off && origin != Origin::ShortDump));
    }
    let is_unlike = match origin {
        Origin::Edited | Origin::Other => first.filled() > 1 && is_unlike(first, &rows[1..]),
        Origin::Script | Origin::ShortDump => {
            rows.len() > 2
                && !first.fields().any(has_digit)
                && rows[1..].iter().all(|row| row.fields().any(is_number))
        }
        Origin::Dump => false,
    };
    let doubt = format!("line {line} may be a header (use --header) or data (use --no-header)");
    (has_common_names(first) || is_unlike).then_some((doubt, is_other))
}

/// Returns true if the first row looks different enough from the other rows that it could be their header.
fn is_unlike(first: &Row, others: &[Row]) -> bool {
    let is_capital = |field: &[u8]| field.first().is_some_and(u8::is_ascii_uppercase);
    let differs = |at: &usize| {
        let below = || {
            others
                .iter()
                .map(|row| row.field(*at))
                .filter(|field| !field.is_empty())
        };
        let kinds = [has_digit, is_capital, is_number];
        below().count() > 0
            && kinds
                .iter()
                .any(|is| below().all(|field| is(field) != is(first.field(*at))))
    };
    let different = (0..first.len()).filter(differs).count();
    let is_wide = first.filled() > 2;
    !first.fields().any(is_number)
        && (is_wide || first.fields().any(is_common_name) || different * others.len() > 1)
}

fn has_digit(field: &[u8]) -> bool {
    field.iter().any(u8::is_ascii_digit)
}

fn is_number(field: &[u8]) -> bool {
    has_digit(field) && !field.iter().any(u8::is_ascii_alphabetic)
}

fn has_common_names(row: &Row) -> bool {
    row.filled() > 1 && row.fields().take(row.filled()).all(is_common_name)
}

/// Returns true if the field looks like a typical column name, such as `id`, `Name` or `user_id`.
fn is_common_name(field: &[u8]) -> bool {
    let last = field
        .trim_ascii()
        .rsplit(|byte| b" _".contains(byte))
        .next()
        .unwrap_or_default();
    COMMON_NAMES
        .split(' ')
        .any(|name| name.as_bytes().eq_ignore_ascii_case(last))
}

/// Returns true if the row is a comment, or if all its fields after the first are empty.
fn is_title(row: &Row) -> bool {
    row.filled() <= 1 || row.field(0).starts_with(b"# ")
}

/// Returns the number of comment rows at the top of the table. A block of rows that start with `#` only counts
/// as comments if its first row has no separator, and so cannot be a pair.
fn comments(rows: &[Row]) -> usize {
    if rows
        .first()
        .is_some_and(|row| row.filled() == 1 && row.field(0) == b"sep=")
    {
        return 1;
    }
    let block = &rows[..rows
        .iter()
        .take_while(|row| row.field(0).starts_with(b"#"))
        .count()];
    let is_comment =
        |row: &Row| block[0].len() == 1 && (row.len() == 1 || row.field(0).starts_with(b"# "));
    let count = block
        .iter()
        .rposition(is_comment)
        .map_or(0, |last| last + 1);
    // A file that contains only comments may be a truncated dump. Treat its rows as data, so that they are
    // reported as bad lines.
    if count < rows.len() { count } else { 0 }
}
