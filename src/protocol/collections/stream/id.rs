//! `Id`: the id of an entry in a stream, which is written as `milliseconds-sequence`.

use std::fmt;
use std::ops::RangeInclusive;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Id(pub(super) u128);

pub(crate) const ALL_IDS: RangeInclusive<Id> = Id::ZERO..=Id::MAX;

impl Id {
    pub const ZERO: Id = Id(0);
    pub const MAX: Id = Id(u128::MAX);

    pub fn new(millis: u64, sequence: u64) -> Id {
        Id(u128::from(millis) << 64 | u128::from(sequence))
    }

    /// Parses an id. If it has only one number, it gets the sequence number `missing`.
    pub fn parse(word: &[u8], missing: u64) -> Option<Id> {
        let text = str::from_utf8(word).ok()?;
        Some(match text.split_once('-') {
            Some((millis, sequence)) => Id::new(millis.parse().ok()?, sequence.parse().ok()?),
            None => Id::new(text.parse().ok()?, missing),
        })
    }

    pub fn millis(self) -> u64 {
        (self.0 >> 64) as u64
    }

    pub fn next(self) -> Option<Id> {
        self.0.checked_add(1).map(Id)
    }

    pub fn previous(self) -> Option<Id> {
        self.0.checked_sub(1).map(Id)
    }

    /// Returns the ids after this one.
    pub fn successors(self) -> RangeInclusive<Id> {
        self.next()
            .map_or(Id::MAX..=Id::ZERO, |next| next..=Id::MAX)
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.millis(), self.0 as u64)
    }
}
