//! Adapts a node to its host's limits on threads. File descriptors are handled in `limits`.

use log::{Level, log, warn};

use crate::node::endpoint::BindOptions;
use crate::rpc::limits::http_limits;
use crate::sys::{ThreadLimit, raise_thread_limit, shares};

/// The threads that a store node has without any peers or clients, rounded up.
const FIXED_THREADS: usize = 32;

/// The fewest threads that can be divided into useful shares.
const MIN_THREADS: usize = 96;

/// With this many threads, a node that has lowered no limit keeps to the original's log lines.
const AMPLE_THREADS: usize = 10_000;

/// The ports that a node has besides its Thrift port.
#[derive(Clone, Copy)]
struct Ports {
    has_http: bool,
    has_redis: bool,
}

/// A division of the threads. [`Shares`](crate::sys::Shares) describes the fields that it has too.
#[derive(Debug)]
struct Division {
    /// The threads that no share gets.
    reserve: usize,
    http: usize,
    redis: usize,
    followers: usize,
    helpers: usize,
    thrift: usize,
    thrift_clients: usize,
    /// The most open Thrift connections. It is below `thrift_clients`, so that a new client need not wait for the
    /// thread of the connection that it has evicted.
    connections: usize,
}

impl Division {
    /// Gives each use a fraction of the threads, up to what it can use well, and the rest to the Thrift port.
    fn of(threads: usize, ports: Ports) -> Division {
        let threads = threads.max(MIN_THREADS);
        let reserve = (FIXED_THREADS + threads / 8).min(384);
        let shared = threads - reserve;
        let http = if ports.has_http {
            (shared / 10).min(1_100)
        } else {
            0
        };
        let redis = if ports.has_redis {
            (shared / 6).min(1_280)
        } else {
            0
        };
        let (followers, helpers) = (shared / 9, (shared / 24).min(256));
        let thrift = shared - http - redis - followers - helpers;
        let thrift_clients = thrift - (thrift / 4).min(256);
        let connections = thrift_clients - (thrift / 16).min(64);
        Division {
            reserve,
            http,
            redis,
            followers,
            helpers,
            thrift,
            thrift_clients,
            connections,
        }
    }

    fn apply(&self) {
        let shares = shares();
        shares.thrift.set_limit(self.thrift);
        shares.thrift_clients.set_limit(self.thrift_clients);
        shares.followers.set_limit(self.followers);
        shares.helpers.set_limit(self.helpers);
        shares.redis.set_limit(self.redis);
        // A program may still add an HTTP address to its `BindOptions`.
        if self.http > 0 {
            shares.http.set_limit(self.http);
        }
    }

    fn describe(&self, connections: usize) -> String {
        let mut text = format!("{connections} Thrift connections, ");
        if self.http > 0 {
            text += &format!(
                "{} HTTP connections, ",
                self.http.min(http_limits().max_connections)
            );
        }
        if self.redis > 0 {
            text += &format!("{} Redis workers, ", self.redis);
        }
        let reserve = self.reserve + self.thrift - self.thrift_clients;
        format!("{text}and a reserve of {reserve} threads for the cluster")
    }
}

/// Divides the threads that the host allows, lowers the Thrift port's connection limit to fit, and logs the result.
/// A Redis port must be bound already, so that it keeps its own connection limit.
pub(crate) fn fit_to_threads(options: &mut BindOptions, has_redis: bool) {
    let Some(ThreadLimit { threads, setting }) = raise_thread_limit() else {
        return;
    };
    let has_http = options.http.is_some();
    let division = Division::of(
        threads,
        Ports {
            has_http,
            has_redis,
        },
    );
    division.apply();
    let wanted = options.limits.max_connections;
    let connections = wanted.min(division.connections);
    options.limits.max_connections = connections;
    shares().lobby.set_limit(wanted - connections);
    // The defaults of Linux cost a node with all three ports a quarter of its connections, which deserves no warning.
    let level = if connections < wanted * 2 / 3 {
        Level::Warn
    } else if connections < wanted || threads < AMPLE_THREADS {
        Level::Info
    } else {
        Level::Debug
    };
    let mut line = format!(
        "{setting} leaves this node {threads} threads: up to {}",
        division.describe(connections)
    );
    if connections < wanted {
        line += &format!("; raise it to serve {wanted} Thrift connections at once");
    }
    log!(level, "{line}");
    if threads < MIN_THREADS {
        warn!(
            "with fewer than {MIN_THREADS} threads, clients can use up that reserve; raise {setting}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_use_gets_threads_and_together_they_stay_within_the_limit() {
        for threads in (MIN_THREADS..20_000).chain([1 << 30]) {
            for (has_http, has_redis) in
                [(false, false), (false, true), (true, false), (true, true)]
            {
                let it = Division::of(
                    threads,
                    Ports {
                        has_http,
                        has_redis,
                    },
                );
                let shared = it.thrift + it.http + it.redis + it.followers + it.helpers;
                assert!(shared + FIXED_THREADS < threads, "{it:?}");
                assert!((16..it.thrift_clients).contains(&it.connections), "{it:?}");
                assert!(
                    it.thrift_clients < it.thrift && it.followers >= 5 && it.helpers > 0,
                    "{it:?}"
                );
                assert_eq!((it.http >= 5, it.redis >= 8), (has_http, has_redis));
            }
        }
    }

    #[test]
    fn the_defaults_of_linux_suffice_for_the_defaults_of_the_thrift_port() {
        let division = Division::of(
            12_286,
            Ports {
                has_http: false,
                has_redis: false,
            },
        );
        assert!(
            division.connections >= 10_000 && division.followers >= 3 * 400,
            "{division:?}"
        );
    }
}
