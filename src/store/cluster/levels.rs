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
use crate::sys::{Instant, Mutex};

/// The time that an earlier release has to become a member, during which transactions stay paused.
const PAUSE: Duration = Duration::from_secs(10);

/// How long a peer of an earlier release counts although it is not a member. Its status can arrive before its gossip.
const GRACE: Duration = Duration::from_secs(1);

#[derive(Default)]
struct State {
    /// The peers whose statuses have stated a lower level than this release has.
    earlier: BTreeSet<ProcessId>,
    added_at: Option<Instant>,
    paused_at: Option<Instant>,
}

/// Shared between threads. No method blocks.
#[derive(Default)]
pub(crate) struct Levels {
    /// The lock is held only briefly.
    state: Mutex<State>,
    /// Spares the callers that lock while there is neither an earlier release nor a pause.
    has_state: AtomicBool,
}

impl Levels {
    /// Records the level in a status from `peer`.
    pub fn on_status(&self, peer: &ProcessId, level: Option<i32>) {
        if level >= Some(FEATURE_LEVEL) {
            return;
        }
        let mut state = self.state.lock();
        if state.earlier.insert(peer.clone()) {
            state.added_at = Some(Instant::now());
        }
        self.has_state.store(true, SeqCst);
    }

    pub fn pause_transactions(&self) {
        let mut state = self.state.lock();
        state.paused_at = Some(Instant::now());
        self.has_state.store(true, SeqCst);
    }

    /// Returns the lowest level among this node and its peers, apart from legacy nodes.
    pub fn lowest(&self, routing: &Routing) -> i32 {
        if self.holds(routing, |state| !state.earlier.is_empty()) {
            OLDEST_LEVEL
        } else {
            own_level()
        }
    }

    pub fn are_transactions_paused(&self, routing: &Routing) -> bool {
        self.holds(routing, |state| state.paused_at.is_some())
    }

    /// Brings the state up to date, and returns true if it meets `condition`. An empty state meets none.
    fn holds(&self, routing: &Routing, condition: impl FnOnce(&State) -> bool) -> bool {
        if !self.has_state.load(SeqCst) {
            return false;
        }
        let mut state = self.state.lock();
        // A node that is not settled may have a peer whose level it does not know yet.
        if routing.is_settled() {
            if state.added_at.is_none_or(|at| at.elapsed() >= GRACE) {
                state.earlier.retain(|peer| !routing.is_gone(peer));
            }
            // The member for which transactions were paused keeps them off from now on.
            let has_joined = state.earlier.iter().any(|peer| !routing.is_gone(peer));
            state
                .paused_at
                .take_if(|at| has_joined || at.elapsed() >= PAUSE);
        }
        let has_state = !state.earlier.is_empty() || state.paused_at.is_some();
        self.has_state.store(has_state, SeqCst);
        condition(&state)
    }
}
