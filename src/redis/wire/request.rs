//! `Parser`: finds the arguments of a request, which is an array of bulk strings or an inline command.
//!
//! The parser copies nothing. It remembers how far it has come, so the work for a request is linear in its
//! size, in however many pieces the request arrives.

use std::ops::Range;

use memchr::memchr;

use crate::protocol::updates::parse_number;

/// The most arguments in one request, including the command's name.
pub const MAX_ARGUMENTS: usize = 4 * 1024 * 1024;

/// Requests with up to this many arguments are handled without allocating a list of them.
pub(crate) const FEW_ARGUMENTS: usize = 8;

/// The longest inline command, in bytes.
const MAX_INLINE: usize = 64 * 1024;

/// The longest line that announces an array or a bulk string: a marker, a 64-bit number and the line ending.
const MAX_HEADER: usize = 23;

/// Why a request cannot be read. The connection must be closed, because the next request cannot be found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The length of the array is not a number, or is too large.
    #[error("invalid multibulk length")]
    ArrayLength,
    /// The length of an argument is not a number, or is negative.
    #[error("invalid bulk length")]
    BulkLength,
    /// An element of the array starts with this byte, and is therefore not a bulk string.
    #[error("expected '$', got '{}'", .0.escape_ascii())]
    NotBulk(u8),
    /// An argument is longer than announced.
    #[error("invalid CRLF in request")]
    LineEnding,
    /// An inline command has a quote that is not closed, or text directly after a closing quote.
    #[error("unbalanced quotes in request")]
    Quotes,
    /// An inline command is too long.
    #[error("too big inline request")]
    LongInline,
    #[error("expected a Redis command, but got a Thrift call")]
    Thrift,
    /// The request has more than this many bytes.
    #[error("invalid bulk length: a request may have at most {0} bytes")]
    TooLarge(usize),
}

/// Parses the requests of one connection.
#[derive(Debug, Default)]
pub struct Parser {
    /// The positions of the arguments within the request.
    arguments: Vec<Range<usize>>,
    /// The number of bytes of an incomplete request that have been parsed, or 0 between two requests.
    position: usize,
    /// The number of arguments that the array has announced.
    expected: usize,
    /// Where the argument ends that was announced last.
    announced: usize,
}

impl Parser {
    /// Parses the request at the start of `input`, and returns its length. Returns None if it is incomplete,
    /// and must then be called with the same bytes and more. An inline command is unquoted in place.
    ///
    /// # Errors
    /// Fails if the request is malformed, or has more than `max_size` bytes.
    pub fn parse(
        &mut self,
        input: &mut [u8],
        max_size: usize,
    ) -> Result<Option<usize>, ProtocolError> {
        if self.position == 0 {
            self.arguments.clear();
        }
        let length = match input.first() {
            None => None,
            Some(b'*') => self.parse_array(input, max_size)?,
            Some(_) => self.parse_inline(input, max_size)?,
        };
        if length.is_some() {
            (self.position, self.announced) = (0, 0);
        }
        Ok(length)
    }

    /// Returns the positions of the arguments within the request that was parsed last. There may be none.
    pub fn arguments(&self) -> &[Range<usize>] {
        &self.arguments
    }

    /// Returns the least length of the incomplete request, or 0 if that is not known.
    pub(crate) fn announced(&self) -> usize {
        self.announced
    }

    /// Frees the memory that a request with many arguments has taken. Call it only between two requests.
    pub(crate) fn shrink(&mut self) {
        self.arguments.clear();
        self.arguments.shrink_to(FEW_ARGUMENTS);
    }

    fn parse_array(
        &mut self,
        input: &[u8],
        max_size: usize,
    ) -> Result<Option<usize>, ProtocolError> {
        if self.position == 0 {
            let Some((count, length)) = header(input, ProtocolError::ArrayLength)? else {
                return Ok(None);
            };
            if count > MAX_ARGUMENTS as i64 {
                return Err(ProtocolError::ArrayLength);
            }
            self.expected = count.max(0) as usize;
            self.position = length;
        }
        while self.arguments.len() < self.expected {
            let rest = &input[self.position..];
            match rest.first() {
                None => return Ok(None),
                Some(b'$') => (),
                Some(other) => return Err(ProtocolError::NotBulk(*other)),
            }
            let Some((size, length)) = header(rest, ProtocolError::BulkLength)? else {
                return Ok(None);
            };
            let size = usize::try_from(size).map_err(|_| ProtocolError::BulkLength)?;
            let start = self.position + length;
            let end = start.saturating_add(size);
            if end.saturating_add(2) > max_size {
                return Err(ProtocolError::TooLarge(max_size));
            }
            self.announced = end + 2;
            match input.get(end..end + 2) {
                None => return Ok(None),
                Some(b"\r\n") => (),
                Some(_) => return Err(ProtocolError::LineEnding),
            }
            self.arguments.push(start..end);
            self.position = end + 2;
        }
        Ok(Some(self.position))
    }

    fn parse_inline(
        &mut self,
        input: &mut [u8],
        max_size: usize,
    ) -> Result<Option<usize>, ProtocolError> {
        // A Thrift call has no newline, so its sender would wait in vain.
        if input.starts_with(&[0x80, 1, 0, 1]) {
            return Err(ProtocolError::Thrift);
        }
        let max_size = max_size.min(MAX_INLINE);
        let searched = input.len().min(max_size);
        let Some(offset) = memchr(b'\n', &input[self.position..searched]) else {
            if searched == max_size {
                return Err(ProtocolError::LongInline);
            }
            self.position = searched;
            return Ok(None);
        };
        let end = self.position + offset;
        let (line, mut next) = (&mut input[..end], 0);
        while next < line.len() {
            if line[next].is_ascii_whitespace() {
                next += 1;
                continue;
            }
            let (read, written) = unquote(&mut line[next..])?;
            self.arguments.push(next..next + written);
            next += read;
        }
        Ok(Some(end + 1))
    }
}

