//! `PartitionGuard`: what a node refuses because other members are not there.
//!
//! * Every call, on the side of a split that stops, and while a restart from disks waits for members.
//! * To say that a key is missing, while so many members are out of reach that they may have all its copies.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use log::warn;

use super::confirmations::Confirmations;
use crate::location::Location;
use crate::plural::counted;
use crate::refusal::{RefusalKind, StoreError};
use crate::store::cluster::throttle::Throttle;
use crate::store::cluster::view::View;
use crate::store::consensus::waits_for;
use crate::store::placement::NodeId;
use crate::store::rebalance::Routing;
use crate::sys::{Instant, Mutex};

/// How long it takes at most to find out that the process of a member that is down has ended, if a member on
/// its host can tell.
const PROOF_TIME: Duration = Duration::from_millis(500);

/// Why a node without a quorum refuses.
const STOPPED: &str = "this node does not reach more than half of the members, and the network stops in a \
                       split: ask a node on the other side";

/// How long a node that starts gives the members that it knew to answer. Until it has heard them, a
/// network that runs looks the same as one that has ended.
const SEARCH_TIME: Duration = Duration::from_secs(3);

/// Decides whether a call of a client is admitted. Shared by threads.
pub(crate) struct PartitionGuard {
    view: Arc<View>,
    throttle: Arc<Throttle>,
    confirmations: Arc<Confirmations>,
    /// How many members there were when none was out of reach. 0 before this node has a list of placements.
    members_before_split: AtomicUsize,
    /// Those members. Held to compare and replace them.
    counted: Mutex<BTreeSet<Location>>,
    /// Until then the members that this node knew have time to answer before it calls them missing.
    searches_until: OnceLock<Instant>,
}

impl PartitionGuard {
    pub fn new(
        view: &Arc<View>,
        throttle: &Arc<Throttle>,
        confirmations: &Arc<Confirmations>,
    ) -> Arc<PartitionGuard> {
        Arc::new(PartitionGuard {
            view: view.clone(),
            throttle: throttle.clone(),
            confirmations: confirmations.clone(),
            members_before_split: AtomicUsize::default(),
            counted: Mutex::default(),
            searches_until: OnceLock::default(),
        })
    }

    /// Counts a client's call. May this node keep its caller waiting? Blocks only just after the start.
    ///
    /// # Errors
    /// Too few members have confirmed it for a second, or are there to restore the network.
    pub fn admit_call(&self) -> Result<(), StoreError> {
        self.throttle.record_call();
        let is_agreed = self.view.routing().is_agreed();
        if is_agreed && let awaited @ [_, ..] = &self.view.agreement.awaited()[..] {
            return Err(
                RefusalKind::Unavailable.because(format!("{STOPPED}; {}", waits_for(awaited)))
            );
        }
        self.check_restore()?;
        match !is_agreed && self.confirmations.are_lost() {
            false => Ok(()),
            true => Err(RefusalKind::Unavailable.because(STOPPED)),
        }
    }

    /// May this node say that a key is missing?
    ///
    /// # Errors
    /// Enough members are out of reach to hold all copies of it.
    pub fn check_missing(&self) -> Result<(), StoreError> {
        let out_of_reach = self.view.node.out_of_reach_count();
        // There were no more copies than members.
        let copies = self.members_before_split.load(Relaxed).max(1);
        let routing = self.view.routing();
        // Where members are agreed upon, nobody answers for such a key.
        match routing.replicas().filter(|_| !routing.is_agreed()) {
            Some(replicas) if out_of_reach >= replicas.min(copies) => Err(RefusalKind::Unavailable.because(format!(
                "keys may be on the other side of a split, at {} out of reach (see storestatus)",
                counted(out_of_reach, "member")
            ))),
            _ => Ok(()),
        }
    }

    /// [`check_missing`](PartitionGuard::check_missing) for a caller that can wait. While a member has just gone
    /// out of reach its process may have ended, and is no reason to refuse then.
    pub fn wait_for_missing(&self, deadline: Instant) -> Result<(), StoreError> {
        let is_new = |(_, time): &(Location, Duration)| *time < PROOF_TIME;
        while self.check_missing().is_err()
            && self.view.node.out_of_reach().iter().any(is_new)
            && self.view.pause_until(deadline)
        {}
        self.check_missing()
    }

    /// Remembers how many members there were before one of them went out of reach. A node that has not
    /// settled since counts those of the last settled placement that it has heard of.
    pub fn remember_members(&self, routing: &Routing) {
        let Some(read) = routing.read_placement() else {
            return;
        };
        let members: BTreeSet<_> = read.members().map(|node| node.location.clone()).collect();
        let (out_of_reach, mut counted) = (self.view.out_of_reach(), self.counted.lock());
        if counted.is_empty() {
            counted.extend(members.into_iter().chain(out_of_reach));
        } else if routing.is_settled() && (out_of_reach.is_empty() || counted.is_subset(&members)) {
            *counted = members;
        }
        self.members_before_split.store(counted.len(), Relaxed);
    }

    /// Are more than half of the members out of reach?
    pub fn is_smaller_side(&self) -> bool {
        2 * self.view.node.out_of_reach_count() > self.members_before_split.load(Relaxed)
    }

    /// Tells which members are missing to restore the network, if they are others than before.
    pub fn tell_missing(&self, told: &mut Vec<NodeId>) {
        let routing = self.view.routing();
        if routing.missing() != told.as_slice() && Instant::now() >= self.end_of_search() {
            *told = routing.missing().to_vec();
            if !told.is_empty() {
                warn!("{}", waiting_for(told));
            }
        }
    }

    /// Does the network run, or can it be restored? Blocks until the end of the search at most.
    ///
    /// # Errors
    /// Too many members are missing.
    fn check_restore(&self) -> Result<(), StoreError> {
        loop {
            let missing = self.view.routing().missing().to_vec();
            if missing.is_empty() {
                return Ok(());
            }
            if !self.view.pause_until(self.end_of_search()) {
                return Err(RefusalKind::Unavailable.because(waiting_for(&missing)));
            }
        }
    }

    /// When the members that have not answered are called missing.
    fn end_of_search(&self) -> Instant {
        *self
            .searches_until
            .get_or_init(|| Instant::now() + SEARCH_TIME)
    }
}

/// Why nobody is served while these members are missing.
fn waiting_for(missing: &[NodeId]) -> String {
    let nodes = missing.iter().map(|node| node.location.to_string());
    format!(
        "the network starts again from its disks and waits for more of its members: start {} (or \
         see --force-bootstrap)",
        nodes.collect::<Vec<_>>().join(", ")
    )
}
