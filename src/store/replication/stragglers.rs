//! `Stragglers`: the replicas that have left their last `replicate` call unanswered.
//!
//! A primary sends the replies of a batch together. If the batch waited for a replica that hangs, it would delay
//! keys that the replica does not even hold. A batch therefore stops waiting for a replica that is much slower than
//! the others, and later batches do not call it at all. To the protocol, both look like lost messages: the writes
//! stall, and the background thread sends them until the replica answers or is gone.

use std::collections::BTreeSet;
use std::time::Duration;

use arc_swap::ArcSwap;

use crate::protocol::placement::ProcessId;
use crate::store::rebalance::Routing;
use crate::sys::Instant;

/// How long a key that all its replicas have answered waits for the rest of its batch, at the least.
const MIN_GRACE: Duration = Duration::from_millis(100);

/// The grace as a multiple of the time that those answers took. On a busy cluster, all replicas are slow.
const GRACE_FACTOR: u32 = 4;

/// Says how long a round of replication waits for a replica.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Patience {
    /// Clients are waiting for the round, so it leaves stragglers out.
    Short,
    /// The round calls every replica, and waits until the calls time out.
    Full,
}

/// Returns when to stop waiting for calls that were sent at `sent`, if the first key has all its answers now.
pub(super) fn end_of_grace(sent: Instant) -> Instant {
    let now = Instant::now();
    now + MIN_GRACE.max((now - sent) * GRACE_FACTOR)
}

/// Rounds read the set without taking a lock.
#[derive(Default)]
pub(super) struct Stragglers(ArcSwap<BTreeSet<ProcessId>>);

impl Stragglers {
    pub fn contains(&self, replica: &ProcessId) -> bool {
        self.0.load().contains(replica)
    }

    /// Records whether `replica` has answered a call.
    pub fn record(&self, replica: &ProcessId, has_answered: bool, routing: &Routing) {
        if self.contains(replica) != has_answered {
            return;
        }
        self.0.rcu(|listed| {
            let mut listed = BTreeSet::clone(listed);
            listed.retain(|other| other != replica && !routing.is_gone(other));
            if !has_answered {
                listed.insert(replica.clone());
            }
            listed
        });
    }
}
