//! `Recent`: a map that forgets its least recently used entries.

use std::collections::BTreeMap;

pub(super) struct Recent<K, V> {
    entries: BTreeMap<K, Entry<V>>,
    bytes: usize,
    /// Counts the uses of all entries.
    clock: u64,
    max_entries: usize,
    max_bytes: usize,
}

struct Entry<V> {
    value: V,
    bytes: usize,
    used: u64,
}

impl<K: Ord + Copy, V: Clone> Recent<K, V> {
    pub fn new(max_entries: usize, max_bytes: usize) -> Recent<K, V> {
        Recent {
            entries: BTreeMap::new(),
            bytes: 0,
            clock: 0,
            max_entries,
            max_bytes,
        }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.entries.values().map(|entry| &entry.value)
    }

    pub fn get(&mut self, key: &K) -> Option<V> {
        let entry = self.entries.get_mut(key)?;
        self.clock += 1;
        entry.used = self.clock;
        Some(entry.value.clone())
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let entry = self.entries.remove(key)?;
        self.bytes -= entry.bytes;
        Some(entry.value)
    }

    /// Adds a value that takes this many bytes.
    pub fn insert(&mut self, key: K, value: V, bytes: usize) {
        self.remove(&key);
        self.clock += 1;
        self.bytes += bytes;
        self.entries.insert(
            key,
            Entry {
                value,
                bytes,
                used: self.clock,
            },
        );
        while (self.len() > self.max_entries || self.bytes > self.max_bytes)
            && let Some((&oldest, _)) = self.entries.iter().min_by_key(|(_, entry)| entry.used)
        {
            self.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_entry_that_was_used_longest_ago_goes_at_either_limit() {
        for (max_entries, max_bytes) in [(2, 100), (100, 25)] {
            let mut recent = Recent::new(max_entries, max_bytes);
            recent.insert('a', 1, 10);
            recent.insert('b', 2, 10);
            recent.get(&'a');
            recent.insert('c', 3, 10);
            assert_eq!(
                ['a', 'b', 'c'].map(|key| recent.get(&key)),
                [Some(1), None, Some(3)]
            );
        }
    }
}
