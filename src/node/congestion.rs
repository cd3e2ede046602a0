//! Congestion: several members accept this node's connections, but reply too late.
//!
//! A kernel accepts connections even for a process that gets no processor time. One such member may hang, but if many
//! are late at once, the cause is more likely one that they share: an overloaded host, or this node's own link. Each
//! timeout would then start probes, detours and health checks, whose calls make yet more calls late. The cluster
//! would never recover from that.
//!
//! A congested node therefore waits longer before it concludes that a member has failed, and makes no calls to find
//! out why others are slow. Waiting longer is always safe. If the members really hang, it only delays their removal.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Node;
use crate::error::Error;
use crate::location::Location;
use crate::membership::config::CALL_TIMEOUT;
use crate::sys::{Instant, Mutex};

/// A congested node multiplies its timeouts by this factor.
pub(crate) const PATIENCE: u32 = 4;

/// A node is congested if this many members are late. In a smaller cluster, all other members must be late, and
/// there must be at least two of them.
const LATE_MEMBERS: usize = 4;

/// A late call counts for this long, and the congestion lasts this long after the last sign of it.
const MEMORY: Duration = Duration::from_secs(5);

/// The recent signs of congestion. The lock is held only briefly.
#[derive(Default)]
pub(super) struct Congestion(Mutex<Signs>);

#[derive(Default)]
struct Signs {
    /// When each member was last late.
    late: BTreeMap<Location, Instant>,
    /// When enough members were last late at once.
    congested_at: Option<Instant>,
}

impl Node {
    /// Returns true if several members have recently accepted this node's connections but replied too late.
    pub(crate) fn is_congested(&self) -> bool {
        let congested_at = self.shared.congestion.0.lock().congested_at;
        congested_at.is_some_and(|at| at.elapsed() < MEMORY)
    }

    /// Returns the timeout that applies at present instead of `usual`.
    pub(super) fn patient(&self, usual: Duration) -> Duration {
        if self.is_congested() {
            usual * PATIENCE
        } else {
            usual
        }
    }

    /// Records that an exchange with `peer` over a new connection has ended after `time`, possibly with an error.
    pub(super) fn record_exchange(&self, peer: &Location, time: Duration, error: Option<&Error>) {
        let is_late = match error {
            // The time that the distance to a member explains is no sign of congestion.
            None => {
                let fastest = self.read(|membership| membership.fastest_exchange(peer));
                fastest.is_some_and(|fastest| time >= fastest + CALL_TIMEOUT)
            }
            Some(error) => matches!(error, Error::Timeout(..)),
        };
        let ring = self.ring();
        if !is_late || !ring.contains(peer) {
            return;
        }
        let mut signs = self.shared.congestion.0.lock();
        signs
            .late
            .retain(|member, at| at.elapsed() < MEMORY && ring.contains(member));
        signs.late.insert(peer.clone(), Instant::now());
        if signs.late.len() >= (ring.len() - 1).clamp(2, LATE_MEMBERS) {
            signs.congested_at = Some(Instant::now());
        }
    }
}
