//! `StoreLimits`: the limits on key size, value size and memory use.

use super::request::WriteRequest;
use super::transactions::is_record;
use crate::base::refusal::{RefusalKind, StoreError};

/// The limits of one store node. A write that exceeds them is refused, unless the node can evict from a cache.
#[derive(Debug, Clone)]
pub struct StoreLimits {
    /// The maximum key length, in bytes.
    pub key: usize,
    /// The maximum value length, in bytes. It can be at most 16 MiB.
    pub value: usize,
    /// The limit on the estimated memory for keys and values, in bytes. Writes that would exceed it are
    /// refused. Keys that a node takes over from departed nodes are accepted even above the limit. The
    /// tombstones of deleted keys may take another quarter of the limit, or 64 MiB if that is more.
    pub memory: usize,
}

/// The maximum key length, in bytes. On disk, a key is prefixed with its four-byte ring position, and the two
/// together must be shorter than 64 KiB. All nodes use the same limit, because every replica must be able to
/// store a key that one node has accepted.
pub const MAX_KEY: usize = u16::MAX as usize - size_of::<u32>();

/// The maximum value length that fits into a message, in bytes.
pub const MAX_VALUE: usize = 16 * 1024 * 1024;

/// The default limit on the size of a collection, in bytes.
pub(crate) const DEFAULT_COLLECTION: usize = 256 * 1024 * 1024;

/// The highest limit on the size of a collection, in bytes. The numbers in a link have 32 bits.
pub(crate) const MAX_COLLECTION: usize = 1024 * 1024 * 1024;

/// Up to this many keys are counted exactly. In a larger table, the count is estimated.
pub(crate) const COUNTED: usize = 50_000;

/// The time between two samples of a node's traffic. It must be the same on all nodes, so that their samples add up.
pub(crate) const SAMPLE_MILLIS: i64 = 5_000;

/// The most samples that a node keeps.
pub(crate) const SAMPLES: i64 = 60;

/// The bytes that a message needs in addition to its value, for the longest key and all other fields.
const MESSAGE_OVERHEAD: usize = 128 * 1024;

/// Returns the length of the longest stored value that fits into a message of `max_message` bytes.
pub(crate) fn max_stored(max_message: usize) -> usize {
    max_message.saturating_sub(MESSAGE_OVERHEAD).min(MAX_VALUE)
}

impl Default for StoreLimits {
    fn default() -> StoreLimits {
        StoreLimits {
            key: MAX_KEY,
            value: MAX_VALUE,
            memory: usize::MAX,
        }
    }
}

impl StoreLimits {
    /// Returns these limits, with the value limit lowered so that a write fits into `max_message` bytes.
    pub fn within(self, max_message: usize) -> StoreLimits {
        StoreLimits {
            value: self.value.min(max_stored(max_message)),
            ..self
        }
    }

    /// Checks a write whose key and value have the given lengths. `growth` is the number of bytes that the
    /// write adds to the `used` memory. A write that adds nothing, such as the deletion of a value, is
    /// accepted even when memory is full.
    ///
    /// # Errors
    /// Returns the reason for refusing the write if it exceeds a limit.
    pub fn check(
        &self,
        key: usize,
        value: usize,
        growth: usize,
        used: usize,
    ) -> Result<(), String> {
        self.check_sizes(key, value)?;
        Ok(self.check_memory(growth, used)?)
    }

    /// Checks the lengths in a write. The operator's limits are for what clients write, so they spare commit records.
    pub(crate) fn check_write(&self, write: &WriteRequest) -> Result<(), StoreError> {
        if is_record(&write.key) {
            return Ok(());
        }
        // The size of a large value is checked by its replicas, which know whether it grows.
        let length = write
            .value
            .as_ref()
            .filter(|value| value.attachment().is_none());
        self.check_sizes(write.key.len(), length.map_or(0, |value| value.len()))
    }

    /// Checks the lengths of a key and a value.
    pub(crate) fn check_sizes(&self, key: usize, value: usize) -> Result<(), StoreError> {
        for (what, length, max) in [("key", key, self.key), ("value", value, self.value)] {
            if length > max {
                let reason = format!("the {what} has {length} bytes; at most {max} are accepted");
                return Err(RefusalKind::OverLimit.because(reason));
            }
        }
        Ok(())
    }

    /// Checks that `growth` more bytes fit into memory when `used` bytes are taken.
    pub(crate) fn check_memory(&self, growth: usize, used: usize) -> Result<(), StoreError> {
        if growth > 0 && used.saturating_add(growth) > self.memory {
            let needed = if growth > self.memory / 8 {
                format!(", and the write needs {growth} more")
            } else {
                String::new()
            };
            return Err(RefusalKind::OutOfSpace.because(format!(
                "the memory for keys and values is full ({used} bytes are used{needed}); delete keys, add \
                 nodes or raise --max-memory"
            )));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_adds_nothing_is_accepted_when_the_memory_is_full() {
        let limits = StoreLimits {
            memory: 100,
            ..StoreLimits::default()
        };
        assert!(limits.check(1, 1, 1, 99).is_ok());
        assert!(limits.check(1, 1, 1, 100).is_err());
        assert!(limits.check(1, 0, 0, 1000).is_ok());
        assert!(limits.check(limits.key + 1, 0, 0, 0).is_err());
        assert!(limits.check(1, limits.value + 1, 0, 0).is_err());
    }

    #[test]
    fn the_longest_key_and_value_fit_into_the_longest_message() {
        let small = StoreLimits::default().within(1024 * 1024);
        assert!(small.key + small.value < 1024 * 1024);
        assert_eq!(small.value, 896 * 1024);
        assert_eq!(
            StoreLimits::default().within(usize::MAX).value,
            MAX_VALUE,
            "the message limit"
        );
    }
}
