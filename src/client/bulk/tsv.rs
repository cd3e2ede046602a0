//! The default dump format, which stores one key-value pair per line.
//!
//! A line consists of the key, a tab, the value and a newline. If the value expires, it is followed by another
//! tab, `expires=` and the expiry time in milliseconds since 1970.
//!
//! UTF-8 text stays readable, and arbitrary bytes can be represented. Tab, newline, carriage return and
//! backslash are escaped as `\t`, `\n`, `\r` and `\\`. Other control characters, byte-order marks and bytes
//! that are not valid UTF-8 are escaped as `\x` followed by two hexadecimal digits.
//!
//! In a dump on stdout, which has no lines but its pairs, the first line ends with another tab, `pairs=` and the number
//! of lines.
//!
//! The decoder also accepts a `\x` escape for any byte. It rejects input that would be ambiguous: a second tab, a
//! carriage return, a byte-order mark at the start of a line, and an unknown escape.

use std::borrow::Cow;
use std::str::FromStr;

use memchr::memmem;

use crate::protocol::collections::Collection;
use crate::protocol::header::MARKER;
use crate::protocol::limits::{MAX_COLLECTION, MAX_KEY, MAX_VALUE};

/// The length of the longest escape of one byte: `\xff`.
const MAX_ESCAPE: usize = 4;

/// The texts that precede an expiry time and the number of pairs, and the maximum number of characters in each number.
const EXPIRES: &str = "\texpires=";
const PAIRS: &str = "\tpairs=";
const MAX_DIGITS: usize = 20;

/// The maximum length of a line in bytes, not counting its newline. Only a line with a Redis collection may be longer.
pub const MAX_LINE: usize =
    (MAX_KEY + MAX_VALUE) * MAX_ESCAPE + 1 + EXPIRES.len() + PAIRS.len() + 2 * MAX_DIGITS;

/// Returns true if a line, or the beginning of one, is too long for any pair. The line may be in any format of a dump.
pub(super) fn is_too_long(line: &[u8]) -> bool {
    if line.len() <= MAX_LINE {
        return false;
    }
    let mut escaped = Vec::new();
    escape(&MARKER, &mut escaped);
    let start = &line[..MAX_KEY * 2 * MAX_ESCAPE];
    let has = |marker: &[u8]| memmem::find(start, marker).is_some();
    let hex = hex::encode(MARKER);
    !(has(&escaped) || has(hex.as_bytes())) || (line.len() - MAX_LINE) / MAX_ESCAPE > MAX_COLLECTION
}

/// Returns true if no store accepts a value of this length and kind.
pub(super) fn is_too_large(value: &[u8]) -> bool {
    value.len() > MAX_VALUE && (value.len() > MAX_COLLECTION || Collection::within(value).is_none())
}

/// A byte-order mark, which some editors put at the start of a file.
pub(super) const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// A key, its value, and the expiry time if the value has one. The key and the value are borrowed from the
/// line unless they contain escapes.
pub type Pair<'a> = (Cow<'a, [u8]>, Cow<'a, [u8]>, Option<i64>);

/// The reason why a line could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadLine {
    /// The line is longer than [`MAX_LINE`].
    #[error("the line is longer than the limit of {MAX_LINE} bytes")]
    TooLong,
    /// The line has no tab.
    #[error("there is no tab between a key and a value")]
    NoTab,
    /// The line has a second tab that does not introduce an expiry time.
    #[error("there is a second tab: write \\t for a tab inside a key or a value")]
    SecondTab,
    /// The line starts with a byte-order mark.
    #[error(
        "there is a byte-order mark at the start of the line: save the file as UTF-8 without one, or \
         write \\xef\\xbb\\xbf if it is part of the key"
    )]
    ByteOrderMark,
    /// The line contains a carriage return that is not escaped.
    #[error(
        "there is a carriage return: use Unix line endings, or write \\r if it is part of the data"
    )]
    CarriageReturn,
    /// A backslash is followed by these bytes, which do not form a valid escape.
    #[error(
        "\"\\{}\" is not an escape; the valid escapes are \\t, \\n, \\r, \\\\, and \\x followed by two \
         hexadecimal digits",
        .0.escape_ascii()
    )]
    Escape(Vec<u8>),
    /// The key is longer than [`MAX_KEY`]. The field is its length in bytes.
    #[error("the key is {0} bytes long, but the limit is {MAX_KEY} bytes")]
    LongKey(usize),
    /// The value is longer than [`MAX_VALUE`], and is no Redis collection that may be so long. The field is its length
    /// in bytes.
    #[error("the value is {0} bytes long, but the limit is {MAX_VALUE} bytes")]
    LongValue(usize),
}

/// Appends a pair to `lines` as one line, including the newline.
pub fn encode(key: &[u8], value: &[u8], expires_at: Option<i64>, lines: &mut Vec<u8>) {
    escape(key, lines);
    lines.push(b'\t');
    escape(value, lines);
    if let Some(time) = expires_at {
        lines.extend(format!("{EXPIRES}{time}").bytes());
    }
    lines.push(b'\n');
}

