//! Formats rows of text as a table with aligned columns.

/// The maximum number of names in a [`list`].
const MAX_NAMED: usize = 5;

/// Formats the column headings and the rows as a table.
///
/// Each heading starts with `<` for a left-aligned column or `>` for a right-aligned column. A column is as wide
/// as its widest cell, and columns are separated by two spaces. Control characters are replaced, because some
/// cells contain text from other processes and are printed to a terminal.
pub fn table<'a>(
    heads: impl IntoIterator<Item = &'a str>,
    rows: impl Iterator<Item = impl IntoIterator<Item = String>>,
) -> String {
    let heads = Vec::from_iter(heads);
    let mut lines = vec![Vec::from_iter(
        heads.iter().map(|head| head[1..].to_owned()),
    )];
    let printable = |text: String| text.replace(char::is_control, "?");
    lines.extend(rows.map(|row| row.into_iter().map(printable).collect()));
    let width = |column: usize| {
        lines
            .iter()
            .filter_map(|row| row.get(column))
            .map(String::len)
            .max()
    };
    let widths = Vec::from_iter((0..heads.len()).map(|column| width(column).unwrap_or(0)));
    let cell = |(column, text): (usize, &String)| {
        let width = widths[column];
        if heads[column].starts_with('>') {
            return format!("{text:>width$}");
        }
        format!("{text:width$}")
    };
    let line = |row: &Vec<String>| {
        let cells: Vec<String> = row.iter().enumerate().map(cell).collect();
        cells.join("  ").trim_end().to_owned() + "\n"
    };
    lines.iter().map(line).collect()
}

/// Formats the value of a cell. An unknown value is shown as `-`.
pub fn cell(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Formats a fraction between 0 and 1 as a percentage.
pub fn percent(share: f64) -> String {
    format!("{:.1} %", share * 100.0)
}

/// Lists the first few names, followed by the number of names that were omitted.
pub fn list(names: &[&str]) -> String {
    match names.split_at_checked(MAX_NAMED) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_aligned_and_lines_have_no_trailing_spaces() {
        let rows = [["long", "1", "x\x1b"].map(str::to_owned)];
        let table = table(["<A", ">NUMBER", "<LAST"], rows.into_iter());
        assert_eq!(table, "A     NUMBER  LAST\nlong       1  x?\n");
    }
}
