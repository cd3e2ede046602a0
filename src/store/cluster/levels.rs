//! `Levels`: knows whether all members understand transactions.
//!
//! A node of version 0.1.3 would show an intent to its clients. Transactions therefore run only while no such node is
//! a member. Before one may join, they are paused at all members, which then remove what transactions have stored
//! (see [`releases`](super::releases)).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use crate::protocol::features::{FEATURE_LEVEL, OLDEST_LEVEL, own_level};
use crate::protocol::placement::ProcessId;
use crate::store::rebalance::Routing;
use crate::sys::{ArcSwap, Instant, Mutex};

/// The time that an earlier release has to become a member, during which transactions stay paused.
pub(super) const PAUSE: Duration = Duration::from_secs(10);

#[derive(Default)]
struct State {
    /// The peers whose statuses have stated a lower level than this release has. They need not be members.
    earlier: BTreeSet<ProcessId>,
    paused_at: Option<Instant>,
}

impl State {
    fn has_earlier_member(&self, routing: &Routing) -> bool {
        self.earlier.iter().any(|peer| !routing.is_gone(peer))
    }
}

/// Shared between threads. No method blocks.
#[derive(Default)]
pub(crate) struct Levels {
    /// The lock is held only briefly.
    state: Mutex<State>,
    /// Spares the callers that lock while there is neither an earlier release nor a pause.
    has_state: AtomicBool,
    /// True if this primary may be replicating an intent or a commit record. Only a pause can make it false again.
    pub has_begun_steps: AtomicBool,
}

impl Levels {
    /// Records the level in a status from `peer`.
    pub fn on_status(&self, peer: &ProcessId, level: Option<i32>) {
        if level < Some(FEATURE_LEVEL) {
            let mut state = self.state.lock();
            state.earlier.insert(peer.clone());
            self.has_state.store(true, SeqCst);
        }
    }

    pub fn pause_transactions(&self) {
        let mut state = self.state.lock();
        state.paused_at = Some(Instant::now());
        self.has_state.store(true, SeqCst);
    }

    /// Returns the lowest level among this node and its recent peers, apart from legacy nodes.
    pub(super) fn lowest(&self, routing: &ArcSwap<Routing>) -> i32 {
        if self.holds(routing, |state, _| !state.earlier.is_empty()) {
            OLDEST_LEVEL
        } else {
            own_level()
        }
    }

    /// Returns true if a present member is known to run an earlier release.
    pub(super) fn has_earlier_member(&self, routing: &ArcSwap<Routing>) -> bool {
        own_level() < FEATURE_LEVEL || self.holds(routing, State::has_earlier_member)
    }

    pub(super) fn are_transactions_paused(&self, routing: &ArcSwap<Routing>) -> bool {
        self.holds(routing, |state, _| state.paused_at.is_some())
    }

    /// Brings the state up to date, and returns true if it meets `condition`. An empty state meets none.
    fn holds(
        &self,
        routing: &ArcSwap<Routing>,
        condition: impl FnOnce(&State, &Routing) -> bool,
    ) -> bool {
        if !self.has_state.load(SeqCst) {
            return false;
        }
        // The routing is loaded under the lock, because an older one could make a new member look gone.
        let mut state = self.state.lock();
        let routing = routing.load();
        // A node that is not settled may have a peer whose level it does not know yet.
        if routing.is_settled() {
            state.earlier.retain(|peer| !routing.is_gone(peer));
            // The member for which transactions were paused keeps them off from now on.
            let has_joined = !state.earlier.is_empty();
            state
                .paused_at
                .take_if(|at| has_joined || at.elapsed() >= PAUSE);
        }
        let has_state = !state.earlier.is_empty() || state.paused_at.is_some();
        self.has_state.store(has_state, SeqCst);
        condition(&state, &routing)
    }
}
