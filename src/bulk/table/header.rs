//! `Preamble`: what stands above the data of a table: titles, comments and the header.

use super::origin::Origin;
use super::rows::Row;
use crate::bulk::format::ReadOptions;

/// A header is looked for in so many rows.
const MAX_TITLES: usize = 20;

/// What names of columns often end with.
const COMMON_NAMES: &str = "address age amount category city code color comment content count country data date \
    description email id key label name number phone price quantity score sku status text title type url \
    user username val value word";

/// The advice for a table of more than two columns.
pub(super) const CHOOSE_COLUMNS: &str =
    "choose two with --columns KEY,VALUE, or keep all with --columns KEY --rest-as-json";

/// The rows of a sample by their roles. Titles are in neither.
pub(super) struct Preamble<'a> {
    pub header: Option<&'a Row>,
    pub data: &'a [Row],
}

impl<'a> Preamble<'a> {
    /// The top of these rows, or why it is ambiguous. Adds what is doubtful to `warnings`.
    pub fn of(
        rows: &'a [Row],
        origin: Origin,
        options: &ReadOptions,
        warnings: &mut Vec<String>,
    ) -> Result<Preamble<'a>, String> {
        let data = if origin == Origin::Other {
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
                    return Err(format!("{doubt}; and of the columns, {CHOOSE_COLUMNS}"));
                }
                Some((doubt, true)) => return Err(doubt),
                Some((doubt, false)) => warnings.push(format!("{doubt}; it is read as a pair")),
                None => (),
            }
        }
        Ok(Preamble { header: None, data })
    }
}

/// The columns of that name, in any case if none has exactly this one.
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

/// The index of the row that is the header beyond doubt.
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
            has(row, "key") && has(row, "value") || origin == Origin::Other && has_common_names(row)
        }),
    }
}

/// Why the first row may be no pair, and whether that is a reason to refuse the file.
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
        later.filter(|row| is_other && (is_apart(row) || row.filled() > first.filled()));
    let data = below_details.or(rows.iter().find(|row| !is_title(row)))?;
    let is_heading = first
        .field(0)
        .first()
        .is_some_and(|byte| byte.is_ascii_uppercase() || *byte == b'#');
    let is_set_off = second.filled() == 0 || below_details.is_some();
    if first.len() > 1 && data.line > line && (is_heading || is_set_off) {
        let above = data.line - 1;
        let doubt =
            format!("line {line} may be a title (--skip-lines {above}) or a pair (--no-header)");
        return Some((doubt, is_other || is_set_off && origin == Origin::Script));
    }
    let is_unlike = match origin {
        Origin::Other => first.filled() > 1 && is_unlike(first, &rows[1..]),
        Origin::Script => {
            rows.len() > 3
                && !first.fields().any(has_digit)
                && rows[1..].iter().all(|row| row.fields().any(is_number))
        }
        Origin::Dump | Origin::ShortDump => false,
    };
    let doubt = format!("line {line} may be a header (--header) or a pair (--no-header)");
    (has_common_names(first) || is_unlike).then_some((doubt, is_other))
}

/// Could the first row name the columns of the others?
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

/// Is it such as `id`, `Name` or `user_id`?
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

/// Is it a comment, or has it nothing but a first field?
fn is_title(row: &Row) -> bool {
    row.filled() <= 1 || row.field(0).starts_with(b"# ")
}

/// How many rows at the top are comments. The first one cannot be meant as a pair.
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
    // A file of nothing but comments may be what is left of a dump.
    if count < rows.len() { count } else { 0 }
}
