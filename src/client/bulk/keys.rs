//! Reads a list of keys, one per line. Every command that takes keys from a file uses this reader.
//!
//! The file may be compressed with gzip, and may use any encoding and line endings. Spaces are
//! part of a key. An empty line stands for the empty key. Empty lines after the last key are ignored, because
//! editors often leave them there.

use std::io::Read;

use encoding_rs::Encoding;

use super::json::Object;
use super::lines::{Lines, unreadable};
use super::text::Text;
use super::tsv::{BadLine, decode_key, escape};
use crate::base::error::Error;

/// How a line of the file is converted into a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Escapes {
    /// Backslash escapes are decoded. A line may also be output of `storelist --long`, `storelist --json` or
    /// `storeget --json`, in which case the key is extracted from it.
    Decoded,
    /// The line is the key. The commands that read such lists also have the option `--null`.
    Literal,
}

/// An iterator that yields the keys of a file as they are read. The iteration stops after the first error.
/// An error about the content of the file includes the line number.
pub struct Keys<'a> {
    lines: Lines<'a>,
    escapes: Escapes,
    /// The number of the line whose key was returned last. `lines` may have read further ahead, in which case
    /// all the lines in between are empty.
    returned: u64,
    has_ended: bool,
}

impl<'a> Keys<'a> {
    /// Opens a list of keys. Reads the start of `input` to detect its compression and encoding.
    ///
    /// # Errors
    /// Returns [`Error::Usage`] if the input is not a supported kind of text file, and [`Error::Io`] if it
    /// cannot be read.
    pub fn open(
        input: impl Read + 'a,
        encoding: Option<&'static Encoding>,
        escapes: Escapes,
    ) -> Result<Keys<'a>, Error> {
        let mut lines = Lines::new(Text::open(input, encoding).map_err(unreadable)?.bytes);
        if escapes == Escapes::Literal {
            lines.if_not_text = "use --null if zero bytes separate the names, and --encoding for UTF-16 without a \
                byte-order mark";
        }
        Ok(Keys {
            lines,
            escapes,
            returned: 0,
            has_ended: false,
        })
    }

    fn read(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let lines = &mut self.lines;
        // Read ahead to the next non-empty line, because empty lines at the end of the file are not keys. The
        // first line counts even if it is empty, since the empty key may be the only key that `storelist` found.
        while lines.number == self.returned || lines.text.is_empty() && lines.number > 1 {
            if !lines.advance().map_err(unreadable)? {
                return Ok(None);
            }
        }
        self.returned += 1;
        Ok(Some(match self.escapes {
            _ if self.returned < lines.number => Vec::new(),
            Escapes::Literal => lines.text.clone(),
            Escapes::Decoded => decode(&lines.text).map_err(Error::Usage)?,
        }))
    }
}

impl Iterator for Keys<'_> {
    type Item = Result<Vec<u8>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_ended {
            return None;
        }
        let key = self.read().map_err(|e| self.lines.located(e));
        self.has_ended = !matches!(key, Ok(Some(_)));
        key.transpose()
    }
}

/// Appends a key to `line`, escaped so that [`Escapes::Decoded`] reads the same key back.
pub fn encode(key: &[u8], line: &mut Vec<u8>) {
    let start = line.len();
    escape(key, line);
    if printed_object(&line[start..]).is_some() {
        // The key looks like a line of JSON output. Escape its opening brace, or the reader would extract the
        // `key` field from it.
        line.splice(start..=start, *b"\\x7b");
    }
}

fn decode(line: &[u8]) -> Result<Vec<u8>, String> {
    if let Some(object) = printed_object(line) {
        return object.key();
    }
    let is_number = |cell: &[u8]| !cell.is_empty() && cell.iter().all(u8::is_ascii_digit);
    let key = match Vec::from_iter(line.splitn(3, |byte| *byte == b'\t'))[..] {
        [key, bytes, version] if is_number(bytes) && is_number(version) => key,
        _ => line,
    };
    decode_key(key).map(Vec::from).map_err(|bad| match bad {
        BadLine::SecondTab => {
            format!("{bad}; if the file is a table, extract its keys with `cut -f1`")
        }
        _ => bad.to_string(),
    })
}

