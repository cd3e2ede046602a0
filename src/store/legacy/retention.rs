//! `Retention`: keeps tombstones for an hour while a legacy node may return.
//!
//! A legacy node vets nothing. If it has missed a deletion, only the tombstone shows that its value is outdated.

use std::time::Duration;

use crate::membership::Member;
use crate::node::Node;
use crate::sys::{Instant, Mutex};

/// The age at which a tombstone may go, and how long that applies after the last legacy node was a member.
pub(crate) const LEGACY_RETENTION: Duration = Duration::from_secs(3_600);

/// The lock is held only briefly.
#[derive(Default)]
pub(crate) struct Retention(Mutex<End>);

/// None before the first update.
#[derive(Default)]
struct End(Option<Instant>);

impl Retention {
    /// Notes whether a legacy node is a member, and returns true if the retention applies. Call this regularly.
    pub fn update(&self, node: &Node) -> bool {
        // A new process cannot tell for how long a legacy node has been down.
        let is_first = self.0.lock().0.is_none();
        let has_legacy =
            node.has_legacy() || (is_first && node.members().iter().any(Member::is_legacy));
        let (mut end, now) = (self.0.lock(), Instant::now());
        if has_legacy {
            end.0 = Some(now + LEGACY_RETENTION);
        }
        now < *end.0.get_or_insert(now)
    }

    /// Returns for how much longer the retention applies if no legacy node is a member from now on.
    pub fn time_left(&self) -> Duration {
        let end = self.0.lock().0;
        end.map_or(Duration::ZERO, |end| {
            end.saturating_duration_since(Instant::now())
        })
    }

    /// Handles an operator's promise that the former members will not return.
    pub fn end(&self) {
        self.0.lock().0 = Some(Instant::now());
    }
}
