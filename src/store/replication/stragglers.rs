//! `Stragglers`: the replicas that have left their last `replicate` call unanswered.
//!
//! A primary sends the replies of a batch together. If the batch waited for a replica that hangs, it would delay
//! requests that do not even need the replica. A batch with such *bystanders* therefore gives up on a call that takes
//! much longer than usual, and later batches do not call that replica at all. To the protocol, both look like lost
//! messages: the writes stall, and the background thread sends them until the replica answers or is gone.
//!
//! A busy replica, or one behind a slow link, may need longer for a full message than a call may take. Resending the
//! same message would never succeed, so each unanswered call halves the messages for that replica. A slow disk delays
//! even the smallest message, so the [timeout](Stragglers::timeout) adapts too, like TCP's retransmission timeout.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use arc_swap::ArcSwap;

use crate::protocol::placement::ProcessId;
use crate::protocol::types::PEER_TIMEOUTS;
use crate::store::rebalance::Routing;

/// The shortest time for which bystanders wait.
const MIN_GRACE: Duration = Duration::from_millis(100);

/// A call is late after this multiple of the usual time. On a busy or distant cluster, all calls are slow.
const LATE_FACTOR: u32 = 4;

/// The longest timeout of a call. A client's write fails soon afterwards in any case.
const MAX_TIMEOUT: Duration = Duration::from_secs(8);

/// With each answer, the usual time falls by at most one part in this many.
const DECAY: u64 = 8;

/// How often the messages for a straggler are halved at most.
const MAX_HALVINGS: u32 = 4;

/// Says who is waiting for a round of replication.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Audience {
    /// The round calls every replica, and waits until the calls time out.
    Nobody,
    /// The round leaves stragglers out.
    Writers,
    /// The round leaves stragglers out, and ends after the [grace](Stragglers::grace).
    Bystanders,
}

/// Rounds read this without taking a lock.
#[derive(Default)]
pub(super) struct Stragglers {
    /// The stragglers, each with its [halvings](Stragglers::halvings).
    listed: ArcSwap<BTreeMap<ProcessId, u32>>,
    /// How long the slowest of the recent answers took.
    usual_micros: AtomicU64,
}

impl Stragglers {
    pub fn contains(&self, replica: &ProcessId) -> bool {
        self.listed.load().contains_key(replica)
    }

    /// Returns how often the size of the messages for `replica` must be halved.
    pub fn halvings(&self, replica: &ProcessId) -> u32 {
        self.listed.load().get(replica).copied().unwrap_or(0)
    }

    /// Returns how long bystanders wait for a call. There is no such limit while the background thread is waiting for
    /// a straggler, because the writes for a replica that has only paused would have to queue behind that wait.
    pub fn grace(&self, routing: &Routing) -> Option<Duration> {
        let is_background_free = self
            .listed
            .load()
            .keys()
            .all(|replica| routing.is_gone(replica));
        is_background_free.then(|| MIN_GRACE.max(self.late_after()))
    }

    /// Returns how long a call to `replica` may take. The time doubles with each unanswered call after the first, which
    /// may have had only the grace.
    pub fn timeout(&self, replica: &ProcessId) -> Duration {
        let doublings = self.halvings(replica).saturating_sub(1);
        let backoff = PEER_TIMEOUTS.reply * (1 << doublings);
        backoff.max(self.late_after()).min(MAX_TIMEOUT)
    }

    fn late_after(&self) -> Duration {
        Duration::from_micros(self.usual_micros.load(Relaxed)) * LATE_FACTOR
    }

    /// Records how long this node's own disk takes. The replicas' disks may be as slow, and a node that has coordinated
    /// no write lately would find that out only by a series of timeouts.
    pub fn on_own_sync(&self, time: Duration) {
        if time * 2 > PEER_TIMEOUTS.reply {
            self.usual_micros
                .fetch_max(time.as_micros() as u64, Relaxed);
        }
    }

    /// Records that `replica` has answered a call after `time`.
    pub fn on_answer(&self, replica: &ProcessId, time: Duration) {
        let usual = self.usual_micros.load(Relaxed);
        let usual = (usual - usual / DECAY).max(time.as_micros() as u64);
        self.usual_micros.store(usual, Relaxed);
        if self.contains(replica) {
            self.listed.rcu(|listed| {
                let mut listed = BTreeMap::clone(listed);
                listed.remove(replica);
                listed
            });
        }
    }

    /// Records that a call to `replica` has ended without an answer, and forgets the stragglers that are gone.
    pub fn on_silence(&self, replica: &ProcessId, routing: &Routing) {
        self.listed.rcu(|listed| {
            let mut listed = BTreeMap::clone(listed);
            listed.retain(|other, _| !routing.is_gone(other));
            let halvings = listed.entry(replica.clone()).or_default();
            *halvings = MAX_HALVINGS.min(*halvings + 1);
            listed
        });
    }
}
