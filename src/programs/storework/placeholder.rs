//! `Placeholder`: a `{}` or one of its relatives in a command, and the text that replaces it.

use std::ffi::OsStr;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Returns a part of a value.
type Part = fn(&[u8]) -> &[u8];

const PARTS: [(&str, Part); 5] = [
    ("}", |value| value),
    (".}", without_extension),
    ("/}", last_component),
    ("//}", directory),
    ("/.}", |value| without_extension(last_component(value))),
];

pub struct Placeholder {
    /// Its bytes in the word.
    pub place: Range<usize>,
    /// The value that it stands for, from 1 or from -1 at the end. Without a number, it stands for all values.
    pub column: Option<isize>,
    pub part: Part,
}

impl Placeholder {
    /// Finds the placeholders in a word. Numbers count only with `has_columns`, because `x{2}` is also a pattern.
    pub fn all_in(word: &[u8], has_columns: bool) -> Vec<Placeholder> {
        let starts = (0..word.len()).filter(|start| word[*start] == b'{');
        let found = starts.filter_map(|start| Placeholder::at(word, start));
        // `${1}` belongs to a shell.
        let is_meant = |found: &Placeholder| {
            found.column.is_none() || has_columns && !word[..found.place.start].ends_with(b"$")
        };
        found.filter(is_meant).collect()
    }

    fn at(word: &[u8], start: usize) -> Option<Placeholder> {
        let inside = &word[start + 1..];
        let digits = inside
            .iter()
            .take_while(|byte| byte.is_ascii_digit() || **byte == b'-')
            .count();
        let (number, rest) = inside.split_at(digits);
        let (end, part) = PARTS
            .into_iter()
            .find(|(end, _)| rest.starts_with(end.as_bytes()))?;
        let column = match number {
            [] => None,
            _ => Some(
                str::from_utf8(number)
                    .ok()?
                    .parse()
                    .ok()
                    .filter(|column| *column != 0)?,
            ),
        };
        Some(Placeholder {
            place: start..start + 1 + digits + end.len(),
            column,
            part,
        })
    }

    /// Returns the values that this placeholder stands for, or `None` if its column is missing.
    pub fn select<'a>(&self, values: &[&'a [u8]]) -> Option<Vec<&'a [u8]>> {
        let position = match self.column {
            None => return Some(values.to_vec()),
            Some(column @ 1..) => column as usize - 1,
            Some(column) => values.len().checked_add_signed(column)?,
        };
        Some(vec![values.get(position)?])
    }
}

fn last_component(value: &[u8]) -> &[u8] {
    value.rsplit(|byte| *byte == b'/').next().unwrap_or(value)
}

/// Returns what `dirname` prints.
fn directory(value: &[u8]) -> &[u8] {
    let before_slashes = |path: &[u8]| {
        path.iter()
            .rposition(|byte| *byte != b'/')
            .map_or(0, |last| last + 1)
    };
    let path = &value[..before_slashes(value)];
    match before_slashes(&path[..path.len() - last_component(path).len()]) {
        0 if value.starts_with(b"/") => b"/",
        0 => b".",
        end => &value[..end],
    }
}

fn without_extension(value: &[u8]) -> &[u8] {
    match Path::new(OsStr::from_bytes(last_component(value))).extension() {
        Some(extension) => &value[..value.len() - extension.len() - 1],
        None => value,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_is_that_of_gnu_parallel() {
        for (value, expected) in [
            ("a", "."),
            ("a/", "."),
            ("a/b/", "a"),
            ("a//b", "a"),
            ("a/b//", "a"),
            ("./a", "."),
            ("../x", ".."),
            ("/", "/"),
            ("//a", "/"),
        ] {
            assert_eq!(directory(value.as_bytes()), expected.as_bytes(), "{value}");
        }
    }
}
