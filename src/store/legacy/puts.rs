//! `WaitingPuts`: a queue of values from legacy nodes that still have to be written.
//!
//! A legacy node deletes a key as soon as it has handed it over. A put that cannot be executed on arrival may
//! therefore hold the only copy of the value. The put waits here until this node is serving, and is then
//! executed unless the key has been written since. Values that a read finds on a legacy node are queued in the
//! same way, so that our nodes replicate them.

use std::collections::BTreeMap;
use std::ops::Bound;

/// The maximum total size of the queued keys and values: 64 MiB.
const MAX_BYTES: usize = 64 * 1024 * 1024;

/// The estimated memory for one put in addition to its key and value, in bytes.
const OVERHEAD: usize = 100;

/// The latest waiting put of each key.
#[derive(Debug, Default)]
pub struct WaitingPuts {
    puts: BTreeMap<Vec<u8>, WaitingPut>,
    bytes: usize,
}

/// A queued put.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitingPut {
    /// The value.
    pub value: Vec<u8>,
    /// When the put arrived, in milliseconds since 1970.
    pub at: i64,
    /// Set if a read found the value on the key's legacy owner. It is the version that our nodes had at that
    /// time, or 0 if they had no entry.
    pub seen: Option<i64>,
}

impl WaitingPuts {
    /// Queues a put, replacing any earlier put for the same key. Returns false if the queue is full.
    pub fn add(&mut self, key: Vec<u8>, put: WaitingPut) -> bool {
        let freed = self.puts.get(&key).map_or(0, |earlier| size(&key, earlier));
        let size = size(&key, &put);
        let has_room = self.bytes - freed + size <= MAX_BYTES;
        if has_room {
            self.remove(&key);
            self.bytes += size;
            self.puts.insert(key, put);
        }
        has_room
    }

    /// Queues a put unless the key already has one or the queue is full.
    pub fn add_if_none(&mut self, key: &[u8], put: WaitingPut) {
        if !self.contains(key) {
            self.add(key.to_vec(), put);
        }
    }

    /// Returns the first put whose key sorts after `key`, or the very first put if `key` is `None`.
    pub fn after(&self, key: Option<&[u8]>) -> Option<(Vec<u8>, WaitingPut)> {
        let start = key.map_or(Bound::Unbounded, Bound::Excluded);
        let mut later = self.puts.range::<[u8], _>((start, Bound::Unbounded));
        let (key, put) = later.next()?;
        Some((key.clone(), put.clone()))
    }

    /// Removes a put that was executed, unless a later one has replaced it.
    pub fn finish(&mut self, key: &[u8], put: &WaitingPut) {
        if self.puts.get(key) == Some(put) {
            self.remove(key);
        }
    }

    /// Returns true if a put is queued for `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.puts.contains_key(key)
    }

    /// Returns the number of queued puts.
    pub fn len(&self) -> usize {
        self.puts.len()
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some(put) = self.puts.remove(key) {
            self.bytes -= size(key, &put);
        }
    }
}

fn size(key: &[u8], put: &WaitingPut) -> usize {
    key.len() + put.value.len() + OVERHEAD
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(value: &[u8], at: i64) -> WaitingPut {
        WaitingPut {
            value: value.to_vec(),
            at,
            seen: None,
        }
    }

    #[test]
    fn the_latest_put_of_a_key_waits_and_memory_is_bounded() {
        let mut puts = WaitingPuts::default();
        assert!(puts.add(b"a".to_vec(), put(b"1", 1)));
        assert!(puts.add(b"a".to_vec(), put(b"2", 2)));
        puts.finish(b"a", &put(b"1", 1));
        assert_eq!(puts.after(None), Some((b"a".to_vec(), put(b"2", 2))));
        assert_eq!(puts.after(Some(b"a")), None);
        assert!(!puts.add(b"a".to_vec(), put(&vec![0; MAX_BYTES], 3)));
        assert_eq!(puts.len(), 1);
        puts.finish(b"a", &put(b"2", 2));
        assert_eq!((puts.after(None), puts.bytes), (None, 0));
    }
}
