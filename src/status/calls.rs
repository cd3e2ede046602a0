//! The calls with which a status is collected from the members.

use log::warn;

use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::parallel::parallel_map;
use crate::base::plural::counted;
use crate::diststore::StoreSyncClient;
use crate::locator::{TBaseSyncClient, TLocatorSyncClient};
use crate::protocol::SERVICE;
use crate::rpc::dialer::{Dialer, Input, Output, Timeouts};
use crate::rpc::discover::reaches;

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

/// Returns the `members` that are running, but with another protocol than `peer`. The nodes take them for absent.
pub(super) fn other_versions(
    dialer: &Dialer,
    peer: &Location,
    members: &[Location],
) -> Vec<Location> {
    let protocol_of = |node: &Location| {
        let gossip = glance(dialer, node, |it| it.members()).ok()?;
        gossip
            .network?
            .starts_with(SERVICE)
            .then_some(gossip.protocol)
    };
    let Some(own) = protocol_of(peer) else {
        return Vec::new();
    };
    let if_other = |member: &Location| (protocol_of(member)? != own).then(|| member.clone());
    Vec::from_iter(
        parallel_map(members, PARALLEL, if_other)
            .into_iter()
            .flatten(),
    )
}

/// Calls a member that is probably dead, and would hold up the command for the usual timeouts.
pub(super) fn glance<T>(
    dialer: &Dialer,
    member: &Location,
    body: impl FnOnce(&mut StoreSyncClient<Input, Output>) -> thrift::Result<T>,
) -> Result<T, Error> {
    dialer.call_with_timeouts(
        Timeouts::of_millis(500, 500),
        StoreSyncClient::new,
        member,
        body,
    )
}

/// Logs a warning if `peer` reaches any of the `silent` members, which have not answered this host. Their state
/// then says nothing about the cluster. Returns true if it has warned.
pub(crate) fn warn_if_hidden(dialer: &Dialer, peer: &Location, silent: &[Location]) -> bool {
    let is_hidden = |member: &Location| {
        // The member may have been down, and have returned just now.
        reaches(dialer, peer, member) && call(dialer, member, |node| node.ping()).is_err()
    };
    let hidden = parallel_map(silent, PARALLEL, is_hidden);
    let count = hidden.into_iter().filter(|is_hidden| *is_hidden).count();
    if count > 0 {
        warn!(
            "{peer} reaches {} that this host cannot reach, so \"no answer\" does not mean that a node is down. \
             This happens behind a forwarded port, a load balancer or a firewall, or if they do not trust this \
             host. To see the state of all nodes, run this command on one of their hosts, or open a node's --http page",
            counted(count, "node")
        );
    }
    count > 0
}
