//! `Admission`: limits the long polls that wait on this node, and the long polls that it makes at its peers.
//!
//! Each long poll holds a connection and a thread. The limits are fractions of the server's connection limits,
//! which follow the file descriptors and threads that the process may have. Watchers thus leave room for reads,
//! writes and gossip, both here and at the peers.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use crate::base::location::Location;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::StoreSyncClient;
use crate::node::Node;
use crate::protocol::types::{Client, WAIT_TIMEOUTS};
use crate::rpc::limits::ServerLimits;
use crate::rpc::pool::Pool;
use crate::sys::{Mutex, shares};

/// Shared between threads.
pub(crate) struct Admission {
    node: Node,
    /// The connections for long polls at other nodes. They are not part of `Peers`, because the watchdog and
    /// the health checks would take each long poll for a slow call.
    pub long_polls: Pool<Client>,
    /// The number of permits for each purpose. The lock is held only to count.
    permits: Mutex<BTreeMap<Purpose, usize>>,
    is_closed: AtomicBool,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Purpose {
    Watching,
    Following,
    QueueingFrom(IpAddr),
    ForwardingTo(Location),
}

/// Counts one long poll until it is dropped.
pub(crate) struct Permit<'a> {
    admission: &'a Admission,
    purpose: Purpose,
}

impl Admission {
    pub fn new(node: &Node) -> Arc<Admission> {
        let dialer = node.member_dialer();
        Arc::new(Admission {
            node: node.clone(),
            long_polls: Pool::new(dialer, StoreSyncClient::new, WAIT_TIMEOUTS),
            permits: Mutex::default(),
            is_closed: AtomicBool::new(false),
        })
    }

    /// Admits a watcher's long poll that waits on this node.
    pub fn admit_call(&self) -> Result<Permit<'_>, StoreError> {
        let max = self.limits().max_connections.div_ceil(2);
        self.take(Purpose::Watching, max)
            .ok_or_else(|| over_limit(max, "waiting watchers"))
    }

    /// Admits a waiter for a lock. With more waiters than their host may have connections, they would keep evicting
    /// each other's connections. A holder on the same host would lose its connections too.
    pub fn admit_waiter(&self, host: IpAddr) -> Result<Permit<'_>, StoreError> {
        let max = self
            .limits()
            .max_from(host)
            .unwrap_or(usize::MAX)
            .div_ceil(2);
        self.take(Purpose::QueueingFrom(host), max)
            .ok_or_else(|| over_limit(max, &format!("waiters from {host}")))
    }

    /// Admits the long poll of another node's feed. It has a limit of its own, so that the watchers of this node
    /// cannot keep changes from the watchers of other nodes.
    pub fn admit_follower(&self) -> Result<Permit<'_>, StoreError> {
        let max = self.max_logs();
        self.take(Purpose::Following, max)
            .ok_or_else(|| over_limit(max, "prefixes that the cluster watches"))
    }

    /// Admits a long poll that this node forwards to `peer`.
    pub fn admit_forwarding(&self, peer: &Location) -> Result<Permit<'_>, StoreError> {
        let max = self.max_per_peer();
        self.take(Purpose::ForwardingTo(peer.clone()), max)
            .ok_or_else(|| over_limit(max, &format!("watchers that it forwards to {peer}")))
    }

    /// Returns how many long polls of each of the two kinds this node may make at one peer. Together they stay
    /// below the peer's limit for one address, and within the descriptors that are reserved for outgoing calls.
    pub fn max_per_peer(&self) -> usize {
        let members = self.node.ring().len();
        let limits = self.limits();
        let by_descriptors = limits.max_connections / 10 / members.saturating_sub(1).max(1);
        by_descriptors.min(limits.max_per_address * 2 / 5).max(1)
    }

    /// Returns for how many feeds this node has threads. A feed takes one for each member.
    pub fn max_feeds_by_threads(&self) -> usize {
        shares().followers.limit() / self.node.ring().len().max(1)
    }

    /// Returns for how many prefixes this node may log its commits. That is twice as many as all members may
    /// have feeds, because a log outlives its feed.
    pub fn max_logs(&self) -> usize {
        2 * self.max_per_peer() * self.node.ring().len().max(1)
    }

    /// Returns the number of long polls that are waiting on this node.
    pub fn waiting_calls(&self) -> usize {
        let permits = self.permits.lock();
        let count = |purpose| permits.get(&purpose).copied().unwrap_or(0);
        count(Purpose::Watching) + count(Purpose::Following)
    }

    /// Makes [`check_open`](Admission::check_open) fail from now on.
    pub fn close(&self) {
        self.is_closed.store(true, SeqCst);
    }

    /// Checks that this node is not shutting down. A long poll must call this before each wait.
    pub fn check_open(&self) -> Result<(), StoreError> {
        if self.is_closed.load(SeqCst) {
            let reason = "this node is shutting down; try another node";
            return Err(RefusalKind::Unavailable.because(reason));
        }
        Ok(())
    }

    /// Ends the long polls that this node is making at its peers.
    pub fn interrupt_long_polls(&self) {
        for peer in self.long_polls.slow(Duration::ZERO) {
            self.long_polls.close_all(&peer);
        }
    }

    fn limits(&self) -> &ServerLimits {
        self.node.endpoint().server().limits()
    }

    fn take(&self, purpose: Purpose, max: usize) -> Option<Permit<'_>> {
        let mut permits = self.permits.lock();
        let count = permits.entry(purpose.clone()).or_default();
        if *count >= max {
            return None;
        }
        *count += 1;
        Some(Permit {
            admission: self,
            purpose,
        })
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut permits = self.admission.permits.lock();
        match permits.get_mut(&self.purpose) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = permits.remove(&self.purpose),
        }
    }
}

/// Returns the refusal of a watcher for which there is no room. `what` names the things that are limited.
pub(crate) fn over_limit(max: usize, what: &str) -> StoreError {
    RefusalKind::OverLimit.because(format!(
        "this node has reached its limit of {max} {what}; watch one prefix instead of many keys or \
         prefixes, or raise --max-connections and --max-connections-per-ip on all nodes, and any limit of \
         the host that their logs name at startup"
    ))
}
