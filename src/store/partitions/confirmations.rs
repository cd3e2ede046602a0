//! `Confirmations`: the thread and the calls that run the [`Quorum`] protocol.
//!
//! A confirmation is one member's short-lived permission for another member to serve. Confirmations are used
//! only with `--on-split stop`, and only while the consensus is turned off, for example because a member runs
//! a version without consensus.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use log::{debug, warn};

use super::quorum::Quorum;
use crate::base::parallel::parallel_map;
use crate::diststore::{StoreSyncClient, TStoreSyncClient};
use crate::protocol::placement::ProcessId;
use crate::protocol::types::{Client, QUORUM_TIMEOUTS};
use crate::rpc::pool::Pool;
use crate::store::cluster::view::View;
use crate::sys::{Instant, Mutex};

/// The pause between two rounds of requests while this node has enough confirmations.
const INTERVAL: Duration = Duration::from_millis(250);

/// The pause between two rounds of requests while this node has too few confirmations. During any pause, the
/// thread also checks this often whether the members have changed.
const RETRY: Duration = Duration::from_millis(20);

/// While confirmations are not in use, the thread checks at least this often whether they have become
/// necessary.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// The number of members that are asked in parallel.
const PARALLEL: usize = 32;

/// Asks other members for confirmations, and answers their requests. Shared between threads.
pub(crate) struct Confirmations {
    view: Arc<View>,
    calls: Pool<Client>,
    /// The confirmations that this node has received and given. The lock is held only briefly.
    quorum: Mutex<Quorum>,
    /// The result of [`are_lost`](Confirmations::are_lost), kept here so that requests take no lock.
    refuses_calls: AtomicBool,
}

impl Confirmations {
    pub fn new(view: &Arc<View>) -> Arc<Confirmations> {
        Arc::new(Confirmations {
            view: view.clone(),
            calls: Pool::new(
                view.node.member_dialer(),
                StoreSyncClient::new,
                QUORUM_TIMEOUTS,
            ),
            quorum: Mutex::default(),
            refuses_calls: AtomicBool::default(),
        })
    }

    /// Returns true if this node has lacked confirmations for so long that it refuses requests without
    /// waiting. Never blocks.
    pub fn are_lost(&self) -> bool {
        self.refuses_calls.load(Relaxed)
    }

    /// Answers a member that asks for a confirmation (a short-lived permission to serve). Returns true if
    /// this node gives it. Never blocks.
    pub fn confirm(&self, member: &ProcessId, placement_id: u64) -> bool {
        let (routing, out_of_reach) = (self.view.routing(), self.view.out_of_reach());
        let asked = (member, placement_id);
        let mut quorum = self.quorum.lock();
        // A node that uses the consensus gives no confirmations, because it could vote to remove a member
        // that still relies on one. Check under the lock that `routing` is the latest snapshot, so that this
        // node does not confirm a placement that it has just replaced.
        self.view.agreement.lease_status().is_none()
            && self.view.is_latest(&routing)
            && quorum.confirm(self.view.clock_ms(), asked, &routing, &out_of_reach)
    }

    /// Runs the thread that asks for confirmations, until the store stops.
    pub fn run(&self) {
        while self.view.wait_until_in_service() {
            let changes = self.view.changes();
            if !self.needs_confirmations() {
                self.view.wait_for_change(changes, IDLE_INTERVAL);
                continue;
            }
            self.ask_for_confirmations();
            let pause = if self.view.has_quorum() {
                INTERVAL
            } else {
                RETRY
            };
            // A new placement ends the pause early, because it may need confirmations from other members.
            let asked = self.view.routing().current().id();
            let until = Instant::now() + pause;
            while self.view.routing().current().id() == asked && Instant::now() < until {
                self.view.rest(RETRY);
            }
        }
    }

    /// Recomputes how long this node may serve, and publishes the result to the view and the rebalance.
    pub fn update_quorum(&self) {
        if self.view.routing().is_agreed() {
            // The consensus is in charge. If it is suspended later, this node must get the full grace period
            // to collect confirmations before it refuses requests.
            self.quorum.lock().forget_loss();
            self.refuses_calls.store(false, Relaxed);
        }
        if !self.needs_confirmations() {
            return;
        }
        let (routing, out_of_reach) = (self.view.routing(), self.view.out_of_reach());
        let mut quorum = self.quorum.lock();
        let until = quorum.until(self.view.clock_ms(), &routing, &out_of_reach);
        // Publishing under the lock prevents a slower thread from replacing this time with an outdated one.
        self.view.set_quorum_until(until);
        let refuses = quorum.is_lost(self.view.clock_ms(), until);
        drop(quorum);
        self.view.rebalance().set_quorum(self.view.has_quorum());
        let refused_before = self.refuses_calls.swap(refuses, Relaxed);
        if refuses && !refused_before {
            warn!("this node cannot reach a majority of the members and has stopped serving");
        } else if refused_before && !refuses {
            warn!("this node can reach a majority of the members again");
        }
    }

    /// Returns true if the cluster uses `--on-split stop` and the consensus is turned off.
    fn needs_confirmations(&self) -> bool {
        let routing = self.view.routing();
        routing.stops_on_split() && !routing.is_agreed()
    }

    /// Asks the other members to confirm this node's current placement (the set of nodes that hold the keys).
    /// During a rebalance, the members of the earlier placements are asked too.
    fn ask_for_confirmations(&self) {
        let routing = self.view.routing().clone();
        let current = routing.current();
        let all = routing.placements().iter().flat_map(|p| p.members());
        let mut peers: Vec<&ProcessId> = all.filter(|node| *node != routing.me()).collect();
        peers.sort_unstable();
        peers.dedup();
        peers.retain(|node| !routing.is_gone(node));
        self.update_quorum();
        parallel_map(&peers, PARALLEL, |peer| {
            // Measure a confirmation's lifetime from before the request is sent. If it were measured from the
            // reply, a delayed reply would let this node serve after the peer's promise has expired.
            let asked_at = self.view.clock_ms();
            let confirmed = self.calls.call(&peer.location, |client| {
                client.confirm(routing.me().into(), current.id() as i64)
            });
            match confirmed {
                Ok(true) => {
                    let mut quorum = self.quorum.lock();
                    quorum.record(asked_at, (*peer).clone(), current.clone());
                    drop(quorum);
                    self.update_quorum();
                }
                Ok(false) => debug!(
                    "{} declined to confirm this node's placement",
                    peer.location
                ),
                Err(e) => debug!("cannot get a confirmation from {}: {e}", peer.location),
            }
        });
    }
}
