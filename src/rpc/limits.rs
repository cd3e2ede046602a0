//! [`ServerLimits`] sets the limits that a server imposes on its peers.

use std::net::IpAddr;
use std::time::Duration;

use crate::rpc::message::MAX_MESSAGE;

/// The longest HTTP request accepted, in bytes.
pub const MAX_REQUEST: usize = 8 * 1024;

/// The limits of one server.
#[derive(Debug, Clone)]
pub struct ServerLimits {
    /// The maximum number of open connections, which must be at least 1. When another connection
    /// arrives, the server evicts the connections that have been idle longest.
    pub max_connections: usize,
    /// The maximum number of open connections from one remote address.
    pub max_per_address: usize,
    /// The maximum number of open connections from one loopback address, which all local clients share.
    pub max_per_loopback: usize,
    /// How long a connection may be idle between calls.
    pub idle_timeout: Duration,
    /// How long a connection may be idle before its first call. Only applies if it is shorter than
    /// `idle_timeout`.
    pub first_call_timeout: Duration,
    /// How long a TLS handshake may take.
    pub handshake_timeout: Duration,
    /// How long a message may stall once it has started to arrive, and how long the peer may stall while
    /// it reads a reply. A transfer stalls when it falls behind 8 KiB a second. Idle timeouts are also checked at
    /// this interval.
    pub message_timeout: Duration,
    /// The largest incoming message, in bytes.
    pub max_message: usize,
    /// How long a stopping server waits for calls in progress.
    pub drain_timeout: Duration,
}

impl Default for ServerLimits {
    fn default() -> ServerLimits {
        ServerLimits {
            max_connections: 10_000,
            max_per_address: 1_000,
            max_per_loopback: 10_000,
            idle_timeout: Duration::from_mins(10),
            first_call_timeout: Duration::from_mins(1),
            handshake_timeout: Duration::from_secs(10),
            message_timeout: Duration::from_secs(20),
            max_message: MAX_MESSAGE,
            drain_timeout: Duration::from_secs(5),
        }
    }
}

impl ServerLimits {
    /// Returns the connection limit for `address`, or `None` if it is not below the overall limit.
    pub(crate) fn max_from(&self, address: IpAddr) -> Option<usize> {
        let max = if address.to_canonical().is_loopback() {
            self.max_per_loopback
        } else {
            self.max_per_address
        };
        (max < self.max_connections).then_some(max)
    }

    /// How long a single read of a socket may block.
    pub(crate) fn read_timeout(&self) -> Duration {
        self.message_timeout
            .min(self.idle_timeout)
            .min(self.first_call_timeout)
    }
}

/// Returns the limits for an HTTP server. They allow for browsers, which keep a few connections open
/// for each page.
pub fn http_limits() -> ServerLimits {
    ServerLimits {
        max_connections: 1_000,
        max_per_address: 200,
        max_per_loopback: 1_000,
        idle_timeout: Duration::from_mins(1),
        first_call_timeout: Duration::from_secs(10),
        handshake_timeout: Duration::from_secs(5),
        message_timeout: Duration::from_secs(5),
        max_message: MAX_REQUEST,
        drain_timeout: Duration::from_secs(1),
    }
}
