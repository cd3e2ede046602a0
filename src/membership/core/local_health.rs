//! `LocalHealth`: a node's answer to the question "am I the slow one?".
//!
//! To a slow node, all other nodes seem slow. If it believed that, its suspicions, detours and health checks would add
//! to the load until the cluster fell apart. Each node therefore keeps one score of the signs that the fault is its own
//! (the local health multiplier of Lifeguard: Dadgar, Phillips and Currey, 2018).
//!
//! | sign | effect on the score |
//! |---|---|
//! | The process was paused, had to refute a suspicion, got no reply from any helper, or answered itself late. | +1 |
//! | Several members accept connections but reply late. They probably share a host, or this node's link. | the worst |
//! | A probe was answered in time. | -1 |
//!
//! The time that a silent member gets is multiplied by the node's [`patience`](LocalHealth::patience). Waiting longer
//! is always safe, and only delays the removal of a member that has really failed. At the worst score the node is
//! *overloaded*. It then also waits longer for each reply, and makes no calls to find out why others are slow.
//!
//! No patience is enough for a node that is *unheard*: members call it, but none of its own calls is answered. Such a
//! node judges nobody.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::location::Location;
use crate::membership::config::{LATE_MEMORY, MAX_PATIENCE, ONE_WAY_TIME};

const WORST_SCORE: u32 = MAX_PATIENCE - 1;

/// This many late members are a sign about this node. In a smaller cluster, all other members must be late, and there
/// must be at least two of them.
const LATE_MEMBERS: usize = 4;

/// The signs that this node is at fault. All times are monotonic.
#[derive(Debug, Clone, Default)]
pub(super) struct LocalHealth {
    score: u32,
    /// When each member was last late.
    late: BTreeMap<Location, Duration>,
    /// When this node made the latest call that was answered.
    answered_at: Duration,
    /// True if a call has failed since then.
    is_failing: bool,
    /// When a member last called this node while its own calls were failing.
    called_at: Option<Duration>,
}

impl LocalHealth {
    /// Records a sign that this node may be slow.
    pub fn degrade(&mut self) {
        self.score = WORST_SCORE.min(self.score + 1);
    }

    /// Records that `peer` has accepted a connection but has not replied in time. The ring has this many `members`.
    pub fn on_late_reply(&mut self, now: Duration, peer: &Location, members: usize) {
        self.late.insert(peer.clone(), now);
        if self.are_several_late(now, members) {
            self.score = WORST_SCORE;
        }
    }

    /// Records that a probe has been answered in time.
    pub fn on_timely_reply(&mut self, now: Duration, members: usize) {
        if !self.are_several_late(now, members) {
            self.score = self.score.saturating_sub(1);
        }
    }

    fn are_several_late(&mut self, now: Duration, members: usize) -> bool {
        self.late.retain(|_, at| now < *at + LATE_MEMORY);
        self.late.len() >= members.saturating_sub(1).clamp(2, LATE_MEMBERS)
    }

    /// Records that the call which this node made at `called_at` has been answered, however late.
    pub fn on_answer(&mut self, called_at: Duration) {
        self.answered_at = self.answered_at.max(called_at);
        (self.is_failing, self.called_at) = (false, None);
    }

    /// Records that a call to a member has failed.
    pub fn on_failure(&mut self) {
        self.is_failing = true;
    }

    /// Records that a member has called this node.
    pub fn on_call(&mut self, now: Duration) {
        if self.is_failing {
            self.called_at = Some(now);
        }
    }

    /// Returns the factor by which this node lengthens the time that a silent member gets.
    pub fn patience(&self) -> u32 {
        self.score + 1
    }

    pub fn is_overloaded(&self) -> bool {
        self.score == WORST_SCORE
    }

    /// Returns true if members call this node, but none of its own calls is answered.
    pub fn is_unheard(&self, now: Duration) -> bool {
        let is_called = self.called_at.is_some_and(|at| now < at + ONE_WAY_TIME);
        is_called && now >= self.answered_at + ONE_WAY_TIME
    }
}
