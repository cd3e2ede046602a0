//! The state that the steps of the primary pass on to each other.

use crate::protocol::placement::Key;
use crate::protocol::request::{WriteReply, WriteRequest};
use crate::store::rebalance::WriteTicket;
use crate::store::replication::execution::Indexes;
use crate::store::storage::key_locks::KeyGuard;
use crate::store::table::Usage;

/// The requests that are executed together, and their replies.
pub(super) struct WriteBatch<'a> {
    pub requests: &'a [WriteRequest],
    /// One reply for each request, in the same order.
    pub replies: &'a mut [WriteReply],
    /// The positions of the requests that wait for the next pass, because other writes of their keys came first.
    pub deferred: Vec<usize>,
    /// The cluster time that is used for the batch's versions and conditions, in milliseconds since 1970.
    pub now: i64,
    /// The estimated size of the table in bytes, including the writes of this batch that are accepted so far.
    pub used_bytes: Usage,
    /// The routing's count of returns from before the keys were read.
    pub returns: u64,
    /// Whether this node was serving before it asked its peers for the results of earlier attempts.
    pub was_serving: bool,
    /// True if the latest entries of all keys are known to have come from this node's table.
    pub has_read_own_table: bool,
}

/// A locked key, and the requests for that key that are still to be executed.
pub(super) struct LockedKey<'a> {
    pub key: Key<'a>,
    /// The positions of the requests in the batch, in ascending order.
    pub indexes: Indexes,
    pub lock: KeyGuard,
}

/// A locked key for which this node has a write ticket. The ticket must be released with
/// `View::return_ticket`, because a rebalance may be waiting for it.
pub(super) type TicketedKey<'a> = (LockedKey<'a>, WriteTicket);
