//! `StoreLimits`: what a store accepts.

use crate::refusal::{RefusalKind, StoreError};

/// The limits of one store. A write beyond them is refused, and nothing is lost.
#[derive(Debug, Clone)]
pub struct StoreLimits {
    /// The longest key, in bytes.
    pub key: usize,
    /// The longest value, in bytes, up to 16 MiB.
    pub value: usize,
    /// Estimated memory for keys and values, in bytes. Beyond it writes are refused; copies
    /// that a node receives because others are gone are kept nevertheless.
    pub memory: usize,
}

/// The longest key, in bytes: with its point it is less than 64 KiB, the most that fits a row on disk.
/// The same for all nodes: what one accepts, every owner must keep.
pub const MAX_KEY: usize = u16::MAX as usize - size_of::<u32>();

/// The longest value that fits a message, in bytes.
pub const MAX_VALUE: usize = 16 * 1024 * 1024;

/// Bytes of a message beyond its value: the longest key and everything else.
const MESSAGE_OVERHEAD: usize = 128 * 1024;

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
    /// The limits for nodes that accept messages of at most `max_message` bytes.
    pub fn within(self, max_message: usize) -> StoreLimits {
        let fits = max_message.saturating_sub(MESSAGE_OVERHEAD);
        StoreLimits {
            value: self.value.min(fits).min(MAX_VALUE),
            ..self
        }
    }

    /// Checks a key and a value of these lengths. `growth` is what they add to the `used`
    /// memory. What adds nothing, such as the deletion of a value, always fits.
    ///
    /// # Errors
    /// Why they are refused.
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
            return Err(RefusalKind::OutOfSpace.because(format!(
                "the memory for keys and values is full ({used} bytes are used); delete keys, add \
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
