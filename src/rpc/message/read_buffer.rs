//! `ReadBuffer`: a buffered reader that, unlike the standard library's, can grow to hold a whole message.

use std::io::{self, Read};

/// The usual size in bytes. It holds many small messages or the start of a large message. Longer values are read
/// directly into their destination.
pub(crate) const USUAL_SIZE: usize = 8 * 1024;

/// The buffer grows by this factor, up to `MAX_SIZE`. A larger factor would give more memory to a message that stalls,
/// and with a smaller one a message would be parsed more often before it is complete.
const GROWTH: usize = 4;
const MAX_SIZE: usize = USUAL_SIZE * GROWTH.pow(3);

/// Returns the size that a buffer with this many bytes has after [`read_more`](ReadBuffer::read_more).
pub(crate) fn grown_size(buffered: usize) -> usize {
    let mut size = USUAL_SIZE;
    while size <= buffered && size < MAX_SIZE {
        size *= GROWTH;
    }
    size
}

pub(super) struct ReadBuffer<R> {
    pub source: R,
    bytes: Vec<u8>,
    /// The range of `bytes` that has not been consumed.
    start: usize,
    end: usize,
}

impl<R: Read> ReadBuffer<R> {
    pub fn new(source: R) -> ReadBuffer<R> {
        ReadBuffer {
            source,
            bytes: vec![0; USUAL_SIZE],
            start: 0,
            end: 0,
        }
    }

    /// Returns the bytes that have been read and not consumed.
    #[inline]
    pub fn buffer(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    #[inline]
    pub fn consume(&mut self, count: usize) {
        self.start = self.end.min(self.start + count);
    }

    /// Returns the buffered bytes, after one read from the source if there are none.
    pub fn fill(&mut self) -> io::Result<&[u8]> {
        if self.start == self.end {
            self.read_more()?;
        }
        Ok(self.buffer())
    }

    /// Reads from the source once, and keeps the buffered bytes. Returns 0 at the end or if there is no room.
    pub fn read_more(&mut self) -> io::Result<usize> {
        self.bytes.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, self.end - self.start);
        if self.end == MAX_SIZE {
            return Ok(0);
        }
        if self.end == self.bytes.len() {
            self.bytes.resize(grown_size(self.end), 0);
        }
        let count = self.source.read(&mut self.bytes[self.end..])?;
        self.end += count;
        Ok(count)
    }

    /// Shrinks the buffer to at most `size` bytes. Returns false if it holds too many for that.
    pub fn shrink_to(&mut self, size: usize) -> bool {
        if self.bytes.len() > size && self.buffer().len() <= size {
            let mut smaller = Vec::with_capacity(size);
            smaller.extend_from_slice(self.buffer());
            (self.start, self.end) = (0, smaller.len());
            smaller.resize(size, 0);
            self.bytes = smaller;
        }
        self.bytes.len() <= size
    }

    pub fn size(&self) -> usize {
        self.bytes.len()
    }
}

impl<R: Read> Read for ReadBuffer<R> {
    fn read(&mut self, destination: &mut [u8]) -> io::Result<usize> {
        if self.start == self.end && destination.len() >= self.bytes.len() {
            return self.source.read(destination);
        }
        let count = self.fill()?.read(destination)?;
        self.consume(count);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_grows_up_to_its_limit_and_loses_no_byte() {
        let sent = Vec::from_iter((0..2 * MAX_SIZE).map(|at| (at % 251) as u8));
        let mut reader = ReadBuffer::new(&sent[..]);
        assert_eq!(reader.fill().unwrap().len(), USUAL_SIZE);
        reader.consume(5);
        while reader.read_more().unwrap() > 0 {}
        assert!(reader.buffer() == &sent[5..][..MAX_SIZE]);
        assert!(!reader.shrink_to(USUAL_SIZE));
        reader.consume(MAX_SIZE - 1);
        assert!(reader.shrink_to(USUAL_SIZE) && reader.size() == USUAL_SIZE);
        let mut rest = Vec::new();
        reader.read_to_end(&mut rest).unwrap();
        assert!(rest == sent[4 + MAX_SIZE..]);
    }
}
