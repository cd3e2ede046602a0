//! Basic types and timeouts of the store.

use std::time::Duration;

use super::versions::Value;
use crate::diststore::StoreSyncClient;
use crate::rpc::dialer::{Input, Output, Timeouts};
use crate::rpc::fanout::{EmptyInput, SinkOutput, SplitClient};
use crate::sys::{Instant, unix_time};

/// A client of another store.
pub type Client = StoreSyncClient<Input, Output>;

/// A client of another store that sends calls and receives their replies separately.
pub type SplitStoreClient =
    SplitClient<StoreSyncClient<EmptyInput, Output>, StoreSyncClient<Input, SinkOutput>>;

/// The split client of a new connection.
pub fn split_client(input: Input, output: Output) -> SplitStoreClient {
    SplitClient::new(StoreSyncClient::new, StoreSyncClient::new, (input, output))
}

/// The reason for a refused call, as text for people. [`StoreError`](crate::refusal::StoreError) also has
/// the kind of the refusal.
pub type Refusal = String;

/// What to write: a key with its value, or without a value to delete it.
pub type Mutation = (Vec<u8>, Option<Value>);

/// In the result of a write: the version that says "not the primary of this key".
pub(crate) const NOT_PRIMARY: i64 = -1;

/// In the result of a write: the version that says "not finished, ask again".
pub(crate) const UNFINISHED: i64 = -2;

/// How long a client's call is retried before it is refused. Longer than the time to declare
/// a node that hangs down.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The deadline of a client's call that starts now.
pub(super) fn call_deadline() -> Instant {
    Instant::now() + CALL_TIMEOUT
}

/// How long a client that knows the ring retries a call. Longer than a node does.
pub(crate) const CLIENT_TIMEOUT: Duration = Duration::from_secs(15);

/// How long after a write began an attempt of it may start, in milliseconds: as long as anybody
/// retries it, and a second more.
pub(super) const ATTEMPT_LIFETIME_MS: u64 = CLIENT_TIMEOUT.as_millis() as u64 + 1_000;

/// For calls that a peer answers from its own table.
pub(super) const PEER_TIMEOUTS: Timeouts = Timeouts::of_millis(500, 1_000);

/// For a page of keys that move: several come over one link at the same time.
pub(super) const PAGE_TIMEOUTS: Timeouts = Timeouts::of_millis(500, 10_000);

/// For calls that ask for a confirmation: several of them while it counts.
pub(super) const QUORUM_TIMEOUTS: Timeouts = Timeouts::of_millis(400, 400);

/// For calls that a primary answers after it has called the other owners.
pub(crate) const PRIMARY_TIMEOUTS: Timeouts = Timeouts::of_millis(500, 3_000);

/// The moment at which a caller's value expires, which has a date by this host's clock.
pub(crate) fn expiry_of(value: Option<&Value>) -> Option<Instant> {
    in_millis(value?.expires_at()?.saturating_sub(unix_millis()))
}

/// The moment so many milliseconds from now; now, if they are negative.
pub(super) fn in_millis(millis: i64) -> Option<Instant> {
    Instant::now().checked_add(Duration::from_millis(millis.max(0) as u64))
}

/// Milliseconds since 1970, by this host's clock. For clients: a node goes by the network's time.
pub(crate) fn unix_millis() -> i64 {
    unix_time().as_millis() as i64
}
