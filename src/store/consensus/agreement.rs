//! `Agreement`: publishes the result of the consensus to threads that must not wait for its lock.

use std::sync::Arc;

use arc_swap::ArcSwapOption;

use super::state::LeaseStatus;
use crate::protocol::placement::ProcessId;
use crate::sys::Instant;

/// The latest lease status of this node. Only the driver replaces it, while holding the driver's lock.
pub struct Agreement {
    /// Time zero of the consensus clock, on which leases are measured.
    started: Instant,
    /// The milliseconds that this clock advances in a real one.
    pub(super) speed: u32,
    status: ArcSwapOption<LeaseStatus>,
}

impl Default for Agreement {
    fn default() -> Agreement {
        Agreement {
            started: Instant::now(),
            speed: 1,
            status: ArcSwapOption::empty(),
        }
    }
}

impl Agreement {
    /// Returns the agreement of a store on the log. A failed node stalls all of its writes, so the clock runs twice as
    /// fast, which halves the lease and all other times of the consensus.
    pub fn for_log() -> Agreement {
        Agreement {
            speed: 2,
            ..Agreement::default()
        }
    }

    /// Returns the current configuration and lease, or `None` while consensus is not in use. Never blocks.
    pub fn lease_status(&self) -> Option<Arc<LeaseStatus>> {
        self.status.load_full()
    }

    /// Returns true if this process holds a valid lease under the id `me`. Never blocks.
    pub fn has_lease(&self, me: &ProcessId) -> bool {
        // A removed node joins again under a new generation, and the caller may have got `me` before that.
        // The caller's routing snapshot is then out of date, so the new lease must not let it serve.
        self.status.load().as_ref().is_some_and(|status| {
            // Mutation: `self.now() < status.lease_until` → `status.lease_until > 0` fails `is_no_lease`.
            status.me.generation == me.generation && self.now() < status.lease_until
        })
    }

    /// Returns the time on the consensus clock, in milliseconds.
    pub(super) fn now(&self) -> u64 {
        (self.started.elapsed() * self.speed).as_millis() as u64
    }

    /// Publishes a new lease status and returns the previous status.
    pub(super) fn replace(&self, status: Option<Arc<LeaseStatus>>) -> Option<Arc<LeaseStatus>> {
        self.status.swap(status)
    }
}
