//! `Hangups`: remembers which peers have just closed a pooled connection.
//!
//! When a process exits, its kernel closes its connections and refuses new ones. A firewall that rejects packets
//! refuses new connections too, but it resets the open ones instead of closing them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::location::Location;
use crate::sys::{Instant, Mutex};

/// How long a hangup is remembered. The failure detector probes the peer well within this time.
const MEMORY: Duration = Duration::from_secs(1);

/// When each peer last closed a connection. The lock is held only briefly.
#[derive(Debug, Default)]
pub(crate) struct Hangups(Mutex<BTreeMap<Location, Instant>>);

impl Hangups {
    pub(super) fn record(&self, peer: &Location) {
        let mut all = self.0.lock();
        all.retain(|_, at| at.elapsed() < MEMORY);
        all.insert(peer.clone(), Instant::now());
    }

    /// Returns true if `peer` has just closed a connection.
    pub fn is_recent(&self, peer: &Location) -> bool {
        let at = self.0.lock().get(peer).copied();
        at.is_some_and(|at| at.elapsed() < MEMORY)
    }
}
