//! `Input`: the bytes that a connection has received and not handled yet, and the next request in them.

use std::ops::Range;
use std::task::Poll;

use smallvec::SmallVec;

use super::request::{FEW_ARGUMENTS, Parser, ProtocolError};
use crate::base::budget::{Reservation, Shortage, Use};

/// The largest buffer that a connection keeps while it is empty.
const IDLE_BUFFER: usize = 256;

/// Up to this many bytes of handled requests may always stay in the buffer.
const MAX_HANDLED: usize = 4096;

/// The buffer grows only with the bytes that arrive, and not with a length that a request announces. Memory is
/// reserved for that length, though, so that the budget does not fill up with the beginnings of many values.
pub(crate) struct Input {
    memory: Reservation,
    buffer: Vec<u8>,
    /// The position of the next request in `buffer`.
    start: usize,
    parser: Parser,
    next: Next,
}

/// What is known about the next request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Incomplete,
    Unparsed,
    /// The request's length. It must not be parsed again, because an inline command has been unquoted in place.
    Parsed(Result<usize, ProtocolError>),
}

impl Input {
    pub fn new(memory: Reservation) -> Input {
        Input {
            memory,
            buffer: Vec::new(),
            start: 0,
            parser: Parser::default(),
            next: Next::Incomplete,
        }
    }

    /// Reserves memory for `count` more bytes, as [`Reservation::poll_cover`] does.
    pub fn poll_room(&mut self, count: usize) -> Poll<Result<(), Shortage>> {
        self.memory.poll_cover(self.memory_with(count), Use::Buffer)
    }

    /// Returns true if memory for `count` more bytes could be reserved at once.
    pub fn try_room(&mut self, count: usize) -> bool {
        self.memory.try_cover(self.memory_with(count), Use::Buffer)
    }

    fn memory_with(&self, count: usize) -> usize {
        let bytes = self.start + (self.len() + count).max(self.parser.announced());
        bytes + self.word_count() * size_of::<Range<usize>>()
    }

    /// Gives back the memory that is neither used nor announced.
    pub fn release(&mut self) {
        self.memory
            .set(self.memory_with(0).min(self.memory.bytes()));
    }

    pub fn len(&self) -> usize {
        self.buffer.len() - self.start
    }

    /// Returns true if there is no request until more bytes arrive.
    pub fn is_exhausted(&self) -> bool {
        self.next == Next::Incomplete
    }

    pub fn append(&mut self, bytes: &[u8]) {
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

    /// Returns a word of the request, or an empty word if the request is shorter.
    pub fn word(&self, index: usize) -> &[u8] {
        let word = self.parser.arguments().get(index).cloned();
        &self.buffer[self.start..][word.unwrap_or_default()]
    }

    pub fn words(&self) -> SmallVec<&[u8], FEW_ARGUMENTS> {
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
            self.release();
        } else if self.start > self.len().max(MAX_HANDLED) {
            // Moving a long backlog for each request would take quadratic time.
            self.buffer.drain(..self.start);
            self.buffer.shrink_to_fit();
            self.parser.shrink();
            self.start = 0;
            self.release();
        }
    }
}
