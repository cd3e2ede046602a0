//! The state that the steps of the primary pass on to each other.

use std::ops::Range;
use std::sync::Arc;

use crate::protocol::placement::Key;
use crate::protocol::request::{WriteReply, WriteRequest};
use crate::protocol::versions::Value;
use crate::store::large_values::PATIENCE;
use crate::store::rebalance::{Routing, WriteTicket};
use crate::store::replication::execution::Indexes;
use crate::store::replication::full_replicas::Shortages;
use crate::store::storage::key_locks::KeyGuard;
use crate::store::table::Usage;
use crate::sys::Instant;

/// The requests that are executed together, their replies, and what the primary looks up once for all of them.
pub(super) struct WriteBatch<'a> {
    pub requests: &'a [&'a WriteRequest],
    /// One reply for each request, in the same order.
    pub replies: &'a mut [WriteReply],
    /// The positions of the requests that wait for the next pass, because other writes of their keys came first.
    pub deferred: Vec<usize>,
    /// The cluster time that is used for the batch's versions and conditions, in milliseconds since 1970.
    pub now: i64,
    /// The time on the store's clock, for the result cache.
    pub clock_ms: u64,
    /// The ticket that the keys share.
    pub ticket: WriteTicket,
    /// The snapshot under which the ticket was taken, before the keys were read.
    pub routing: Arc<Routing>,
    /// The sequence numbers that no write has taken yet.
    pub sequences: Range<i64>,
    /// The estimated size of the table in bytes, including the writes of this batch that are accepted so far.
    pub used_bytes: Usage,
    pub shortages: Shortages,
    /// True if the latest entries of all keys are known to have come from this node's table.
    pub has_read_own_table: bool,
    pub may_have_orphans: bool,
    /// Set by the first request that needs the content of a large value.
    pub contents_deadline: Option<Instant>,
}

impl WriteBatch<'_> {
    /// Returns the time until which the whole batch may wait for the contents of large values.
    pub fn contents_deadline(&mut self) -> Instant {
        *self
            .contents_deadline
            .get_or_insert_with(|| Instant::now() + PATIENCE)
    }

    /// Returns true if no other write may come between the entry that has been read and this request. Even a plain put
    /// reports whether the key had a value, which a former primary's last write may have changed unseen.
    pub fn relies_on_latest(&self, request: &WriteRequest) -> bool {
        // Mutation: `self.may_have_orphans || !self.has_read_own_table` → `false` fails `creates_a_key_in_a_failover`.
        request.depends_on_value() || self.may_have_orphans || !self.has_read_own_table
    }
}

impl Drop for WriteBatch<'_> {
    /// Commits the unused sequence numbers, which would keep the replicas from learning of any later commit.
    fn drop(&mut self) {
        self.ticket.sequence().commit_all(&mut self.sequences);
    }
}

/// A locked key, and the requests for that key that are still to be executed.
pub(super) struct LockedKey<'a> {
    pub key: Key<'a>,
    /// The positions of the requests in the batch, in ascending order.
    pub indexes: Indexes,
    pub lock: KeyGuard,
    /// The value of the selected request with its whole content, if it is large.
    pub large_value: Option<Value>,
}
