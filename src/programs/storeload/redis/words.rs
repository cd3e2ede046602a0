//! `Words`: a reply of a Redis server, in about as much memory as its strings take.

use std::io::{self, Read};
use std::str::FromStr;

/// The strings and numbers of a reply. Only [`nested`](Words::nested) shows its arrays and its nulls.
#[derive(Default)]
pub(super) struct Words {
    bytes: Vec<u8>,
    ends: Vec<u32>,
    /// For each array, the number of words before it, and its length. A null counts as an empty array.
    arrays: Vec<[u32; 2]>,
}

impl Words {
    pub fn read_word(&mut self, mut input: impl Read, length: usize) -> io::Result<()> {
        let start = self.bytes.len();
        self.bytes.resize(start + length, 0);
        self.ends.push(self.bytes.len() as u32);
        input.read_exact(&mut self.bytes[start..])
    }

    pub fn begin_array(&mut self, length: u32) {
        self.arrays.push([self.ends.len() as u32, length]);
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..).map_while(|nth| self.get(nth))
    }

    pub fn first(&self) -> Option<&[u8]> {
        self.get(0)
    }

    pub fn number<N: FromStr>(&self) -> Option<N> {
        number(self.first()?)
    }

    pub fn nested(&self) -> Nested<'_> {
        Nested {
            words: self,
            next_word: 0,
            arrays: &self.arrays,
        }
    }

    /// Returns the bytes of memory that the reply takes.
    pub fn size(&self) -> usize {
        self.bytes.len() + size_of_val(&self.ends[..]) + size_of_val(&self.arrays[..])
    }

    fn get(&self, nth: usize) -> Option<&[u8]> {
        let end = *self.ends.get(nth)?;
        let start = nth.checked_sub(1).map_or(0, |before| self.ends[before]);
        Some(&self.bytes[start as usize..end as usize])
    }
}

pub(super) fn number<N: FromStr>(word: &[u8]) -> Option<N> {
    str::from_utf8(word).ok()?.parse().ok()
}

/// Reads the parts of a reply in their order. Each method returns None if something else comes next.
pub(super) struct Nested<'a> {
    words: &'a Words,
    next_word: u32,
    arrays: &'a [[u32; 2]],
}

impl<'a> Nested<'a> {
    pub fn word(&mut self) -> Option<&'a [u8]> {
        if self.is_at_array() {
            return None;
        }
        let word = self.words.get(self.next_word as usize)?;
        self.next_word += 1;
        Some(word)
    }

    /// Enters an array, and returns its length.
    pub fn array(&mut self) -> Option<usize> {
        if !self.is_at_array() {
            return None;
        }
        let [_, length] = self.arrays.split_off_first()?;
        Some(*length as usize)
    }

    /// Lets `read` take each element of an array.
    pub fn each(&mut self, mut read: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        (0..self.array()?).try_for_each(|_| read(self))
    }

    /// Skips a word, or a whole array.
    pub fn skip(&mut self) -> Option<()> {
        let mut left = 1_usize;
        while left > 0 {
            left += self.array().or_else(|| self.word().map(|_| 0))?;
            left -= 1;
        }
        Some(())
    }

    fn is_at_array(&self) -> bool {
        matches!(self.arrays, [[words_before, _], ..] if *words_before == self.next_word)
    }
}
