//! Basic types and timeouts of the store.

use std::time::Duration;

use super::versions::Value;
use crate::diststore::StoreSyncClient;
use crate::rpc::dialer::{Input, Output, Timeouts};
use crate::rpc::fanout::{EmptyInput, SinkOutput, SplitClient};
use crate::sys::{Instant, unix_time};

/// A Thrift client for another store node.
pub type Client = StoreSyncClient<Input, Output>;

/// A Thrift client for another store node that sends calls and receives replies in separate steps.
pub type SplitStoreClient =
    SplitClient<StoreSyncClient<EmptyInput, Output>, StoreSyncClient<Input, SinkOutput>>;

/// Creates a [`SplitStoreClient`] for a new connection.
pub fn split_client(input: Input, output: Output) -> SplitStoreClient {
    SplitClient::new(StoreSyncClient::new, StoreSyncClient::new, (input, output))
}

/// The reason for a refused call, as text for people. [`StoreError`](crate::base::refusal::StoreError) also has
/// the kind of the refusal.
pub type Refusal = String;

/// One write: a key and its new value, or `None` to delete the key.
pub type Mutation = (Vec<u8>, Option<Value>);

/// A special version in a write result. It means that the node is not the key's primary.
pub(crate) const NOT_PRIMARY: i64 = -1;

/// A special version in a write result. It means that the write is still pending and the caller must retry.
pub(crate) const PENDING: i64 = -2;

/// How long a node retries a client's call before refusing it. This is longer than the time needed to declare
/// a hung node down, so that a call can outlast a failover.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// No tombstone is dropped within this time after it was written. The sweeper waits at least twice as long.
pub(crate) const TOMBSTONE_LIFE: Duration = Duration::from_secs(1);

/// Returns the deadline for a client's call that starts now.
pub(crate) fn call_deadline() -> Instant {
    Instant::now() + CALL_TIMEOUT
}

/// How long a ring-aware client retries a call. This is longer than a node's own retries.
pub(crate) const CLIENT_TIMEOUT: Duration = Duration::from_secs(15);

/// How long after the start of a write a new attempt may begin, in milliseconds. This is the longest time for
/// which any caller retries, plus one second.
pub(crate) const ATTEMPT_LIFETIME_MS: u64 = CLIENT_TIMEOUT.as_millis() as u64 + 1_000;

/// The timeouts for calls that a peer answers from its own table.
pub(crate) const PEER_TIMEOUTS: Timeouts = Timeouts::of_millis(500, 1_000);

/// The timeouts for pulling a page during a rebalance. A page times out only if it stalls for this long.
pub(crate) const PAGE_TIMEOUTS: Timeouts = Timeouts::of_millis(500, 10_000);

/// The timeouts for calls that a primary answers only after calling the other replicas. The caller must
/// therefore wait longer for a reply than the primary does with [`PEER_TIMEOUTS`].
pub(crate) const PRIMARY_TIMEOUTS: Timeouts = Timeouts::of_millis(500, 3_000);

/// The longest time for which a node keeps a long poll waiting. A watcher notices a node that hangs only when
/// the reply is overdue, so a longer time would delay changes after a failover.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(5);

/// The timeouts for long polls. The reply timeout is longer than [`MAX_WAIT`].
pub(crate) const WAIT_TIMEOUTS: Timeouts = Timeouts::of_millis(500, 7_000);

/// Converts the time that a long poll may wait to its Thrift form. It rounds up, so that the poll does not end
/// just before that time.
pub(crate) fn wait_millis(time: Duration) -> i32 {
    time.min(MAX_WAIT).as_micros().div_ceil(1_000) as i32
}

/// Returns the instant `millis` milliseconds from now. A negative number counts as zero.
pub(crate) fn in_millis(millis: i64) -> Option<Instant> {
    Instant::now().checked_add(Duration::from_millis(millis.max(0) as u64))
}

/// Converts a time to live from its Thrift form, in which 0 means that the value never expires.
pub(crate) fn ttl_of(millis: i64) -> Option<Duration> {
    (millis != 0).then(|| Duration::from_millis(millis.max(0) as u64))
}

/// Returns this host's wall clock in milliseconds since 1970. It is meant for clients: nodes use cluster time.
pub(crate) fn unix_millis() -> i64 {
    unix_time().as_millis() as i64
}
