//! Guesses what wrote a file. The answer determines how much format detection is applied to the file.
//!
//! A dump can contain anything, including a first pair that looks like a header, or keys in quotes. It must
//! still load unchanged without any options. A dump is recognized by the order of its keys, which are sorted
//! by their positions on the ring.

use crate::client::bulk::lines::Sample;
use crate::client::bulk::marks::Mark;
use crate::client::bulk::tsv::decode;
use crate::hashing::hash_ring::point;

/// The number of keys in ring order that identifies a dump. Eight keys are in that order by chance in only one
/// of 40,320 files.
const CERTAIN: usize = 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client::bulk) enum Origin {
    /// The file was written by `storedump`, so nothing about its format is guessed.
    Dump,
    /// The file may have been written by `storedump`, but it has too few keys to be sure. It is read as a dump,
    /// with a warning if its content suggests another format.
    ShortDump,
    /// The file has the format of a dump, but its keys are not in ring order, as in the output of a script. It
    /// is read as a dump unless it has the header `key`, `value`, a title above an empty row, or only quoted keys.
    Script,
    /// The file has the format of a dump, except for its line endings, byte-order mark or encoding. It is read
    /// like any other file, but a first row that may be a header is only worth a warning, as it is in a `Script`.
    Edited,
    /// Any other file. It is rejected if its format is ambiguous.
    Other,
}

impl Origin {
    /// Returns true if the file was not written in the exact format of a dump, so its format must be detected.
    pub fn is_foreign(self) -> bool {
        matches!(self, Origin::Edited | Origin::Other)
    }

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
            _ if !sample.is_unix => Origin::Edited,
            true => Origin::ShortDump,
            false => Origin::Script,
        }
    }
}
