//! `Liveness`: decides when a call stops waiting for a node that has not replied.
//!
//! A slow reply does not show that a node is faulty, because the node may be waiting for a replica that hangs.
//! The waiting thread therefore probes the node on a new connection. It gives up only if the node fails the
//! probe and another node passes it, so a client stays with its node when all nodes are slow or far away.
//!
//! Leaving early also speeds up the failover. The next node forwards the call to the primary, and the cluster
//! declares a silent member down sooner while one of its nodes has a call waiting for that member.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use crate::base::location::Location;
use crate::diststore::{StoreSyncClient, TStoreSyncClient};
use crate::protocol::types::{MAX_WAIT, wait_millis};
use crate::rpc::dialer::{Dialer, Timeouts};
use crate::sys::{Instant, Mutex};

/// A probe may take as long as its call has waited, but not longer than this.
const MAX_PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the result of a check is used before the node is probed again.
const VERDICT_AGE: Duration = Duration::from_millis(400);

/// How long the reply to a long poll may be overdue before its node is probed.
const POLL_GRACE: Duration = Duration::from_millis(200);

thread_local! {
    /// How long this thread's call may wait without a probe. It is zero except during a long poll.
    static PATIENCE: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Makes a long poll that waits for up to `timeout`, and passes `poll` that time in its Thrift form. The reply is
/// late on purpose, so the node is not probed before the reply is overdue.
pub(super) fn poll_for<T>(timeout: Duration, poll: impl FnOnce(i32) -> T) -> T {
    PATIENCE.set(timeout.min(MAX_WAIT) + POLL_GRACE);
    let reply = poll(wait_millis(timeout));
    PATIENCE.set(Duration::ZERO);
    reply
}

/// Checks the nodes for which a client's calls are waiting. It is shared between threads.
pub(crate) struct Liveness {
    /// Makes the probes, which are not watched themselves.
    dialer: Dialer,
    /// The nodes that the client knows. The lock is never held during a probe.
    nodes: Mutex<Vec<Location>>,
    /// The recent results of checks. The lock is never held during a probe.
    verdicts: Mutex<BTreeMap<Location, Verdict>>,
    /// The index of the next node to compare with. It grows when that node fails its probe.
    witness: AtomicUsize,
    departures: AtomicU64,
}

/// Whether calls should leave a node, and until when that holds.
struct Verdict {
    leaves: bool,
    until: Instant,
}

impl Liveness {
    /// Creates the checks for a client that knows `nodes` and connects with `dialer`.
    pub fn new(dialer: &Dialer, nodes: &[Location]) -> Arc<Liveness> {
        Arc::new(Liveness {
            dialer: dialer.clone(),
            nodes: Mutex::new(nodes.to_vec()),
            verdicts: Mutex::default(),
            witness: AtomicUsize::default(),
            departures: AtomicU64::default(),
        })
    }

    /// Returns a dialer whose calls time out early when their node stops serving and another node serves.
    /// Its messages may take long if they make progress.
    pub fn watched_dialer(self: &Arc<Self>) -> Dialer {
        let liveness = self.clone();
        self.dialer
            .for_slow_links()
            .watched(move |node, waited| liveness.should_leave(node, waited))
    }

    /// Replaces the nodes that the client knows.
    pub fn set_nodes(&self, nodes: &[Location]) {
        *self.nodes.lock() = nodes.to_vec();
    }

    /// Returns how many checks have found that calls should leave their node.
    pub fn departures(&self) -> u64 {
        self.departures.load(Relaxed)
    }

    fn should_leave(&self, node: &Location, waited: Duration) -> bool {
        if waited < PATIENCE.get() {
            return false;
        }
        let mut others = self.nodes.lock().clone();
        others.retain(|other| other != node);
        if others.is_empty() {
            return false;
        }
        let timeout = waited.min(MAX_PROBE_TIMEOUT);
        {
            let (now, mut verdicts) = (Instant::now(), self.verdicts.lock());
            verdicts.retain(|_, verdict| now < verdict.until);
            if let Some(verdict) = verdicts.get(node) {
                return verdict.leaves;
            }
            // Other threads keep waiting while this thread probes, so that a busy node is not flooded.
            let (leaves, until) = (false, now + timeout * 2);
            verdicts.insert(node.clone(), Verdict { leaves, until });
        }
        let leaves = !self.serves(node, timeout) && self.one_serves(&others, timeout);
        let (verdicts, until) = (&self.verdicts, Instant::now() + VERDICT_AGE);
        verdicts
            .lock()
            .insert(node.clone(), Verdict { leaves, until });
        self.departures.fetch_add(u64::from(leaves), Relaxed);
        leaves
    }

    /// Probes one node after another, and starts no further probe after `timeout`.
    ///
    /// A node must pass within half of `timeout`. Otherwise chance would decide whenever the client's own link is
    /// so congested that all probes take about as long as the timeout.
    fn one_serves(&self, nodes: &[Location], timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        for _ in nodes {
            if self.serves(
                &nodes[self.witness.load(Relaxed) % nodes.len()],
                timeout / 2,
            ) {
                return true;
            }
            self.witness.fetch_add(1, Relaxed);
            if Instant::now() >= deadline {
                break;
            }
        }
        false
    }

    /// Returns true if `node` accepts a connection and says in time that it serves clients.
    fn serves(&self, node: &Location, timeout: Duration) -> bool {
        let timeouts = Timeouts {
            connect: timeout,
            reply: timeout,
        };
        let new = StoreSyncClient::new;
        self.dialer
            .call_with_timeouts(timeouts, new, node, |client| client.topology())
            .is_ok()
    }
}