/// Adds the number of `pairs` in a dump to its first `line`, which ends with a newline.
pub(crate) fn add_count(pairs: u64, line: &mut Vec<u8>) {
    line.pop();
    line.extend(format!("{PAIRS}{pairs}\n").bytes());
}

/// Escapes `bytes` and appends them to `line`. The appended bytes are always valid UTF-8.
pub fn escape(bytes: &[u8], line: &mut Vec<u8>) {
    let is_plain = |byte: &u8| matches!(byte, b' '..=b'~') && *byte != b'\\';
    if bytes.iter().all(is_plain) {
        return line.extend_from_slice(bytes);
    }
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            let mut buffer = [0; 4];
            let bytes = character.encode_utf8(&mut buffer).as_bytes();
            if character.is_control() || matches!(character, '\\' | '\u{feff}') {
                line.extend(bytes.escape_ascii());
            } else {
                line.extend_from_slice(bytes);
            }
        }
        line.extend(chunk.invalid().escape_ascii());
    }
}

/// Decodes a line into a pair. The line must not include its newline.
///
/// # Errors
/// Returns a [`BadLine`] if the line is not a valid pair.
pub fn decode(line: &[u8]) -> Result<Pair<'_>, BadLine> {
    if is_too_long(line) {
        return Err(BadLine::TooLong);
    }
    let Parts {
        pair, expires_at, ..
    } = Parts::of(line);
    let tab = memchr::memchr(b'\t', pair).ok_or(BadLine::NoTab)?;
    let (key, value) = (&pair[..tab], &pair[tab + 1..]);
    let (key, value) = (decode_key(key)?, unescape(value)?);
    if is_too_large(&value) {
        return Err(BadLine::LongValue(value.len()));
    }
    Ok((key, value, expires_at))
}

/// A line, divided into its key and value and the numbers after them.
pub(super) struct Parts<'a> {
    pub pair: &'a [u8],
    pub expires_at: Option<i64>,
    /// The number of pairs in the dump.
    pub count: Option<u64>,
}

impl Parts<'_> {
    /// Divides a line. One that has other fields after its second is left whole.
    pub fn of(line: &[u8]) -> Parts<'_> {
        let end = memchr::memchr_iter(b'\t', line).nth(1);
        let (pair, rest) = line.split_at(end.unwrap_or(line.len()));
        let (rest, count) = split_number(rest, PAIRS);
        match split_number(rest, EXPIRES) {
            ([], expires_at) => Parts {
                pair,
                expires_at,
                count,
            },
            _ => Parts {
                pair: line,
                expires_at: None,
                count: None,
            },
        }
    }
}

/// Removes the `label` and the number with which `text` ends, if it does.
fn split_number<'a, T: FromStr>(text: &'a [u8], label: &str) -> (&'a [u8], Option<T>) {
    let (start, last) = text.split_at(memchr::memrchr(b'\t', text).unwrap_or(0));
    let digits = last.strip_prefix(label.as_bytes()).map(str::from_utf8);
    match digits.and_then(|digits| digits.ok()?.parse().ok()) {
        Some(number) => (start, Some(number)),
        None => (text, None),
    }
}

/// Decodes a line that contains only a key. The line must not include its newline.
///
/// # Errors
/// Returns a [`BadLine`] if the line is not a valid key.
pub fn decode_key(line: &[u8]) -> Result<Cow<'_, [u8]>, BadLine> {
    if line.starts_with(BYTE_ORDER_MARK) {
        return Err(BadLine::ByteOrderMark);
    }
    let key = unescape(line)?;
    if key.len() > MAX_KEY {
        return Err(BadLine::LongKey(key.len()));
    }
    Ok(key)
}

pub(super) fn unescape(text: &[u8]) -> Result<Cow<'_, [u8]>, BadLine> {
    if memchr::memchr3(b'\\', b'\t', b'\r', text).is_none() {
        return Ok(text.into());
    }
    let is_special = |byte: &u8| matches!(byte, b'\\' | b'\t' | b'\r');
    let mut bytes = Vec::new();
    let mut rest = text;
    while let Some(at) = rest.iter().position(is_special) {
        bytes.extend_from_slice(&rest[..at]);
        match rest[at] {
            b'\t' => return Err(BadLine::SecondTab),
            b'\r' => return Err(BadLine::CarriageReturn),
            _ => {
                let (byte, after) = unescape_one(&rest[at + 1..])?;
                bytes.push(byte);
                rest = after;
            }
        }
    }
    bytes.extend_from_slice(rest);
    Ok(bytes.into())
}

