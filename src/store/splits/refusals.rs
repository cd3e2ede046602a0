//! Splits: what a node tells of one that it is in, or has been in.
//!
//! A member that is down and may be running (see [`membership`](crate::membership)) may serve
//! clients on the other side of a split. By default both sides go on. While as many members as
//! there are copies are silent, a key that this side does not have may be on the other one. After
//! the split the larger version of each key wins, and the losses are counted ([`losses`](super::losses)).
//!
//! With `--on-split stop` a node serves only with a lease of the [`consensus`](crate::store::consensus). While
//! a member runs an older program, a thread asks for confirmations instead ([`quorum`](super::quorum)).

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use log::{debug, warn};

use crate::diststore::TStoreSyncClient;
use crate::location::Location;
use crate::parallel::parallel_map;
use crate::plural::counted;
use crate::store::consensus::waits_for;
use crate::store::placement::{Key, NodeId};
use crate::store::rebalance::Routing;
use crate::store::store::Store;
use crate::store::types::Refusal;
use crate::store::versions::Entry;
use crate::sys::Instant;

/// The pause between two rounds, and when there are too few confirmations.
const INTERVAL: Duration = Duration::from_millis(250);
const RETRY: Duration = Duration::from_millis(20);

/// The pause while the network goes on in splits, unless that changes.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// How long it takes at most to find out that the process of a silent member has ended, if a member on
/// its host can tell.
const PROOF_TIME: Duration = Duration::from_millis(500);

/// Members asked at the same time.
const PARALLEL: usize = 32;

/// Why a node without a quorum refuses.
const STOPPED: &str = "this node does not reach more than half of the members, and the network stops in a \
                       split: ask a node on the other side";

impl Store {
    /// Notes when a split begins for this node, and tells what it has cost when it is over. Called
    /// when the members have changed. Where splits stop a store, they cost nothing.
    pub(crate) fn note_split(&self) {
        let routing = self.routing();
        self.note_members(&routing);
        if self.node.silent_count() > 0 && !routing.stops_on_split() {
            let members = || self.node.members().iter().map(Into::into).collect();
            self.losses.note_members(members);
            self.losses.begin(self.node.time());
        } else if routing.is_settled() {
            let was_split = self.losses.began_before(self.node.cut_off_at());
            let lost = self.losses.end(|point, writer| {
                was_split
                    && routing.counts_loss(point, self.losses.writer_in(routing.current(), writer))
            });
            if lost > 0 {
                let lost = counted(lost, "key");
                warn!(
                    "{lost} lost a value that was written in the split: a larger version was \
                     written on the other side"
                );
            }
        }
    }

    /// Remembers how many members there were before the first became silent. A node that has joined
    /// since counts those of the last settled placement that it has heard of.
    pub(crate) fn note_members(&self, routing: &Routing) {
        let silent = self.silent_locations();
        if silent.is_empty() {
            if routing.is_settled() {
                let members = routing.current().members().len();
                self.members_before_split.store(members, Relaxed);
            }
        } else if self.members_before_split.load(Relaxed) == 0
            && let Some(read) = routing.read_placement()
        {
            let settled = read.members().map(|node| node.location.clone());
            let all: BTreeSet<Location> = settled.chain(silent).collect();
            self.members_before_split.store(all.len(), Relaxed);
        }
    }

    /// May this node say that a key is missing?
    ///
    /// # Errors
    /// Enough members are silent to hold all copies of it.
    pub(crate) fn check_missing(&self) -> Result<(), Refusal> {
        let silent = self.node.silent_count();
        // There were no more copies than members.
        let copies = self.members_before_split.load(Relaxed).max(1);
        let routing = self.routing();
        // Where members are agreed upon, nobody answers for such a key.
        match routing.replicas().filter(|_| !routing.is_agreed()) {
            Some(replicas) if silent >= replicas.min(copies) => Err(format!(
                "keys may be on the other side of a split, at {} out of reach (see storestatus)",
                counted(silent, "member")
            )),
            _ => Ok(()),
        }
    }

    /// [`check_missing`](Store::check_missing) for a caller that can wait. While a member has just become
    /// silent its process may have ended, and is no reason to refuse then.
    pub(crate) fn wait_for_missing(&self, deadline: Instant) -> Result<(), Refusal> {
        let is_new = |(_, time): &(Location, Duration)| *time < PROOF_TIME;
        while self.check_missing().is_err()
            && self.node.silent().iter().any(is_new)
            && self.pause_until(deadline)
        {}
        self.check_missing()
    }

