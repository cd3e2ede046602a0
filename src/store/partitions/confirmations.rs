//! `Confirmations`: the calls and the thread for a [`Quorum`], while a member takes no part in the consensus.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use log::{debug, warn};

use super::quorum::Quorum;
use crate::diststore::{StoreSyncClient, TStoreSyncClient};
use crate::parallel::parallel_map;
use crate::rpc::pool::Pool;
use crate::store::cluster::view::View;
use crate::store::placement::NodeId;
use crate::store::types::{Client, QUORUM_TIMEOUTS};
use crate::sys::{Instant, Mutex};

/// The pause between two rounds, and when there are too few confirmations.
const INTERVAL: Duration = Duration::from_millis(250);

const RETRY: Duration = Duration::from_millis(20);

/// The pause while the network goes on in splits, unless that changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Members asked at the same time.
const PARALLEL: usize = 32;

/// Asks for confirmations, and gives them. Shared by threads.
pub(crate) struct Confirmations {
    view: Arc<View>,
    calls: Pool<Client>,
    /// Confirmations of this node by others, and of others by this node. Held briefly.
    quorum: Mutex<Quorum>,
    refuses_calls: AtomicBool,
}

impl Confirmations {
    pub fn new(view: &Arc<View>) -> Arc<Confirmations> {
        Arc::new(Confirmations {
            view: view.clone(),
            calls: Pool::new(
                view.node.dialer().clone(),
                StoreSyncClient::new,
                QUORUM_TIMEOUTS,
            ),
            quorum: Mutex::default(),
            refuses_calls: AtomicBool::default(),
        })
    }

    /// Have there been too few for so long that calls are refused at once? Never blocks.
    pub fn are_lost(&self) -> bool {
        self.refuses_calls.load(Relaxed)
    }

    /// Replies to a member that asks for a confirmation. Never blocks.
    pub fn confirm(&self, member: &NodeId, placement_id: u64) -> bool {
        let (routing, out_of_reach) = (self.view.routing(), self.view.out_of_reach());
        let asked = (member, placement_id);
        let mut quorum = self.quorum.lock();
        self.view.agreement.standing().is_none()
            && self.view.is_latest(&routing)
            && quorum.confirm(self.view.clock_ms(), asked, &routing, &out_of_reach)
    }

    /// The thread that asks for confirmations, until the store stops.
    pub fn run(&self) {
        while !self.view.is_stopped() {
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
            let asked = self.view.routing().current().id();
            let until = Instant::now() + pause;
            while self.view.routing().current().id() == asked && Instant::now() < until {
                self.view.rest(RETRY);
            }
        }
    }

    /// Computes until when this node may serve.
    pub fn update_quorum(&self) {
        if self.view.routing().is_agreed() {
            // If an older node joins, the wait for confirmations begins again.
            self.quorum.lock().forget_loss();
            self.refuses_calls.store(false, Relaxed);
        }
        if !self.needs_confirmations() {
            return;
        }
        let (routing, out_of_reach) = (self.view.routing(), self.view.out_of_reach());
        let mut quorum = self.quorum.lock();
        let until = quorum.until(self.view.clock_ms(), &routing, &out_of_reach);
        self.view.set_quorum_until(until);
        let refuses = quorum.is_lost(self.view.clock_ms(), until);
        drop(quorum);
        self.view.rebalance().set_quorum(self.view.has_quorum());
        match (self.refuses_calls.swap(refuses, Relaxed), refuses) {
            (false, true) => {
                warn!("this node does not reach more than half of the members: it stops")
            }
            (true, false) => warn!("this node reaches more than half of the members again"),
            _ => (),
        }
    }

    fn needs_confirmations(&self) -> bool {
        let routing = self.view.routing();
        routing.stops_on_split() && !routing.is_agreed()
    }

    fn ask_for_confirmations(&self) {
        let routing = self.view.routing().clone();
        let current = routing.current();
        let all = routing.placements().iter().flat_map(|p| p.members());
        let mut peers: Vec<&NodeId> = all.filter(|node| *node != routing.me()).collect();
        peers.sort_unstable();
        peers.dedup();
        peers.retain(|node| !routing.is_gone(node));
        self.update_quorum();
        parallel_map(&peers, PARALLEL, |peer| {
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
                Ok(false) => debug!("{} does not confirm this node", peer.location),
                Err(e) => debug!("{e}"),
            }
        });
    }
}
