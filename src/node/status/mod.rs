//! The status of a node's network, for its page and for programs.

pub mod network;
pub mod table;

use crate::diststore::StoreSyncClient;
use crate::error::Error;
use crate::location::Location;
use crate::rpc::dialer::{Dialer, Input, Output, Timeouts};

/// Calls in flight at the same time.
pub const PARALLEL: usize = 32;

/// A node that does not reply in this time is shown as one that does not answer.
const TIMEOUTS: Timeouts = Timeouts::of_millis(1_000, 3_000);

/// Calls a node. It may have another service, if the method is one that all nodes have.
pub fn call<T>(
    dialer: &Dialer,
    node: &Location,
    body: impl FnOnce(&mut StoreSyncClient<Input, Output>) -> thrift::Result<T>,
) -> Result<T, Error> {
    dialer.call_with_timeouts(TIMEOUTS, StoreSyncClient::new, node, body)
}
