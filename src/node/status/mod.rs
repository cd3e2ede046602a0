//! Collects the status of a cluster, for a node's web page and for the status commands.

pub mod network;
pub mod table;

use crate::diststore::StoreSyncClient;
use crate::error::Error;
use crate::location::Location;
use crate::rpc::dialer::{Dialer, Input, Output, Timeouts};

/// The maximum number of status calls in flight at the same time.
pub const PARALLEL: usize = 32;

/// A node that does not reply within these timeouts is shown as "no answer".
const TIMEOUTS: Timeouts = Timeouts::of_millis(1_000, 3_000);

/// Calls a node with the store's client. This also works for a node with a different service, as long as `body`
/// only uses methods that all nodes have.
pub fn call<T>(
    dialer: &Dialer,
    node: &Location,
    body: impl FnOnce(&mut StoreSyncClient<Input, Output>) -> thrift::Result<T>,
) -> Result<T, Error> {
    dialer.call_with_timeouts(TIMEOUTS, StoreSyncClient::new, node, body)
}
