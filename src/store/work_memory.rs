//! `WorkMemory`: the memory that a node allows for the requests of its clients, on both ports.
//!
//! It has three shares, because three kinds of work must not wait for each other. Replication, rebalances and gossip
//! are not charged.

use std::sync::Arc;

use crate::base::budget::Budget;
use crate::base::error::Error;
use crate::protocol::limits::MAX_VALUE;

/// The copies of a value that exist at once while it is written: the value itself, the stored value with its expiry,
/// the value that it replaces, and the encoded message.
pub(crate) const WRITE_COPIES: usize = 4;

/// Even with short values, scripts and full batches of writes need about this many bytes.
const MIN_LIMIT: usize = 64 * 1024 * 1024;

/// The memory that a node allows for the requests that it is working on.
pub struct WorkMemory {
    limit: Option<usize>,
    /// For the requests that this node routes, and their replies.
    pub(crate) requests: Arc<Budget>,
    /// For the writes and watches that reach this node as their primary. If they shared a budget with the requests, two
    /// nodes that forward them to each other could each hold the memory that the other is waiting for.
    pub(crate) primary: Arc<Budget>,
    /// For subscriptions and their messages, which can be kept for any time and cannot wait.
    pub(crate) subscribers: Arc<Budget>,
}

/// Returns the shares for requests, for the primary and for subscribers.
fn divide(bytes: usize) -> [usize; 3] {
    [6, 3, 1].map(|tenths| bytes / 10 * tenths)
}

impl WorkMemory {
    /// Applies `--max-work-memory`. Fails if the longest value could not be written within that limit.
    pub(crate) fn limited(bytes: usize, max_value: usize) -> Result<WorkMemory, Error> {
        let least = WorkMemory::least_limit(max_value);
        if bytes < least {
            return Err(Error::Usage(format!(
                "--max-work-memory must be at least {least} while --max-value is {max_value}"
            )));
        }
        Ok(WorkMemory::new(Some(bytes)))
    }

    pub(crate) fn new(limit: Option<usize>) -> WorkMemory {
        let [requests, primary, subscribers] =
            limit.map_or([usize::MAX; 3], divide).map(Budget::new);
        WorkMemory {
            limit,
            requests,
            primary,
            subscribers,
        }
    }

    /// Returns the default for a node whose keys and values may take `max_memory`, which is `usize::MAX` for no limit.
    pub(crate) fn beside(max_memory: usize) -> WorkMemory {
        let limit = WorkMemory::usual_limit(max_memory);
        WorkMemory::new((max_memory != usize::MAX).then_some(limit))
    }

    pub(crate) fn usual_limit(max_memory: usize) -> usize {
        WorkMemory::least_limit(MAX_VALUE) + max_memory / 8
    }

    /// Returns the lowest limit at which each share has room for a value of this length and its copies.
    pub(crate) fn least_limit(max_value: usize) -> usize {
        MIN_LIMIT.max(20 * max_value)
    }

    /// Lets the largest requests exceed the limit by this many bytes, until the next call.
    pub(crate) fn lend(&self, bytes: usize) {
        let [requests, primary, subscribers] = divide(bytes);
        self.requests.lend(requests);
        // A primary must be able to receive the largest value, if only to refuse it. A call that fails as a whole says
        // nothing about earlier attempts, so its sender would repeat it until the deadline.
        self.primary.lend(primary.max(WRITE_COPIES * MAX_VALUE));
        self.subscribers.lend(subscribers);
    }

    /// Returns the bytes that are reserved at the moment.
    pub fn used(&self) -> usize {
        self.requests.used() + self.primary.used() + self.subscribers.used()
    }

    /// Returns the limit in bytes, if there is one.
    pub fn limit(&self) -> Option<usize> {
        self.limit
    }
}
