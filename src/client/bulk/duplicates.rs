//! `Duplicates`: counts the lines of a file whose keys an earlier line has too.

use std::collections::HashSet;

use xxhash_rust::xxh3::xxh3_64;

use crate::base::plural::counted;
use crate::protocol::placement::Key;

/// The most keys that are remembered. They fill a table of 288 MiB.
const MAX_KEYS: usize = 28_000_000;

#[derive(Default)]
pub(super) struct Duplicates {
    /// The hashes of the keys so far.
    seen: HashSet<u64, foldhash::fast::FixedState>,
    count: u64,
    /// The first line that repeats a key, and that key as a message shows it.
    first: Option<(u64, String)>,
}

impl Duplicates {
    pub fn add(&mut self, line: u64, key: &[u8]) {
        let hash = xxh3_64(key);
        let is_repeated = if self.seen.len() < MAX_KEYS {
            !self.seen.insert(hash)
        } else {
            self.seen.contains(&hash)
        };
        if is_repeated {
            self.count += 1;
            self.first
                .get_or_insert_with(|| (line, Key::new(key).to_string()));
        }
    }

    pub fn warning(&self) -> Option<String> {
        let (line, key) = self.first.as_ref()?;
        Some(format!(
            "found {}, starting with the key {key} in line {line}; the last line with a key wins",
            counted(self.count, "duplicate")
        ))
    }
}
