//! `Lines`: the numbered lines of a text, with the line ends of Unix, Windows or the old Mac, also mixed.

use std::io::{self, BufRead, Cursor, ErrorKind, Read};

use memchr::memchr2;

use super::text::invalid;
use super::tsv::{BadLine, MAX_LINE};
use crate::error::Error;

/// A sample ends with the line in which it has reached so many bytes.
const SAMPLE_SIZE: usize = 256 * 1024;

/// Why a line is bad that should be text.
pub(super) const NOT_UTF8: &str =
    "this is not UTF-8: name the encoding, as in --encoding windows-1252";

/// The first lines of a file, from which its format is found out.
pub(super) struct Sample {
    bytes: Vec<u8>,
    /// The lines before it.
    skipped: u64,
    /// Has it neither carriage returns nor, as far as is known, a byte-order mark or an encoding?
    pub is_unix: bool,
}

impl Sample {
    pub fn lines(&self) -> Lines<'_> {
        Lines {
            number: self.skipped,
            ..Lines::new(&self.bytes[..])
        }
    }

    /// The lines that are not blank.
    pub fn texts(&self) -> Vec<&[u8]> {
        let lines = self.bytes.split(|byte| matches!(byte, b'\r' | b'\n'));
        lines.filter(|line| !is_blank(line)).collect()
    }
}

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

    /// Skips the first lines, and returns at most `count` of the next ones that are not blank. Those are read
    /// again afterwards.
    pub fn sample(&mut self, skipped: u64, mut count: u64) -> io::Result<Sample> {
        while self.number < skipped && self.advance()? {}
        let (mut bytes, skipped) = (Vec::new(), self.number);
        while count > 0 && bytes.len() < SAMPLE_SIZE && self.advance()? {
            count -= u64::from(!self.is_blank());
            bytes.extend_from_slice(&self.text);
            bytes.extend_from_slice(self.end);
        }
        let rest = std::mem::replace(&mut self.input, Box::new(io::empty()));
        self.input = Box::new(Cursor::new(bytes.clone()).chain(rest));
        self.number = skipped;
        let is_unix = !bytes.contains(&b'\r');
        Ok(Sample {
            bytes,
            skipped,
            is_unix,
        })
    }

    pub fn is_blank(&self) -> bool {
        is_blank(&self.text)
    }

    /// The error with the number of the line, if the file is at fault.
    pub fn located(&self, error: Error) -> Error {
        match error {
            Error::Usage(why) => Error::Usage(format!("line {}: {why}", self.number)),
            other => other,
        }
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

fn is_blank(line: &[u8]) -> bool {
    line.iter().all(|byte| *byte == b' ')
}

/// Wrong usage if the file is at fault, a failure if the host is.
pub(super) fn unreadable(error: io::Error) -> Error {
    match error.kind() {
        ErrorKind::InvalidData => Error::Usage(error.to_string()),
        _ => Error::Io(error),
    }
}
