//! The announcer: a thread of a store that reports this node's part in a rebalance to all peers when it
//! changes, and asks the lagging ones again now and then until everything is settled. Changes that
//! happen during a round go out with the next one.

use std::time::Duration;

use log::{debug, warn};

use crate::diststore::TStoreSyncClient;
use crate::error::Error;
use crate::location::Location;
use crate::parallel::parallel_map;
use crate::plural::counted;
use crate::retry::jittered;
use crate::store::consensus::waits_for;
use crate::store::placement::NodeId;
use crate::store::rebalance::{Phase, PlacementHistory, RebalanceStatus};
use crate::store::store::Store;
use crate::sys::Instant;

/// The time between two requests to lagging peers, in case a status was lost.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time between two checks for an isolation of this node.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A leaving node that has not replied for so long has exited or hangs, and serves no more.
const LEAVER_SILENCE: Duration = Duration::from_secs(3);

/// Peers called at the same time.
const PARALLEL: usize = 8;

/// What makes another announcement necessary: the placement, the phase, the service of clients.
type Announced = (u64, Phase, bool);

impl Store {
    /// The announcer's thread, until the store stops.
    pub(crate) fn announce_loop(&self) {
        let (mut announced, mut told): (Option<Announced>, _) = (None, Vec::new());
        let mut polled_at = Instant::now();
        while !self.is_stopped() {
            let changes = self.changes();
            self.update_rebalance();
            let rebalance = self.rebalance();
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
                self.wait_for_change(changes, jittered(CHECK_INTERVAL));
            }
        }
    }

    /// Sends this node's status to a peer and takes over the peer's.
    fn exchange_status(&self, peer: &NodeId) {
        let (status, wants_history, asked_at) = {
            let rebalance = self.rebalance();
            let status = rebalance.status_for(peer);
            (status, rebalance.wants_history(), rebalance.isolations())
        };
        let reply = self.peers.call(&peer.location, |client| {
            client.rebalance_status((&status).into(), wants_history)
        });
        let reply = reply.map_err(|e| self.on_failed_call(peer, &e));
        let reply = reply.and_then(|reply| {
            let status = RebalanceStatus::try_from(reply.status.unwrap_or_default())?;
            let history = reply.history.map(PlacementHistory::try_from);
            let heard_at = self.node.time();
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
        let routing = self.routing().clone();
        if !routing.is_agreed() && !routing.knows(status.placement_id) {
            // The peer knows other members: learn them before its status is judged.
            let exchanged = self.node.push_pull(&peer.location).is_ok();
            debug!(
                "{} has another placement; exchanged: {exchanged}",
                peer.location
            );
            self.update_rebalance();
        }
        // A reply shows what the network does. An unasked status may come from another one.
        let tells = status.admitted
            || (routing.required_stop_on_split(), status.stops_on_split) == (None, Some(true));
        if tells && self.rebalance().wants_history() {
            let (replicas, stops_on_split) = (status.replicas, status.stops_on_split);
            if let Err(e) = self.check_network(&peer.location, replicas, stops_on_split) {
                return self.fail(e);
            }
        }
        self.rebalance().on_status(Some(asked_at), status, history);
    }

    /// Checks that this node requires what the network of `peer` does. If that stops in splits, so does
    /// this node from now on: it must ask for a seat before it can be admitted.
    pub(crate) fn check_network(
        &self,
        peer: &Location,
        replicas: Option<usize>,
        stops_on_split: Option<bool>,
    ) -> Result<(), Error> {
        let rebalance = self.rebalance();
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
                self.require_stop_on_split(true);
                return Ok(());
            }
            _ => return Ok(()),
        }))
    }

    /// Reports a failed call to a peer.
    pub(crate) fn on_failed_call(&self, peer: &NodeId, error: &Error) -> String {
        if error.is_unreachable() {
            self.node.report_unreachable(&peer.location, error);
            self.note_silence(peer, error.refuses_connections());
        }
        error.to_string()
    }

    /// A process did not reply, or the connection `is_refused`. If it was leaving, the membership does not
    /// watch it any more. It has said that it will exit: so it has if it refuses, or if it has been
    /// silent for longer than a node serves without contact.
    pub(crate) fn note_silence(&self, peer: &NodeId, is_refused: bool) {
        let is_over = {
            let now = Instant::now();
            let mut silences = self.silences.lock();
            silences.retain(|_, (_, last)| now - *last < LEAVER_SILENCE);
            let (first, last) = silences.entry(peer.clone()).or_insert((now, now));
            *last = now;
            now - *first >= LEAVER_SILENCE
        };
        if (is_refused || is_over) && self.rebalance().mark_exited(peer) {
            self.close_connections(&peer.location);
        }
    }
}