/// Decodes the escape at the start of `escape`, which begins just after the backslash. Returns the decoded
/// byte and the rest of the input.
fn unescape_one(escape: &[u8]) -> Result<(u8, &[u8]), BadLine> {
    let bad = |length: usize| BadLine::Escape(escape[..length.min(escape.len())].to_vec());
    let digit = |at: usize| Some((*escape.get(at)? as char).to_digit(16)? as u8);
    let (byte, length) = match escape.first() {
        Some(b't') => (b'\t', 1),
        Some(b'n') => (b'\n', 1),
        Some(b'r') => (b'\r', 1),
        Some(b'\\') => (b'\\', 1),
        Some(b'x') => match (digit(1), digit(2)) {
            (Some(high), Some(low)) => (high << 4 | low, 3),
            _ => return Err(bad(3)),
        },
        _ => return Err(bad(1)),
    };
    Ok((byte, &escape[length..]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn line_of(key: &[u8], value: &[u8]) -> Vec<u8> {
        let mut lines = Vec::new();
        encode(key, value, None, &mut lines);
        lines
    }

    /// Generates byte strings that often contain bytes with a special meaning in the format.
    fn bytes() -> impl Strategy<Value = Vec<u8>> {
        let byte = prop_oneof![
            any::<u8>(),
            proptest::sample::select(b"\\\t\r\n\0x0fnrt\xc3\xa9\xc2\x85".as_slice()),
        ];
        vec(byte, 0..40)
    }

    proptest! {
        #[test]
        fn decoding_reverses_encoding_for_any_pairs(
            pairs in vec((bytes(), bytes(), any::<Option<i64>>()), 0..20)
        ) {
            let mut lines = Vec::new();
            for (key, value, expires_at) in &pairs {
                encode(key, value, *expires_at, &mut lines);
            }
            let mut read = Vec::new();
            for line in lines.split_inclusive(|byte| *byte == b'\n') {
                let (key, value, expires_at) = decode(line.trim_suffix(b"\n")).unwrap();
                read.push((key.into_owned(), value.into_owned(), expires_at));
            }
            prop_assert_eq!(read, pairs);
        }

        #[test]
        fn a_decoded_line_encodes_to_a_line_of_the_same_pair(line in bytes()) {
            if let Ok((key, value, None)) = decode(&line) {
                let again = line_of(&key, &value);
                prop_assert_eq!(decode(&again[..again.len() - 1]), Ok((key, value, None)));
            }
        }

        #[test]
        fn a_line_has_no_control_character_but_its_tab_and_newline(key in bytes(), value in bytes()) {
            let line = line_of(&key, &value);
            let text = std::str::from_utf8(&line).expect("a line is UTF-8");
            let controls: Vec<char> = text.chars().filter(|c| c.is_control()).collect();
            prop_assert_eq!(controls, ['\t', '\n']);
        }
    }

    #[test]
    fn text_stays_readable_and_other_bytes_are_escaped() {
        assert_eq!(
            line_of("caf\u{e9} 1".as_bytes(), b"two words"),
            "caf\u{e9} 1\ttwo words\n".as_bytes()
        );
        assert_eq!(
            line_of(b"a\tb\\c", b"1\r\n\0\xff\x7f\xc2\x85"),
            b"a\\tb\\\\c\t1\\r\\n\\x00\\xff\\x7f\\xc2\\x85\n"
        );
        assert_eq!(line_of(b"", b""), b"\t\n");
    }

    #[test]
    fn each_mistake_in_a_line_has_its_own_error() {
        let escape = |bytes: &[u8]| Err(BadLine::Escape(bytes.to_vec()));
        assert_eq!(decode(b""), Err(BadLine::NoTab));
        assert_eq!(decode(b"key value"), Err(BadLine::NoTab));
        for column in ["c", "expires=", "expires=1s", "expires=1\texpires=1"] {
            let line = format!("a\tb\t{column}");
            assert_eq!(decode(line.as_bytes()), Err(BadLine::SecondTab), "{line}");
        }
        assert_eq!(decode(b"a\tb\r"), Err(BadLine::CarriageReturn));
        assert_eq!(decode(b"a\\\tb"), escape(b""));
        assert_eq!(decode(b"a\tb\\0"), escape(b"0"));
        assert_eq!(decode(b"a\tb\\x4"), escape(b"x4"));
        let mark = "\u{feff}".as_bytes();
        assert_eq!(
            decode(&[mark, b"a\tb"].concat()),
            Err(BadLine::ByteOrderMark)
        );
        let line = line_of(mark, mark);
        let pair = (mark.into(), mark.into(), None);
        assert_eq!(decode(line.trim_ascii_end()), Ok(pair), "it is escaped");
        assert_eq!(decode(b"a\t\\x+1"), escape(b"x+1"));
        assert_eq!(
            decode(b"a\t\\xFf"),
            Ok((b"a".into(), vec![0xff].into(), None))
        );
    }

    #[test]
    fn a_line_that_is_too_long_is_refused() {
        let long = [vec![b'k'; MAX_KEY + 1], b"\tv".to_vec()].concat();
        assert_eq!(decode(&long), Err(BadLine::LongKey(MAX_KEY + 1)));
        let long = [b"k\t".to_vec(), vec![b'v'; MAX_VALUE + 1]].concat();
        assert_eq!(decode(&long), Err(BadLine::LongValue(MAX_VALUE + 1)));

        assert_eq!(decode(&vec![b'x'; MAX_LINE + 1]), Err(BadLine::TooLong));
    }
}
