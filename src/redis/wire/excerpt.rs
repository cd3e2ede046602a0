//! The shortened forms in which `SLOWLOG` and `MONITOR` show a request.

use std::fmt::Write;

/// The slow log shows this many words of a request, and this many bytes of each, as Redis does.
const LOGGED: Limits = Limits {
    words: 32,
    bytes: 128,
};

/// Redis shows whole requests to a monitor. A few large values would then exceed what may wait for a subscriber.
const MONITORED: Limits = Limits {
    words: 1024,
    bytes: 1024,
};

/// The room for the first request of a pipeline, so that it takes one allocation.
const TYPICAL_BYTES: usize = 256;

pub(crate) const REDACTED: &[u8] = b"(redacted)";

#[derive(Clone, Copy)]
struct Limits {
    words: usize,
    bytes: usize,
}

/// The beginnings of some requests, which are kept in case the requests turn out to be slow.
#[derive(Default)]
pub(crate) struct Excerpts {
    /// Each request is its number of words, followed by the length and the first bytes of each word.
    packed: Vec<u8>,
}

impl Excerpts {
    /// Makes room for this many more requests like those that have been added.
    pub fn reserve_times(&mut self, count: usize) {
        self.packed.reserve(count * self.packed.len());
    }

    /// Adds a request, and returns its position.
    pub fn add(&mut self, words: &[&[u8]]) -> usize {
        let position = self.packed.len();
        if position == 0 {
            self.packed.reserve(TYPICAL_BYTES);
        }
        self.packed.extend_from_slice(&words.len().to_ne_bytes());
        for word in words.iter().take(LOGGED.words) {
            self.packed.extend_from_slice(&word.len().to_ne_bytes());
            self.packed
                .extend_from_slice(&word[..word.len().min(LOGGED.bytes)]);
        }
        position
    }

    /// Returns the [`logged`] form of the request at this position.
    pub fn get(&self, position: usize) -> Vec<Vec<u8>> {
        let (count, mut rest) = split_number(&self.packed[position..]);
        let words = (0..count).map(|_| {
            let (length, start) = split_number(rest);
            rest = &start[length.min(LOGGED.bytes)..];
            (start, length)
        });
        shorten(words, LOGGED)
    }
}

fn split_number(bytes: &[u8]) -> (usize, &[u8]) {
    let (number, rest) = bytes.split_first_chunk().expect("a number was packed here");
    (usize::from_ne_bytes(*number), rest)
}

/// Returns the words of a request for the slow log.
pub(crate) fn logged(words: &[&[u8]]) -> Vec<Vec<u8>> {
    shorten(words.iter().map(|word| (*word, word.len())), LOGGED)
}

/// Appends the words of a request to a line for a monitor, quoted and escaped as by Redis.
pub(crate) fn append_monitored(words: &[&[u8]], line: &mut String) {
    for word in shorten(words.iter().map(|word| (*word, word.len())), MONITORED) {
        line.push_str(" \"");
        for byte in word {
            match byte {
                b'\'' => line.push('\''),
                0x07 => line.push_str("\\a"),
                0x08 => line.push_str("\\b"),
                _ => _ = write!(line, "{}", byte.escape_ascii()),
            }
        }
        line.push('"');
    }
}

/// Each word is given by its first bytes and its whole length.
fn shorten<'a>(
    words: impl ExactSizeIterator<Item = (&'a [u8], usize)>,
    limits: Limits,
) -> Vec<Vec<u8>> {
    let (count, mut shown) = (words.len(), Vec::new());
    for (start, length) in words.take(limits.words) {
        let mut word = start[..length.min(limits.bytes)].to_vec();
        if length > limits.bytes {
            word.extend(format!("... ({} more bytes)", length - limits.bytes).bytes());
        }
        shown.push(word);
    }
    if count > limits.words {
        shown.pop();
        shown.push(format!("... ({} more arguments)", count - shown.len()).into());
    }
    shown
}
