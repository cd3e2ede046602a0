//! `HiddenKeys`: decides whether a lookup's result can be trusted while members are out of reach.
//!
//! It cannot be trusted for a key in a [`Gap`](crate::store::rebalance::Gap). A read of such a key is refused. So is a
//! write whose effect depends on the key's value, because its result would replace the real value when the members
//! return. Expiries and evictions go on, because they rank just above the entry that they remove.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::base::location::Location;
use crate::base::plural::counted;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::placement::Key;
use crate::protocol::versions::Entry;
use crate::store::cluster::view::View;
use crate::store::rebalance::Routing;
use crate::sys::Instant;

/// How long it can take to prove that a down member's process has exited. The proof needs another member on
/// the same host, which can check the process.
const PROOF_TIME: Duration = Duration::from_millis(500);

const ADVICE: &str = "(run storestatus for details, and storestatus --declare-gone for members that will not return)";

/// Checks the results of lookups. Shared between threads.
pub(crate) struct HiddenKeys {
    view: Arc<View>,
}

impl HiddenKeys {
    pub fn new(view: &Arc<View>) -> HiddenKeys {
        HiddenKeys { view: view.clone() }
    }

    /// Checks that `entry`, which a lookup has returned for `key`, may be taken for the key's state. The caller
    /// must also check that [`Routing::returns`] has not changed since before the lookup.
    pub fn check_entry(&self, key: Key<'_>, entry: Option<&Entry>) -> Result<(), StoreError> {
        check_entry_in(&self.view.routing(), key, entry)
    }

    /// Checks that this node may report every key that it does not find as missing.
    pub fn check_all_keys(&self) -> Result<(), StoreError> {
        let routing = self.view.routing();
        if routing.gap_members().next().is_some() {
            return Err(gap_refusal(&routing));
        }
        Ok(())
    }

    /// Returns true if [`check_entry`](HiddenKeys::check_entry) may soon succeed, so that a call should wait
    /// instead of being refused.
    pub fn may_know_soon(&self, key: Key<'_>, entry: Option<&Entry>) -> bool {
        // A member that has crashed counts as out of reach until its exit is proven. Waiting for that proof
        // avoids refusing reads when there is no network partition.
        let out_of_reach = self.view.node.out_of_reach();
        if out_of_reach.iter().any(|(_, time)| *time < PROOF_TIME) {
            return true;
        }
        // The proof may have arrived, but it passes through the published membership before it reaches the routing.
        let is_published = self.view.node.wait_until_published(Duration::ZERO);
        if !is_published || !self.view.knows_members() {
            return true;
        }
        // A member that is not away any more has returned, and the rebalance will follow.
        let (away, routing) = (self.members_away(), self.view.routing());
        let is_decided = routing.gap_members().any(|member| !away.contains(member));
        is_decided || self.check_entry(key, entry).is_ok()
    }

    /// Works like [`check_entry`](HiddenKeys::check_entry), but waits while that may soon succeed. The wait ends
    /// at `deadline` at the latest.
    pub fn wait_for_entry(
        &self,
        key: Key<'_>,
        entry: Option<&Entry>,
        deadline: Instant,
    ) -> Result<(), StoreError> {
        while self.check_entry(key, entry).is_err() && self.may_know_soon(key, entry) {
            if !self.view.pause_until(deadline) {
                break;
            }
        }
        self.check_entry(key, entry)
    }

    /// Returns the members that may bring keys back, and have not returned yet.
    pub fn members_away(&self) -> BTreeSet<Location> {
        let (ring, routing) = (self.view.node.ring(), self.view.routing());
        // Once the cluster has settled with the node at an awaited address, that node is known to be another member.
        let is_settled = routing.is_settled() && self.view.knows_members();
        let is_away = |member: &&Location| is_settled || !ring.contains(member);
        routing.gap_members().filter(is_away).cloned().collect()
    }
}

/// Works like [`HiddenKeys::check_entry`] with a given snapshot.
pub(crate) fn check_entry_in(
    routing: &Routing,
    key: Key<'_>,
    entry: Option<&Entry>,
) -> Result<(), StoreError> {
    if routing.is_in_gap(key, entry) {
        return Err(gap_refusal(routing));
    }
    Ok(())
}

fn gap_refusal(routing: &Routing) -> StoreError {
    let members: BTreeSet<&Location> = routing.gap_members().collect();
    RefusalKind::Unavailable.because(format!(
        "keys may exist only on {} that this node cannot reach {ADVICE}",
        counted(members.len(), "member")
    ))
}
