//! Splits text into numbered lines. Lines may end with LF, CRLF or CR, and one file may mix these endings.

use std::io::{self, BufRead, Cursor, ErrorKind, Read};

use memchr::memchr3;

use super::format::invalid;
use super::tsv::{BadLine, is_too_long};
use crate::base::error::Error;

/// The size limit of a sample in bytes. The line that reaches the limit is still included in full.
const SAMPLE_SIZE: usize = 256 * 1024;

/// Why a file may have a zero byte, and what to do.
const NOT_TEXT: &str = "save a workbook as CSV, unpack an archive, and give --encoding for UTF-16 without \
    a byte-order mark";

/// The first lines of a file, which are used to detect its format.
pub(super) struct Sample {
    bytes: Vec<u8>,
    /// The number of lines that were skipped before the sample.
    skipped: u64,
    /// True if the sample has no carriage returns. `Pairs::open` also sets this to false if the file has a
    /// byte-order mark or an encoding other than UTF-8.
    pub is_unix: bool,
}

impl Sample {
    pub fn lines(&self) -> Lines<'_> {
        Lines {
            number: self.skipped,
            ..Lines::new(&self.bytes[..])
        }
    }

    /// Returns the lines of the sample that are not blank.
    pub fn texts(&self) -> Vec<&[u8]> {
        let lines = self.bytes.split(|byte| matches!(byte, b'\r' | b'\n'));
        lines.filter(|line| !is_blank(line)).collect()
    }
}

/// Reads one line at a time and holds the current line.
pub(super) struct Lines<'a> {
    input: Box<dyn BufRead + 'a>,
    /// The advice in the error for a zero byte.
    pub if_not_text: &'static str,
    /// The current line, without its line ending.
    pub text: Vec<u8>,
    /// The ending of the current line. It is empty if the input ends in the middle of the line.
    pub end: &'static [u8],
    /// The number of the current line, starting at 1. After an error, this is the line that could not be read.
    pub number: u64,
}

impl<'a> Lines<'a> {
    pub fn new(input: impl BufRead + 'a) -> Lines<'a> {
        Lines {
            input: Box::new(input),
            if_not_text: NOT_TEXT,
            text: Vec::new(),
            end: b"",
            number: 0,
        }
    }

    /// Reads the next line, and returns false at the end of the input. A line that is [too long](is_too_long) is
    /// an error. The rest of such a line is left unread, because it might never end.
    pub fn advance(&mut self) -> io::Result<bool> {
        self.text.clear();
        self.end = b"";
        self.number += 1;
        while self.end.is_empty() && self.peek()?.is_some() {
            let bytes = self.input.fill_buf()?;
            let length = memchr3(b'\n', b'\r', 0, bytes).unwrap_or(bytes.len());
            let before = self.text.len();
            self.text.extend_from_slice(&bytes[..length]);
            self.end = match bytes.get(length) {
                Some(b'\n') => b"\n",
                Some(b'\r') => b"\r",
                Some(_) => {
                    let advice = self.if_not_text;
                    return Err(invalid(format!(
                        "there is a zero byte, so this is not text: {advice}"
                    )));
                }
                None => b"",
            };
            self.input.consume(length + self.end.len());
            // The check searches the line, so it runs only once for each mebibyte.
            if (before >> 20 != self.text.len() >> 20 || !self.end.is_empty())
                && is_too_long(&self.text)
            {
                return Err(invalid(BadLine::TooLong.to_string()));
            }
        }
        if self.end == b"\r" && self.peek()? == Some(b'\n') {
            self.input.consume(1);
            self.end = b"\r\n";
        }
        Ok(!self.text.is_empty() || !self.end.is_empty())
    }

    /// Skips the first `skipped` lines and returns a sample with at most `count` non-blank lines. The sampled
    /// lines are put back, so later calls to `advance` read them again.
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

    /// Adds the current line number to an error about the file's content. Returns other errors unchanged.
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
                    // A terminal reports the end of input only once, and a second read would block.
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

/// Converts a read error. Invalid content becomes [`Error::Usage`], and any other failure becomes [`Error::Io`].
pub(super) fn unreadable(error: io::Error) -> Error {
    match error.kind() {
        ErrorKind::InvalidData => Error::Usage(error.to_string()),
        _ => Error::Io(error),
    }
}
