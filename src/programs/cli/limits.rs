//! `LimitOptions`: limits on the connections and messages that a node accepts. The connection limit is adjusted
//! to the number of file descriptors that the process may open.

use std::time::Duration;

use clap::Args;
use log::warn;
use nix::sys::resource::{Resource, getrlimit, rlim_t, setrlimit};

use super::size_in;
use crate::rpc::limits::ServerLimits;

/// The smallest allowed `--max-message-size`. It leaves ample room for the gossip messages of a large cluster.
const MIN_MESSAGE_SIZE: usize = 1024 * 1024;

/// One in this many file descriptors is reserved for listeners, the log and the node's outgoing calls. If the
/// node could not make calls, the other nodes would declare it down.
const RESERVE: u64 = 4;

/// The options that limit the connections and messages that a node accepts.
#[derive(Debug, Args)]
pub struct LimitOptions {
    /// Maximum number of open connections
    ///
    /// Above this limit, the node closes the connections that have been idle the longest. The node needs
    /// about four file descriptors for every three connections, and a thread for each Thrift connection. It
    /// lowers the limit if the operating system does not allow that many.
    #[arg(long, value_name = "N", default_value_t = ServerLimits::default().max_connections as u32,
        value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    max_connections: u32,

    /// Maximum connections from one IP address [default: 1000]
    ///
    /// For IPv6, a whole /64 network counts as one address. All local clients share the loopback address,
    /// so by default only --max-connections limits that address. If you set this option, it applies to the
    /// loopback address too.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    max_connections_per_ip: Option<u32>,

    /// Close a connection that is idle this long [default: 600]
    ///
    /// A new connection is closed after at most 60 seconds if it has not made its first call. An authenticated
    /// Redis client is closed only if you set this option, and a subscriber never is.
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    idle_timeout: Option<u64>,

    /// Close a connection that stalls this long
    ///
    /// This applies while the node receives one request or sends one reply. A transfer stalls when it falls behind
    /// 8 KiB a second.
    #[arg(long, value_name = "SECONDS", default_value_t = ServerLimits::default().message_timeout.as_secs(),
        value_parser = clap::value_parser!(u64).range(1..=3_600))]
    message_timeout: u64,

    /// Largest incoming message, such as 4mb
    ///
    /// The node closes a connection that sends a larger message. Use the same value on all nodes.
    #[arg(long, value_name = "SIZE", default_value_t = ServerLimits::default().max_message,
        value_parser = size_in(MIN_MESSAGE_SIZE..=ServerLimits::default().max_message))]
    max_message_size: usize,
}

impl LimitOptions {
    /// Returns the maximum size of a message, in bytes.
    pub fn max_message(&self) -> usize {
        self.max_message_size
    }

    /// Returns the idle timeout, if the operator has set one.
    pub(super) fn idle_timeout(&self) -> Option<Duration> {
        self.idle_timeout.map(Duration::from_secs)
    }

    /// Returns the limits for the node's server. Raises the soft limit on file descriptors if the connections
    /// need more, and lowers the connection limit if that is not possible.
    pub(super) fn server_limits(&self) -> ServerLimits {
        let max_connections = available_connections(u64::from(self.max_connections)) as usize;
        let per_ip = self.max_connections_per_ip.map(|max| max as usize);
        let default = ServerLimits::default();
        ServerLimits {
            max_connections,
            max_per_address: per_ip.unwrap_or(default.max_per_address),
            max_per_loopback: per_ip.unwrap_or(max_connections),
            idle_timeout: self.idle_timeout().unwrap_or(default.idle_timeout),
            message_timeout: Duration::from_secs(self.message_timeout),
            max_message: self.max_message(),
            ..default
        }
    }
}

/// Makes room for this many ports with the same limits. If the file descriptors do not suffice, each port gets an equal
/// share, so that the clients of one port cannot lock the other nodes out.
pub(super) fn fit_ports(ports: usize, limits: &mut ServerLimits) {
    let available = available_connections((ports * limits.max_connections) as u64);
    limits.max_connections = (available as usize / ports).max(1);
}

/// Returns how many of the `wanted` connections the process has enough file descriptors for.
fn available_connections(wanted: u64) -> u64 {
    let raised = raise_descriptors(descriptors_for(wanted))
        .inspect_err(|e| warn!("cannot read or raise the limit on file descriptors: {e}"));
    let Ok(descriptors) = raised else {
        return wanted;
    };
    let available = wanted.min(connections_with(descriptors));
    if available < wanted {
        warn!(
            "accepting at most {available} connections instead of {wanted}, because the hard limit of \
             this process is {descriptors} file descriptors; raise it with `ulimit -n` to accept more"
        );
    }
    available
}

/// Returns the number of file descriptors that this many connections need, including the reserve.
fn descriptors_for(connections: u64) -> u64 {
    connections + connections / (RESERVE - 1) + RESERVE
}

/// Returns the number of connections that this many file descriptors allow.
fn connections_with(descriptors: u64) -> u64 {
    (descriptors - descriptors / RESERVE).max(1)
}

/// Raises the soft limit of file descriptors to `wanted`, or to the hard limit if that is lower.
/// Returns the soft limit, which may have been higher already.
#[allow(clippy::useless_conversion)] // `rlim_t` is `u64` on some systems and `u32` on others.
pub(crate) fn raise_descriptors(wanted: u64) -> nix::Result<u64> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let wanted = rlim_t::try_from(wanted).unwrap_or(rlim_t::MAX);
    let raised = wanted.min(hard).max(soft);
    setrlimit(Resource::RLIMIT_NOFILE, raised, hard)?;
    Ok(raised.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_descriptors_for_some_connections_suffice_for_them() {
        for wanted in (1..2000).chain([10_000, 1_000_000]) {
            let descriptors = descriptors_for(wanted);
            assert!(connections_with(descriptors) >= wanted, "{wanted}");
            assert!(descriptors - wanted >= wanted / 3, "no reserve at {wanted}");
        }
        assert_eq!(connections_with(1024), 768);
        assert_eq!(connections_with(1), 1);
    }
}
