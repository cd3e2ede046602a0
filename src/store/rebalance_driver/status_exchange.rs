//! `StatusExchange`: sends and receives the statuses in which nodes report the progress of a rebalance.
//!
//! A background thread sends this node's status to all peers whenever it changes. The thread also polls
//! lagging peers until the cluster is settled. A change that happens during a round of calls is sent in the
//! next round.

use std::sync::Arc;
use std::time::Duration;

use log::debug;

use super::members::Members;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::parallel::parallel_map;
use crate::base::plural::counted;
use crate::base::retry::jittered;
use crate::diststore::{self as wire, TStoreSyncClient};
use crate::protocol::placement::ProcessId;
use crate::protocol::wire::{invalid, refused};
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::rebalance::{Phase, PlacementHistory, RebalanceStatus, Role};
use crate::sys::Instant;

/// The interval at which lagging peers are polled, in case a status was lost.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// If more peers than this are lagging, they are polled less often. Polls would otherwise take the processor time
/// that those peers need to catch up.
const POLLS_PER_INTERVAL: usize = 6;

/// The interval at which the status thread checks whether this node has been isolated.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The maximum number of peers that are called at the same time.
const PARALLEL: usize = 8;

/// How long an incoming call waits for the rebalance to learn the latest members, which may include the
/// caller.
pub(crate) const MEMBERS_TIMEOUT: Duration = Duration::from_millis(500);

/// The current placement id, the phase, whether the node is serving, and its role. The node sends its status to all
/// peers whenever one of these changes.
type Announced = (u64, Phase, bool, Role);

/// Sends this node's status and replies to the statuses of peers. Threads share one instance.
pub(crate) struct StatusExchange {
    view: Arc<View>,
    peers: Arc<Peers>,
    members: Arc<Members>,
}

impl StatusExchange {
    pub fn new(view: &Arc<View>, peers: &Arc<Peers>, members: &Arc<Members>) -> StatusExchange {
        StatusExchange {
            view: view.clone(),
            peers: peers.clone(),
            members: members.clone(),
        }
    }

    /// Runs the status thread until the store stops.
    pub fn run(&self) {
        let mut announced: Option<Announced> = None;
        let mut polled_at = Instant::now();
        while self.view.wait_until_in_service() {
            let changes = self.view.changes();
            self.view.check_foreign_caller();
            self.members.update_rebalance();
            let rebalance = self.view.rebalance();
            let placement_id = rebalance.current().id();
            let state = (
                placement_id,
                rebalance.phase(),
                rebalance.is_serving(),
                rebalance.role(),
            );
            let is_changed = announced != Some(state);
            let mut peers = if is_changed {
                rebalance.peers()
            } else {
                rebalance.lagging_peers()
            };
            let pause = POLL_INTERVAL * peers.len().div_ceil(POLLS_PER_INTERVAL) as u32;
            if !is_changed && polled_at.elapsed() < pause {
                peers.clear();
            }
            drop(rebalance);
            if is_changed || !peers.is_empty() {
                announced = Some(state);
                polled_at = Instant::now();
                parallel_map(&peers, PARALLEL, |peer| self.exchange_status(peer));
            } else {
                self.view.wait_for_change(changes, jittered(CHECK_INTERVAL));
            }
        }
    }

    /// Processes a status that a peer has sent, and returns this node's status as the reply.
    pub fn reply(
        &self,
        mut status: wire::RebalanceStatus,
        wants_history: bool,
    ) -> thrift::Result<wire::StatusReply> {
        let network = status.network.take();
        let status = self.decode(status).map_err(invalid)?;
        if let Some(network) = network {
            self.view.on_returning_directory(&status, &network);
        }
        let sender = status.sender.clone();
        self.view.node.report_call(&sender.location);
        // The rebalance must first catch up with the latest membership changes. Otherwise the reply could
        // confirm a process that this node has already declared down.
        let is_up_to_date = self.view.node.wait_until_published(MEMBERS_TIMEOUT)
            && self.view.wait_for_members(MEMBERS_TIMEOUT);
        if !is_up_to_date {
            return Err(refused(
                "this node is still applying a membership change; try again shortly",
            ));
        }
        let is_down = self.view.node.is_down(&sender.location);
        let mut rebalance = self.view.rebalance();
        rebalance.on_status(None, status, None);
        let history = if wants_history {
            rebalance.history()
        } else {
            None
        };
        let mut reply = rebalance.status_for(&sender);
        if is_down && !rebalance.is_agreed() {
            // A sender that was declared down may stay on the ring for a while, but it must not be confirmed.
            reply.seen_generation = None;
        }
        Ok(wire::StatusReply::new(
            wire::RebalanceStatus::from(&reply),
            history.as_ref().map(Into::into),
        ))
    }