    /// Another node has this entry for the key.
    pub(crate) fn note_loss(&self, key: Key<'_>, entry: &Entry) {
        let held = self.table.version(key).unwrap_or(entry.version);
        if self.losses.note(key.point, held, entry.version) {
            debug!("{key}: a value that was written in the split is superseded");
        }
    }

    /// May this node serve, as far as splits are concerned? Never blocks.
    pub(crate) fn has_quorum(&self) -> bool {
        let routing = self.routing();
        match routing.is_agreed() {
            true => self.consensus.has_lease(routing.me()),
            false => self.clock_ms() < self.quorum_until.load(Relaxed),
        }
    }

    /// Counts a client's call. May this node keep its caller waiting? Blocks only just after the start.
    ///
    /// # Errors
    /// Too few members have confirmed it for a second, or are there to restore the network.
    pub(crate) fn admit_call(&self) -> Result<(), Refusal> {
        self.throttle.record_call();
        let is_agreed = self.routing().is_agreed();
        if is_agreed && let awaited @ [_, ..] = &self.consensus.awaited()[..] {
            return Err(format!("{STOPPED}; {}", waits_for(awaited)));
        }
        self.check_restore()?;
        match !is_agreed && self.refuses_calls.load(Relaxed) {
            false => Ok(()),
            true => Err(STOPPED.into()),
        }
    }

    /// Replies to a member that asks for a confirmation. Never blocks.
    pub(crate) fn confirm(&self, member: &NodeId, placement_id: u64) -> bool {
        let (routing, silent) = (self.routing(), self.silent_locations());
        let asked = (member, placement_id);
        let mut quorum = self.quorum.lock();
        self.consensus.standing().is_none()
            && self.is_latest(&routing)
            && quorum.confirm(self.clock_ms(), asked, &routing, &silent)
    }

    fn needs_confirmations(&self) -> bool {
        let routing = self.routing();
        routing.stops_on_split() && !routing.is_agreed()
    }

    /// The members that may be on the other side of a split, or that this node waits for.
    pub(crate) fn out_of_reach(&self) -> BTreeSet<Location> {
        let awaited = self.rebalance().awaited();
        let all = [self.silent_locations(), self.consensus.awaited(), awaited];
        all.into_iter().flatten().collect()
    }

    fn silent_locations(&self) -> Vec<Location> {
        let silent = self.node.silent().into_iter();
        silent.map(|(location, _)| location).collect()
    }

    /// The thread that asks for confirmations, until the store stops.
    pub(crate) fn quorum_loop(&self) {
        while !self.is_stopped() {
            let changes = self.changes();
            if !self.needs_confirmations() {
                self.wait_for_change(changes, IDLE_INTERVAL);
                continue;
            }
            self.ask_for_confirmations();
            let pause = if self.has_quorum() { INTERVAL } else { RETRY };
            let asked = self.routing().current().id();
            let until = Instant::now() + pause;
            while self.routing().current().id() == asked && Instant::now() < until {
                self.rest(RETRY);
            }
        }
    }

    fn ask_for_confirmations(&self) {
        let routing = self.routing().clone();
        let current = routing.current();
        let all = routing.placements().iter().flat_map(|p| p.members());
        let mut peers: Vec<&NodeId> = all.filter(|node| *node != routing.me()).collect();
        peers.sort_unstable();
        peers.dedup();
        peers.retain(|node| !routing.is_gone(node));
        self.update_quorum();
        parallel_map(&peers, PARALLEL, |peer| {
            let asked_at = self.clock_ms();
            let confirmed = self.quorum_calls.call(&peer.location, |client| {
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

    /// Computes until when this node may serve.
    pub(crate) fn update_quorum(&self) {
        if self.routing().is_agreed() {
            // If an older node joins, the wait for confirmations begins again.
            self.quorum.lock().forget_loss();
            self.refuses_calls.store(false, Relaxed);
        }
        if !self.needs_confirmations() {
            return;
        }
        let (routing, silent) = (self.routing(), self.silent_locations());
        let mut quorum = self.quorum.lock();
        let until = quorum.until(self.clock_ms(), &routing, &silent);
        self.quorum_until.store(until, Relaxed);
        let refuses = quorum.is_lost(self.clock_ms(), until);
        drop(quorum);
        self.rebalance().set_quorum(self.has_quorum());
        match (self.refuses_calls.swap(refuses, Relaxed), refuses) {
            (false, true) => {
                warn!("this node does not reach more than half of the members: it stops")
            }
            (true, false) => warn!("this node reaches more than half of the members again"),
            _ => (),
        }
    }
}
