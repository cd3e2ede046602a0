//! `Container`: fits a node into the memory limit of its cgroup, at which the kernel would kill it.
//!
//! The worst cases of all buffers add up to more than a small container has, but they hardly ever occur together. The
//! limits here are therefore meant for usual loads. For all others, the node measures its memory, and lowers the limit
//! for keys and values while it is short. Large requests may borrow the memory that keys and values leave free.

use serde::{Deserialize, Serialize};

use super::work_memory::{WRITE_COPIES, WorkMemory};
use crate::base::refusal::{RefusalKind, StoreError};

const MIB: usize = 1 << 20;

/// What the program and some hundred connections take, and what the buffers of a busy data directory add.
const PROGRAM: usize = 16 * MIB;
const DISK_BUFFERS: usize = 48 * MIB;

/// A smaller container gets smaller caches for the results of writes, and a smaller allowance for tombstones.
const ROOMY: usize = 1024 * MIB;

/// What the results of writes take in a roomy container.
const RESULTS: usize = 48 * MIB;

/// What a restart takes besides the keys. It replays the journal, and recovers the results of all recent writes.
const RESTART: usize = PROGRAM + 16 * MIB + RESULTS;

/// With a data directory, a value may take this fraction of the container. The disk's flushes and merges hold several
/// copies of a value, long after its write has been accepted.
const VALUE_DIVISOR: usize = 24;

/// About this many copies of a value must fit into the free memory while the clients of several nodes keep replacing it
/// on the disk.
const DISK_COPIES: usize = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Container {
    pub bytes: usize,
    has_disk: bool,
    /// The limit for the requests in progress.
    pub work_memory: usize,
    may_lend: bool,
}

/// Returns the counted bytes of the keys and values that fit into this much resident memory.
fn counted_in(resident: usize) -> usize {
    resident / 5 * 4
}

impl Container {
    /// `max_memory` and `work_memory` are the operator's limits, if there are any.
    pub fn new(
        bytes: usize,
        has_disk: bool,
        max_memory: Option<usize>,
        work_memory: Option<usize>,
    ) -> Container {
        let usual = WorkMemory::usual_limit(max_memory.unwrap_or(bytes / 2));
        Container {
            bytes,
            has_disk,
            work_memory: work_memory.unwrap_or(usual.min(bytes / 3)),
            may_lend: work_memory.is_none(),
        }
    }

    /// Returns how often the sizes that suit a roomy container must be halved.
    pub fn halvings(self) -> u32 {
        ROOMY
            .div_ceil(self.bytes.max(32 * MIB))
            .next_power_of_two()
            .ilog2()
    }

    /// Returns the memory that a busy node takes without keys and requests.
    pub fn overhead(self) -> usize {
        PROGRAM + (RESULTS >> self.halvings()) + if self.has_disk { DISK_BUFFERS } else { 0 }
    }

    /// Returns the memory that may stay in use. The rest is for requests and for the kernel.
    fn lasting(self) -> usize {
        self.bytes - (self.work_memory / 4 * 3).min(self.bytes / 2)
    }

    /// Keys and values may always take this much, or memory that the allocator keeps could stop an empty store.
    fn floor(self) -> usize {
        self.bytes / 16
    }

    pub fn default_limit(self) -> usize {
        counted_in(self.lasting().saturating_sub(self.overhead())).max(self.floor())
    }

    /// Checks that a value and its copies fit beside `counted` bytes. The limit for keys and values does not ensure
    /// that, because it admits every value that replaces one of the same length.
    pub fn check_value(
        self,
        length: usize,
        counted: usize,
        stored_length: impl Fn() -> usize,
    ) -> Result<(), StoreError> {
        let (size, max) = (self.bytes >> 20, self.bytes / VALUE_DIVISOR);
        // A value that was stored under a higher limit may change, but must not grow.
        if self.has_disk && length > max && length > stored_length() {
            return Err(RefusalKind::OverLimit.because(format!(
                "the value has {length} bytes; at most {max} are accepted with --data in a container of {size} MiB; \
                 raise the container's limit"
            )));
        }
        // A full node must still let its clients drain a large collection.
        if self.has_disk && length > self.room(counted) / DISK_COPIES && length >= stored_length() {
            return self.check_copies(length, DISK_COPIES, counted);
        }
        self.check_copies(length, WRITE_COPIES, counted)
    }

    /// Checks that this many copies of a value fit beside `counted` bytes.
    pub fn check_copies(
        self,
        length: usize,
        copies: usize,
        counted: usize,
    ) -> Result<(), StoreError> {
        let (size, max) = (self.bytes >> 20, self.room(counted) / copies);
        if length > max {
            return Err(RefusalKind::OutOfSpace.because(format!(
                "the value has {length} bytes, but a container of {size} MiB that is this full has room to write only \
                 {max}; delete keys, or raise the container's limit"
            )));
        }
        Ok(())
    }

    fn room(self, counted: usize) -> usize {
        let free = self.bytes.saturating_sub(self.overhead() + counted / 4 * 5);
        free.max(self.bytes / 4)
    }

    /// Returns the error for a write that does not fit beside `counted` bytes.
    pub fn refusal(self, counted: usize) -> StoreError {
        RefusalKind::OutOfSpace.because(format!(
            "the memory for keys and values is full ({counted} bytes are used in a container of {} MiB); delete keys, \
             add nodes, or raise the container's limit and any --max-memory",
            self.bytes >> 20
        ))
    }

    /// Returns the most counted bytes that a node can hold, and load again after a restart.
    pub fn capacity(self) -> usize {
        let to_restart = if self.has_disk { RESTART } else { 0 };
        counted_in(self.bytes.saturating_sub(self.overhead().max(to_restart)))
    }

    /// Returns the counted bytes that are safe, given the present ones and the resident memory without requests.
    pub fn safe_limit(self, counted: usize, resident: usize) -> usize {
        let limit = (counted + counted_in(self.lasting())).saturating_sub(counted_in(resident));
        limit.min(self.capacity()).max(self.floor())
    }

    /// Returns how far requests may exceed their limit, given the resident memory without them. Returns None if the
    /// operator has set the limit.
    pub fn loan(self, resident: usize) -> Option<usize> {
        let free = self.lasting().saturating_sub(resident.max(self.overhead()));
        self.may_lend.then_some(free)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_memory_admits_no_more_keys_than_a_restart_could_load() {
        let container = Container::new(200 * MIB, true, Some(2000 * MIB), None);
        assert_eq!(container.safe_limit(90 * MIB, 100 * MIB), 96 * MIB);
    }

    #[test]
    fn a_full_node_with_a_disk_lets_a_large_value_shrink_but_does_not_replace_it() {
        let container = Container::new(200 * MIB, true, None, None);
        let accepts = |length, counted| container.check_value(length, counted, || 8 * MIB).is_ok();
        let full = container.default_limit();
        assert!(accepts(8 * MIB, 8 * MIB) && !accepts(8 * MIB, full));
        assert!(accepts(8 * MIB - 1, full));
    }

    #[test]
    fn the_guide_has_the_default_limits() {
        for mebibytes in [128, 256, 512, 1024, 4096] {
            let [plain, durable] =
                [false, true].map(|has_disk| Container::new(mebibytes * MIB, has_disk, None, None));
            let [plain, durable, work] = [
                plain.default_limit(),
                durable.default_limit(),
                plain.work_memory,
            ]
            .map(|bytes| bytes / MIB);
            let row = format!("| {mebibytes} | {plain} | {durable} | {work} |");
            assert!(include_str!("../guide/memory.md").contains(&row), "{row}");
        }
    }
}
