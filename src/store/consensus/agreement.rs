//! `Agreement`: what the consensus has decided, for threads that must not wait for its lock.

use std::sync::Arc;

use arc_swap::ArcSwapOption;

use super::state::LeaseStatus;
use crate::location::Location;
use crate::store::placement::NodeId;
use crate::sys::Instant;

/// The latest standing of this node. Only the driver replaces it, under its lock.
pub struct Agreement {
    /// The zero of the core's clock.
    started: Instant,
    standing: ArcSwapOption<LeaseStatus>,
}

impl Default for Agreement {
    fn default() -> Agreement {
        Agreement {
            started: Instant::now(),
            standing: ArcSwapOption::empty(),
        }
    }
}

impl Agreement {
    /// What the store acts on. None while it follows gossip. Never blocks.
    pub fn standing(&self) -> Option<Arc<LeaseStatus>> {
        self.standing.load_full()
    }

    /// May this process serve as `me` now? Never blocks.
    pub fn has_lease(&self, me: &NodeId) -> bool {
        let standing = self.standing.load();
        standing
            .as_ref()
            .is_some_and(|it| it.me.generation == me.generation && self.now() < it.lease_until)
    }

    /// The members out of reach, if this node has stopped for lack of them. Never blocks.
    pub fn awaited(&self) -> Vec<Location> {
        self.standing
            .load()
            .as_ref()
            .map_or_else(Vec::new, |it| it.awaited.clone())
    }

    /// The core's clock, in milliseconds.
    pub(super) fn now(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Publishes a standing, and returns the one before.
    pub(super) fn replace(&self, standing: Option<Arc<LeaseStatus>>) -> Option<Arc<LeaseStatus>> {
        self.standing.swap(standing)
    }
}
