//! Recognizes a TSV dump by its marks or, if it has none, by the ring order of its keys or a Redis collection.

use crate::client::bulk::lines::Sample;
use crate::client::bulk::marks::Mark;
use crate::client::bulk::tsv;
use crate::hashing::hash_ring::point;
use crate::protocol::collections::Collection;

/// So many keys in ring order identify a dump. They are in that order by chance in one of 40,320 files.
const CERTAIN: usize = 8;

/// What wrote a file. A dump can have any pairs, including some that look like a header or like quoted text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::client::bulk) enum Origin {
    Dump,
    /// The file may be a dump without marks, but has too few keys to be sure.
    ShortDump,
    Other,
}

impl Origin {
    pub fn of(sample: &Sample) -> Origin {
        let lines = sample.texts();
        let has_marker = matches!(lines[..], [first, second, ..]
            if Mark::of(first).is_some() && second.contains(&b'\t'));
        let has_count = |line: &&[u8]| tsv::Parts::of(line).count.is_some();
        if has_marker || lines.iter().any(has_count) {
            return Origin::Dump;
        }
        let Ok(pairs): Result<Vec<_>, _> = lines.iter().map(|line| tsv::decode(line)).collect()
        else {
            return Origin::Other;
        };
        let places = pairs.iter().map(|(key, ..)| (point(key), key));
        if !places.is_sorted_by(|one, next| one < next) || !sample.is_unix && pairs.len() < CERTAIN
        {
            return Origin::Other;
        }
        let is_collection = |(_, value, _): &tsv::Pair<'_>| Collection::within(value).is_some();
        if pairs.len() >= CERTAIN || pairs.iter().any(is_collection) {
            Origin::Dump
        } else {
            Origin::ShortDump
        }
    }
}