    /// Sends this node's status to `peer` and processes the status in its reply.
    fn exchange_status(&self, peer: &ProcessId) {
        let (status, wants_history, asked_at) = {
            let rebalance = self.view.rebalance();
            let status = rebalance.status_for(peer);
            (status, rebalance.wants_history(), rebalance.isolations())
        };
        let reply = self.peers.call(peer, |client| {
            client.rebalance_status((&status).into(), wants_history)
        });
        let reply = reply.map_err(|e| e.to_string());
        match reply.and_then(|reply| self.decode_reply(reply)) {
            Ok((status, history)) => self.on_status_reply(peer, asked_at, status, history),
            Err(e) => debug!("status exchange with {} failed: {e}", peer.location),
        }
    }

    fn decode(&self, status: wire::RebalanceStatus) -> Result<RebalanceStatus, String> {
        let protocol = status.protocol;
        let status = RebalanceStatus::try_from(status)?;
        self.view
            .node
            .check_protocol(&status.sender.location, protocol)?;
        Ok(status)
    }

    fn decode_reply(
        &self,
        reply: wire::StatusReply,
    ) -> Result<(RebalanceStatus, Option<PlacementHistory>), String> {
        let status = self.decode(reply.status.unwrap_or_default())?;
        let history = reply.history.map(PlacementHistory::try_from);
        Ok((status, history.transpose()?))
    }

    /// Processes the status with which `peer` has replied. `asked_at` is the number of times that this node
    /// had been isolated when it sent the request.
    fn on_status_reply(
        &self,
        peer: &ProcessId,
        asked_at: u64,
        status: RebalanceStatus,
        history: Option<PlacementHistory>,
    ) {
        let routing = self.view.routing().clone();
        // Placements and gossip digests cover only live members, so neither shows that a peer has missed a leaver.
        let is_unknown_to_peer = status.seen_generation.is_none() && !status.is_receiver_gone;
        let is_unknown_leaver = is_unknown_to_peer && !routing.current().contains(routing.me());
        if !routing.is_agreed() && (!routing.knows(status.placement_id) || is_unknown_leaver) {
            // The peer knows different members. Exchanging member lists first lets this node evaluate the
            // status against the same members, without waiting for gossip to deliver them.
            let exchanged = self.view.node.push_pull(&peer.location).is_ok();
            debug!(
                "{} knows different members; member lists exchanged: {exchanged}",
                peer.location
            );
            self.members.update_rebalance();
        }
        // A store that several nodes found together gets its id with its first placement list. This node must have
        // the id before it adopts the list.
        let is_sized = routing.required_size().max(status.cluster_size) > 0;
        if is_sized
            && history.is_some()
            && !self.view.node.network().contains('/')
            && self.view.node.push_pull(&peer.location).is_err()
        {
            return;
        }
        // A joining node checks its settings against replies, because an unsolicited status may come
        // from a different cluster.
        if status.admitted
            && self.view.rebalance().wants_history()
            && let Err(e) = self.check_replicas(&peer.location, status.replicas)
        {
            return self.view.fail(e);
        }
        self.view
            .rebalance()
            .on_status(Some(asked_at), status, history);
    }

    /// Checks that this node accepts the number of `replicas` in the cluster that `peer` belongs to.
    pub fn check_replicas(&self, peer: &Location, replicas: Option<usize>) -> Result<(), Error> {
        if let (Some(ours), Some(theirs)) = (self.view.rebalance().replicas(), replicas)
            && ours != theirs
        {
            return Err(Error::Usage(format!(
                "cannot join {peer}: its cluster keeps {} of each key, but this node requires {ours}. Start this \
                 node with --replicas {theirs}, which also overrides the setting that a data directory remembers",
                counted(theirs, "replica")
            )));
        }
        Ok(())
    }
}