/// Parses a line such as `$5`. Returns its number and its length, or None if it is incomplete.
fn header(input: &[u8], invalid: ProtocolError) -> Result<Option<(i64, usize)>, ProtocolError> {
    // Most numbers have up to three digits.
    let digit = |byte: u8| i64::from(byte - b'0');
    match *input {
        [_, one @ b'0'..=b'9', b'\r', b'\n', ..] => return Ok(Some((digit(one), 4))),
        [_, ten @ b'1'..=b'9', one @ b'0'..=b'9', b'\r', b'\n', ..] => {
            return Ok(Some((10 * digit(ten) + digit(one), 5)));
        }
        [
            _,
            hundred @ b'1'..=b'9',
            ten @ b'0'..=b'9',
            one @ b'0'..=b'9',
            b'\r',
            b'\n',
            ..,
        ] => {
            return Ok(Some((
                100 * digit(hundred) + 10 * digit(ten) + digit(one),
                6,
            )));
        }
        _ => (),
    }
    let start = &input[..input.len().min(MAX_HEADER)];
    let Some(end) = memchr(b'\n', start) else {
        if start.len() == MAX_HEADER {
            return Err(invalid);
        }
        return Ok(None);
    };
    let digits = start[1..end].strip_suffix(b"\r");
    let number = digits.and_then(parse_number).ok_or(invalid)?;
    Ok(Some((number, end + 1)))
}

/// Overwrites the word at the start of `text` with its unquoted form, which is never longer. Returns both
/// lengths.
fn unquote(text: &mut [u8]) -> Result<(usize, usize), ProtocolError> {
    let (mut read, mut written, mut quote) = (0, 0, None);
    loop {
        let (byte, length) = match (quote, &text[read..]) {
            (None, []) => return Ok((read, written)),
            (Some(_), []) => return Err(ProtocolError::Quotes),
            (None, [space, ..]) if space.is_ascii_whitespace() => return Ok((read, written)),
            (None, [opening @ (b'"' | b'\''), ..]) => {
                quote = Some(*opening);
                read += 1;
                continue;
            }
            (Some(opening), [closing, rest @ ..]) if *closing == opening => {
                if rest.first().is_some_and(|next| !next.is_ascii_whitespace()) {
                    return Err(ProtocolError::Quotes);
                }
                return Ok((read + 1, written));
            }
            (Some(b'"'), [b'\\', escaped, rest @ ..]) => unescape(*escaped, rest),
            (Some(b'\''), [b'\\', b'\'', ..]) => (b'\'', 2),
            (_, [byte, ..]) => (*byte, 1),
        };
        text[written] = byte;
        written += 1;
        read += length;
    }
}

/// Returns the byte for which a backslash with `escaped` and `rest` after it stands, and the escape's length.
fn unescape(escaped: u8, rest: &[u8]) -> (u8, usize) {
    let digit = |index: usize| char::from(*rest.get(index)?).to_digit(16);
    match (escaped, digit(0), digit(1)) {
        (b'x', Some(high), Some(low)) => ((high * 16 + low) as u8, 4),
        (b'n', ..) => (b'\n', 2),
        (b'r', ..) => (b'\r', 2),
        (b't', ..) => (b'\t', 2),
        (b'b', ..) => (8, 2),
        (b'a', ..) => (7, 2),
        _ => (escaped, 2),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a request that arrives one byte at a time.
    fn parse(text: &str) -> Result<Vec<String>, ProtocolError> {
        let (mut parser, mut input) = (Parser::default(), text.as_bytes().to_vec());
        for arrived in 0..=input.len() {
            if let Some(length) = parser.parse(&mut input[..arrived], 100)? {
                assert_eq!(length, text.len());
                let word = |range: &Range<usize>| input[range.clone()].escape_ascii().to_string();
                return Ok(parser.arguments().iter().map(word).collect());
            }
        }
        panic!("{text:?} is incomplete");
    }

    #[test]
    fn arrays_and_inline_commands_give_their_arguments() {
        let array = "*3\r\n$3\r\nset\r\n$0\r\n\r\n$2\r\n\r\n\r\n";
        assert_eq!(parse(array).unwrap(), ["set", "", r"\r\n"]);
        let inline = "  set \"a b\\x41\\n\" 'it\\'s' \"\"\r\n";
        assert_eq!(parse(inline).unwrap(), ["set", r"a bA\n", r"it\'s", ""]);
        for empty in ["\n", "\r\n", "*0\r\n", "*-1\r\n"] {
            assert!(parse(empty).unwrap().is_empty());
        }
    }

    #[test]
    fn a_bad_request_is_refused_as_soon_as_that_is_certain() {
        for (text, error) in [
            ("*x\r\n", ProtocolError::ArrayLength),
            ("*4194305\r\n", ProtocolError::ArrayLength),
            (&format!("*{}", "1".repeat(22)), ProtocolError::ArrayLength),
            ("*1\r\n:", ProtocolError::NotBulk(b':')),
            ("*1\r\n$-1\r\n", ProtocolError::BulkLength),
            ("*1\r\n$99\r\n", ProtocolError::TooLarge(100)),
            ("*1\r\n$1\r\nabc", ProtocolError::LineEnding),
            ("get \"a\n", ProtocolError::Quotes),
            ("get 'a'b\n", ProtocolError::Quotes),
            (&"a".repeat(100), ProtocolError::LongInline),
        ] {
            assert_eq!(parse(text), Err(error), "{text:?}");
        }
    }
}
