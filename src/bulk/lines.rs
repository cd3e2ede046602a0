//! `Lines`: the numbered lines of a text, with the line ends of Unix, Windows or the old Mac, also mixed.

use std::io::{self, BufRead, ErrorKind};

use memchr::memchr2;

use super::text::invalid;
use super::tsv::{BadLine, MAX_LINE};
use crate::error::Error;

/// Reads lines, and holds the last one.
pub(super) struct Lines<'a> {
    input: Box<dyn BufRead + 'a>,
    /// The line without its end.
    pub text: Vec<u8>,
    /// Empty if the input ends in the line.
    pub end: &'static [u8],
    /// That of the line that was read last, or could not be read, from 1.
    pub number: u64,
}

impl<'a> Lines<'a> {
    pub fn new(input: impl BufRead + 'a) -> Lines<'a> {
        Lines {
            input: Box::new(input),
            text: Vec::new(),
            end: b"",
            number: 0,
        }
    }

    /// Reads the next line. Returns false at the end of the input. A line of more than [`MAX_LINE`] bytes is an
    /// error, and is not read to its end: it may have none.
    pub fn advance(&mut self) -> io::Result<bool> {
        self.text.clear();
        self.end = b"";
        self.number += 1;
        while self.end.is_empty() && self.peek()?.is_some() {
            let bytes = self.input.fill_buf()?;
            let length = memchr2(b'\n', b'\r', bytes).unwrap_or(bytes.len());
            self.text.extend_from_slice(&bytes[..length]);
            self.end = match bytes.get(length) {
                Some(b'\n') => b"\n",
                Some(_) => b"\r",
                None => b"",
            };
            self.input.consume(length + self.end.len());
            if self.text.len() > MAX_LINE {
                return Err(invalid(BadLine::TooLong.to_string()));
            }
        }
        if self.end == b"\r" && self.peek()? == Some(b'\n') {
            self.input.consume(1);
            self.end = b"\r\n";
        }
        Ok(!self.text.is_empty() || !self.end.is_empty())
    }

    fn peek(&mut self) -> io::Result<Option<u8>> {
        loop {
            match self.input.fill_buf() {
                Ok([first, ..]) => return Ok(Some(*first)),
                Ok([]) => {
                    // A terminal says so only once.
                    self.input = Box::new(io::empty());
                    return Ok(None);
                }
                Err(e) if e.kind() == ErrorKind::Interrupted => (),
                Err(e) => return Err(e),
            }
        }
    }
}

/// Wrong usage if the file is at fault, a failure if the host is.
pub(super) fn unreadable(error: io::Error) -> Error {
    match error.kind() {
        ErrorKind::InvalidData => Error::Usage(error.to_string()),
        _ => Error::Io(error),
    }
}
