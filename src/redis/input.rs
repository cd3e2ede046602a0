//! `Input`: the bytes that a connection has received and not handled yet, and the next request in them.

use smallvec::SmallVec;

use super::request::{FEW_ARGUMENTS, Parser, ProtocolError};

/// The largest buffer that a connection keeps while it is empty.
const IDLE_BUFFER: usize = 256;

/// The buffer grows only with the bytes that arrive, and not with a length that a request announces.
#[derive(Default)]
pub(super) struct Input {
    buffer: Vec<u8>,
    /// The position of the next request in `buffer`.
    start: usize,
    parser: Parser,
    next: Next,
}

/// What is known about the next request.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Next {
    #[default]
    Incomplete,
    Unparsed,
    /// The request's length. It must not be parsed again, because an inline command has been unquoted in place.
    Parsed(Result<usize, ProtocolError>),
}

impl Input {
    pub fn len(&self) -> usize {
        self.buffer.len() - self.start
    }

    /// Returns true if there is no request until more bytes arrive.
    pub fn is_exhausted(&self) -> bool {
        self.next == Next::Incomplete
    }

    pub fn append(&mut self, bytes: &[u8]) {
        // Moving a long backlog for each read would take quadratic time.
        if self.start > self.len() {
            self.buffer = self.buffer[self.start..].to_vec();
            self.start = 0;
        }
        self.buffer.extend_from_slice(bytes);
        if self.next == Next::Incomplete {
            self.next = Next::Unparsed;
        }
    }

    /// Returns the length of the next request, if it is complete. It may have up to `max_size` bytes.
    pub fn peek(&mut self, max_size: usize) -> Option<Result<usize, ProtocolError>> {
        if self.next == Next::Unparsed {
            let parsed = self.parser.parse(&mut self.buffer[self.start..], max_size);
            self.next = parsed.transpose().map_or(Next::Incomplete, Next::Parsed);
        }
        match self.next {
            Next::Parsed(length) => Some(length),
            Next::Incomplete | Next::Unparsed => None,
        }
    }

    /// Returns the number of words in the request that [`peek`](Input::peek) has found.
    pub fn word_count(&self) -> usize {
        self.parser.arguments().len()
    }

    pub fn words(&self) -> SmallVec<[&[u8]; FEW_ARGUMENTS]> {
        let (request, words) = (&self.buffer[self.start..], self.parser.arguments());
        words.iter().map(|word| &request[word.clone()]).collect()
    }

    /// Removes the next request, which has this length.
    pub fn consume(&mut self, length: usize) {
        self.start += length;
        self.next = Next::Unparsed;
        if self.len() == 0 {
            self.buffer.clear();
            if self.buffer.capacity() > IDLE_BUFFER {
                self.buffer = Vec::new();
            }
            self.parser.shrink();
            self.start = 0;
            self.next = Next::Incomplete;
        }
    }
}
