//! Finds the titles, comments and header above the data of a table.

use super::origin::Origin;
use super::rows::Row;
use crate::client::bulk::format::ReadOptions;

/// The number of rows that are searched for a header.
const MAX_TITLES: usize = 20;

/// Words that often end the name of a column. A row of them is never skipped, but neither is it stored unasked.
const COMMON_NAMES: &str = "address age amount category city code color comment content count country data date \
    description email id key label name number phone price quantity score sku status text title type url \
    user username val value word";

/// Returns the header among the rows of a sample, if there is one, and the data. Returns an error if a row may or may
/// not be data.
pub(super) fn split<'a>(
    rows: &'a [Row],
    origin: Origin,
    options: &ReadOptions,
) -> Result<(Option<&'a Row>, &'a [Row]), String> {
    let rows = if origin == Origin::Other {
        without_comments(rows)
    } else {
        rows
    };
    let top = &rows[..rows.len().min(MAX_TITLES)];
    let is_title = |row: &Row| row.filled() <= 1 || row.field(0).starts_with(b"# ");
    let first = top.iter().position(|row| !is_title(row));
    let names = Vec::from_iter(
        options
            .columns
            .iter()
            .filter(|name| name.parse::<usize>().is_err()),
    );
    let has_names =
        |row: &Row| row.len() > 1 && names.iter().all(|name| !row.named(name).is_empty());
    let header = match (options.has_header, first) {
        (Some(false), _) | (_, None) => None,
        _ if !names.is_empty() => top.iter().position(has_names).or(first),
        (has_header, Some(at)) if has_header.is_some() || options.rest_as_json => {
            check_header(top, at).map(|()| first)?
        }
        _ if origin == Origin::Dump => None,
        // A wide table is refused unless its columns are chosen, and the message then lists their names.
        (_, Some(at))
            if options.columns.is_empty() && top[at].filled() > 2 && !top[at].has_digit() =>
        {
            first
        }
        (_, Some(at)) if origin == Origin::Other && names_key_and_value(&top[at]) => first,
        (_, Some(at)) => check_data(top, at, origin).map(|()| None)?,
    };
    Ok(header.map_or((None, rows), |at| (Some(&rows[at]), &rows[at + 1..])))
}

pub(super) fn names_key_and_value(row: &Row) -> bool {
    !row.named("key").is_empty() && !row.named("value").is_empty()
}

/// Fails if the row before the header `at` may be the real one, as `# id,name` or `id,` is above `a,1`.
fn check_header(top: &[Row], at: usize) -> Result<(), String> {
    match &top[..=at] {
        [.., above, row]
            if above.len() == row.len()
                && (above.filled() > 1 || row.has_digit())
                && above.filled() > 0 =>
        {
            Err(format!(
                "line {0} may be a title (use --skip-lines {0}) or the header (name every column, without a `#`)",
                above.line
            ))
        }
        _ => Ok(()),
    }
}

/// Fails if the `top` rows of a table may begin with a title or a header. `at` is the first row with two fields.
fn check_data(top: &[Row], at: usize, origin: Origin) -> Result<(), String> {
    let (row, below, is_foreign) = (&top[at], &top[at + 1..], origin == Origin::Other);
    let is_set_off =
        at > 0 && top[0].len() > 1 && (top[1].filled() == 0 || top[1].line > top[0].line + 1);
    let title_end = match below.iter().find(|row| names_key_and_value(row)) {
        None if is_set_off => Some(row),
        header => header,
    };
    if let Some(next) = title_end
        && is_foreign
    {
        let (line, above) = (top[0].line, next.line - 1);
        return Err(format!(
            "line {line} may be a title (use --skip-lines {above}) or data (use --no-header)"
        ));
    }
    let is_number = |field: &[u8]| !field.is_empty() && !field.iter().any(u8::is_ascii_alphabetic);
    let has_numbers =
        |column| below.len() > 1 && below.iter().all(|row| is_number(row.field(column)));
    let is_unlike = !row.has_digit() && (row.filled() > 2 || (0..row.len()).any(has_numbers));
    let has_common_names = row.fields().take(row.filled()).all(is_common_name);
    if !below.is_empty() && (has_common_names || is_unlike && is_foreign) {
        return Err(format!(
            "line {} may be a header (use --header) or data (use --no-header)",
            row.line
        ));
    }
    Ok(())
}

/// Returns true if the field looks like a typical column name, such as `id`, `Name` or `user_id`.
fn is_common_name(field: &[u8]) -> bool {
    let mut words = field.trim_ascii().rsplit(|byte| b" _".contains(byte));
    let last = words.next().unwrap_or_default();
    COMMON_NAMES
        .split(' ')
        .any(|name| name.as_bytes().eq_ignore_ascii_case(last))
}

/// Removes Excel's `sep=` line, or a block of `#` comments whose first row has no separator and so cannot be a pair.
fn without_comments(rows: &[Row]) -> &[Row] {
    let is_comment = |row: &&Row| {
        row.field(0)
            .starts_with(if row.len() == 1 { b"#" } else { b"# " })
    };
    let count = match rows.first() {
        Some(row) if row.filled() == 1 && row.field(0) == b"sep=" => 1,
        Some(row) if row.len() == 1 => rows.iter().take_while(is_comment).count(),
        _ => 0,
    };
    // A file of nothing but comments may be the beginning of a dump, so its rows are reported as bad lines.
    if count < rows.len() {
        &rows[count..]
    } else {
        rows
    }
}