fn printed_object(line: &[u8]) -> Option<Object<'_>> {
    let object = line.starts_with(b"{").then(|| Object::parse(line))?;
    object.ok().filter(Object::is_printed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::{Compression, read::GzEncoder};

    fn read(file: impl Read, escapes: Escapes) -> Result<Vec<String>, String> {
        let keys = Keys::open(file, None, escapes).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let text = |key: &Vec<u8>| String::from_utf8_lossy(key).into_owned();
        Ok(keys.map_err(|e| e.to_string())?.iter().map(text).collect())
    }

    fn keys(file: &str) -> Vec<String> {
        read(file.as_bytes(), Escapes::Decoded).unwrap()
    }

    #[test]
    fn encodings_line_ends_and_gzip_do_not_change_the_keys() {
        for text in ["a\nb c\né\n", "\u{feff}a\r\nb c\r\né\r\n\r\n", "a\rb c\né"] {
            let marked = format!("\u{feff}{}", text.trim_prefix('\u{feff}'));
            let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
            for file in [
                Vec::from(text),
                utf16(u16::to_le_bytes),
                utf16(u16::to_be_bytes),
            ] {
                let zipped = GzEncoder::new(&file[..], Compression::fast());
                assert_eq!(read(zipped, Escapes::Decoded).unwrap(), ["a", "b c", "é"]);
                for (first, rest) in (0..file.len()).map(|at| file.split_at(at)) {
                    let keys = read(first.chain(rest), Escapes::Decoded).unwrap();
                    assert_eq!(keys, ["a", "b c", "é"], "{first:?}, then {rest:?}");
                }
            }
        }
    }

    #[test]
    fn bytes_that_are_not_text_are_reported_instead_of_guessed_at() {
        for (file, cause) in [
            (
                &b"1\x002\x00"[..],
                "line 1: there is a zero byte, so this is not text: use --null",
            ),
            (b"a\0\n\0b\0\n\0", "--encoding for UTF-16"),
            (b"a\ncaf\xe9\n", "line 2: this is not valid UTF-8"),
        ] {
            let error = read(file, Escapes::Literal).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
        let mut given = Keys::open(
            &b"caf\xe9\n"[..],
            Some(encoding_rs::WINDOWS_1252),
            Escapes::Literal,
        )
        .unwrap();
        assert_eq!(given.next().unwrap().unwrap(), "café".as_bytes());
    }

    #[test]
    fn an_empty_line_is_the_empty_key_except_after_the_last_key() {
        assert!(keys("").is_empty());
        assert_eq!(keys("\n"), [""]);
        assert_eq!(keys("\na\n\n\n b\n\n\n"), ["", "a", "", "", " b"]);
    }

    #[test]
    fn a_key_that_looks_like_a_line_of_a_listing_stays_itself() {
        let listed = r#"{"bytes":1,"key":"a","version":"7"}"#;
        assert_eq!(keys(&format!("{listed}\nb\t1\t7\n")), ["a", "b"]);
        for key in [listed, r#"{"key":"a"}"#, "b\t1\t7"] {
            let mut line = Vec::new();
            encode(key.as_bytes(), &mut line);
            assert_eq!(read(&line[..], Escapes::Decoded).unwrap(), [key]);
        }
    }

    #[test]
    fn a_backslash_is_an_error_only_where_escapes_are_decoded() {
        let file = &b"a\\tb\nC:\\Users\n"[..];
        assert_eq!(
            read(file, Escapes::Literal).unwrap(),
            ["a\\tb", "C:\\Users"]
        );
        let error = read(file, Escapes::Decoded).unwrap_err();
        assert!(error.starts_with("line 2: \"\\U\" is not"), "{error}");
    }
}
