//! `StatusExchange`: nodes tell each other how far they are with a rebalance.
//!
//! A thread sends this node's status to all peers when it changes, and asks the lagging ones again until
//! everything is settled. Changes that happen during a round go out with the next one.

use std::sync::Arc;
use std::time::Duration;

use log::{debug, warn};

use super::members::Members;
use crate::diststore::{self as wire, TStoreSyncClient};
use crate::error::Error;
use crate::location::Location;
use crate::parallel::parallel_map;
use crate::plural::counted;
use crate::retry::jittered;
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::consensus::waits_for;
use crate::store::placement::NodeId;
use crate::store::rebalance::{Phase, PlacementHistory, RebalanceStatus};
use crate::store::wire::refused;
use crate::sys::Instant;

/// The time between two requests to lagging peers, in case a status was lost.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time between two checks for an isolation of this node.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Peers called at the same time.
const PARALLEL: usize = 8;

/// How long a status waits until its sender, a new member, is known to the rebalance.
pub(crate) const MEMBERS_TIMEOUT: Duration = Duration::from_millis(500);

/// What makes another announcement necessary: the placement, the phase, the service of clients.
type Announced = (u64, Phase, bool);

/// Sends statuses, and replies to them. Shared by threads.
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

    /// The thread, until the store stops.
    pub fn run(&self) {
        let (mut announced, mut told): (Option<Announced>, _) = (None, Vec::new());
        let mut polled_at = Instant::now();
        while !self.view.is_stopped() {
            let changes = self.view.changes();
            self.members.update_rebalance();
            let rebalance = self.view.rebalance();
            let placement_id = rebalance.current().id();
            let state = (placement_id, rebalance.phase(), rebalance.is_serving());
            let is_changed = announced != Some(state);
            let is_due = polled_at.elapsed() >= POLL_INTERVAL;
            let peers = match (is_changed, is_due) {
                (true, _) => rebalance.peers(),
                (false, true) => rebalance.lagging_peers(),
                (false, false) => Vec::new(),
            };
            let awaited = rebalance.awaited();
            drop(rebalance);
            if awaited != told && !awaited.is_empty() {
                warn!(
                    "keys may have all their copies out of reach, and this node refuses them; {}",
                    waits_for(&awaited)
                );
            }
            told = awaited;
            if is_changed || !peers.is_empty() {
                announced = Some(state);
                polled_at = Instant::now();
                parallel_map(&peers, PARALLEL, |peer| self.exchange_status(peer));
            } else {
                self.view.wait_for_change(changes, jittered(CHECK_INTERVAL));
            }
        }
    }

    /// Takes over the status of a peer, and replies with that of this node.
    pub fn reply(
        &self,
        status: wire::RebalanceStatus,
        wants_history: bool,
    ) -> thrift::Result<wire::StatusReply> {
        let status = RebalanceStatus::try_from(status).map_err(refused)?;
        let sender = status.sender.clone();
        // A reply that does not account for what this node knows could confirm a process that
        // was declared down.
        let is_up_to_date = self.view.node.wait_until_published(MEMBERS_TIMEOUT)
            && self.view.wait_for_members(MEMBERS_TIMEOUT);
        if !is_up_to_date {
            return Err(refused("this node has not taken over its members yet"));
        }
        let is_down = self.view.node.is_down(&sender.location);
        let mut rebalance = self.view.rebalance();
        rebalance.on_status(None, status, None);
        let history = rebalance.history().filter(|_| wants_history);
        let mut reply = rebalance.status_for(&sender);
        if is_down && !rebalance.is_agreed() {
            // It may still be on the ring for a while.
            reply.seen_generation = None;
        }
        Ok(wire::StatusReply::new(
            wire::RebalanceStatus::from(&reply),
            history.as_ref().map(Into::into),
        ))
    }

    /// Sends this node's status to a peer and takes over the peer's.
    fn exchange_status(&self, peer: &NodeId) {
        let (status, wants_history, asked_at) = {
            let rebalance = self.view.rebalance();
            let status = rebalance.status_for(peer);
            (status, rebalance.wants_history(), rebalance.isolations())
        };
        let reply = self.peers.call(peer, |client| {
            client.rebalance_status((&status).into(), wants_history)
        });
        let reply = reply.map_err(|e| e.to_string());
        let reply = reply.and_then(|reply| {
            let status = RebalanceStatus::try_from(reply.status.unwrap_or_default())?;
            let history = reply.history.map(PlacementHistory::try_from);
            let heard_at = self.view.node.time();
            let heard = |history| PlacementHistory {
                heard_at,
                ..history
            };
            Ok((status, history.transpose()?.map(heard)))
        });
        match reply {
            Ok((status, history)) => self.on_status_reply(peer, asked_at, status, history),
            Err(e) => debug!("status exchange with {} failed: {e}", peer.location),
        }
    }

    fn on_status_reply(
        &self,
        peer: &NodeId,
        asked_at: u64,
        status: RebalanceStatus,
        history: Option<PlacementHistory>,
    ) {
        let routing = self.view.routing().clone();
        if !routing.is_agreed() && !routing.knows(status.placement_id) {
            // The peer knows other members: learn them before its status is judged.
            let exchanged = self.view.node.push_pull(&peer.location).is_ok();
            debug!(
                "{} has another placement; exchanged: {exchanged}",
                peer.location
            );
            self.members.update_rebalance();
        }
        // A reply shows what the network does. An unasked status may come from another one.
        let tells = status.admitted
            || (routing.required_stop_on_split(), status.stops_on_split) == (None, Some(true));
        if tells && self.view.rebalance().wants_history() {
            let (replicas, stops_on_split) = (status.replicas, status.stops_on_split);
            if let Err(e) = self.check_network(&peer.location, replicas, stops_on_split) {
                return self.view.fail(e);
            }
        }
        self.view
            .rebalance()
            .on_status(Some(asked_at), status, history);
    }

    /// Checks that this node requires what the network of `peer` does. If that stops in splits, so does
    /// this node from now on: it must ask for a seat before it can be admitted.
    pub fn check_network(
        &self,
        peer: &Location,
        replicas: Option<usize>,
        stops_on_split: Option<bool>,
    ) -> Result<(), Error> {
        let rebalance = self.view.rebalance();
        let required = (rebalance.replicas(), rebalance.required_stop_on_split());
        drop(rebalance);
        Err(Error::Usage(match (required, replicas, stops_on_split) {
            ((Some(ours), _), Some(theirs), _) if ours != theirs => format!(
                "the network of {peer} keeps {} of each key, not {ours}: start with --replicas \
                 {theirs}, or without the option",
                counted(theirs, "copy")
            ),
            ((_, Some(ours)), _, Some(theirs)) if ours != theirs => format!(
                "the network of {peer} has --on-split {}: start with that, or without the option",
                if theirs { "stop" } else { "continue" }
            ),
            ((_, None), _, Some(true)) => {
                self.view.rebalance().require_stop_on_split(true);
                return Ok(());
            }
            _ => return Ok(()),
        }))
    }
}
