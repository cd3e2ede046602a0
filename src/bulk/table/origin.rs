//! `Origin`: who may have written a file, which decides how much is guessed about it.
//!
//! A dump may hold anything, also a first pair that looks like a header, or keys in quotes. It must be loaded as
//! it is, without an option. What tells it from other files is that its keys are in the order of the ring.

use crate::bulk::lines::Sample;
use crate::bulk::marks::Mark;
use crate::bulk::tsv::decode;
use crate::hash_ring::point;

/// So many keys are in the order of the ring by accident in one of 40,320 files.
const CERTAIN: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::bulk) enum Origin {
    /// `storedump`. Nothing is guessed.
    Dump,
    /// `storedump` may have, but it is too short to tell. Read as a dump, with a warning where that is doubtful.
    ShortDump,
    /// The format of `storedump` in another order. Read as a dump too, unless it has the header `key`, `value`,
    /// a title above an empty row, or all keys in quotes.
    Script,
    /// Anything else. What is doubtful is refused.
    Other,
}

impl Origin {
    pub fn of(sample: &Sample) -> Origin {
        let lines = sample.texts();
        let is_marked = lines.first().is_some_and(|line| Mark::of(line).is_some());
        if is_marked && lines.get(1).is_some_and(|line| line.contains(&b'\t')) {
            return Origin::Dump;
        }
        let keys = lines
            .iter()
            .map(|line| decode(line).map(|(key, ..)| (point(&key), key)));
        let Ok(keys) = keys.collect::<Result<Vec<_>, _>>() else {
            return Origin::Other;
        };
        match keys.is_sorted_by(|one, next| one < next) {
            true if keys.len() >= CERTAIN => Origin::Dump,
            _ if !sample.is_unix => Origin::Other,
            true => Origin::ShortDump,
            false => Origin::Script,
        }
    }
}
