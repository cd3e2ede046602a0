//! The options of `storebench`. The options that describe the load are in [`Workload`].

use std::time::Duration;

use clap::{Parser, ValueEnum};

use super::watch::Scope;
use super::workload::{RunLength, Workload, from_1_to};
use crate::base::location::Location;
use crate::programs::cli::ClientOptions;

/// The end of `--help`: an example and the exit statuses.
const AFTER_HELP: &str = "\
Example: to compare with etcd, start three nodes with --data, and three etcd members \
on the same disk (see src/guide/performance.md). Then measure reads with the first command and writes \
with the second:

  storebench -h localhost:9900 --etcd localhost:2379 --rounds 5
  storebench -h localhost:9900 --etcd localhost:2379 --rounds 5 --read-ratio 0

Exit status: 0 on success; 2 if the arguments are invalid; 3 if no suitable node can be reached; 4 if a \
call failed or timed out; 7 if access was denied; 130 after Ctrl-C, or if a second signal forced the exit.";

/// Measure the throughput and latency of a store
///
/// The benchmark first writes its own keys, which start with `sb/`, and deletes them from the store at the
/// end. Each worker makes one call at a time. The output shows the rate of operations and latency
/// percentiles for the store and for any servers that you compare it with. Ctrl-C stops the benchmark and
/// prints the results so far. A second Ctrl-C exits immediately.
#[derive(Parser)]
#[command(name = "storebench", version, disable_help_flag = true, after_help = AFTER_HELP)]
pub struct Options {
    #[command(flatten)]
    pub workload: Workload,

    /// Duration of each measurement
    #[arg(long, value_name = "SECONDS", default_value_t = 5)]
    seconds: u64,

    /// Measure N operations instead of a fixed duration
    #[arg(long, value_name = "N", conflicts_with = "seconds")]
    operations: Option<u64>,

    /// Duration of the warm-up before each measurement
    #[arg(long, value_name = "SECONDS", default_value_t = 1)]
    pub warm_up: u64,

    /// Print the medians of N rounds
    ///
    /// Each round measures the servers in turn.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = from_1_to::<1000>)]
    pub rounds: usize,

    /// How calls are routed to the primary of each key
    #[arg(long, value_enum, default_value_t = Routing::Proxy)]
    pub routing: Routing,

    /// Use the legacy methods `get` and `put`
    ///
    /// They do not acknowledge writes. A legacy node (the Python program of 2009) serves one connection at a time,
    /// so use --connections 1 when you measure one.
    #[arg(long, conflicts_with_all = ["batch", "routing"])]
    pub legacy: bool,

    /// Measure only how soon a change reaches a watcher
    ///
    /// Each connection writes a key of its own, which another thread watches. The time runs from the start of
    /// a write until the write is acknowledged and the watcher has the value. Use --connections 1 for the
    /// delay in an otherwise idle store. Of the other servers, only etcd can be compared.
    #[arg(long, value_name = "WHAT", value_enum, conflicts_with_all = [
        "batch", "read_ratio", "legacy", "load_only", "idle_connections", "baseline", "redis", "memcached",
    ])]
    pub watch: Option<Scope>,

    /// Only write the keys, and leave them in the store
    #[arg(long)]
    pub load_only: bool,

    /// Also measure the store with N idle connections
    #[arg(long, value_name = "N", conflicts_with = "routing")]
    pub idle_connections: Option<usize>,

    /// Also measure a bare echo server
    ///
    /// That shows the best result that is possible on this host. The echo server exchanges messages of the same
    /// size as a read from the store.
    #[arg(long)]
    pub baseline: bool,

    /// Also measure, and write to, this Redis server
    ///
    /// To spread the connections over the Redis ports of a store, separate them with commas.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub redis: Vec<Location>,

    /// Number of Redis replicas that a write waits for
    ///
    /// With 0, writes do not wait.
    #[arg(long, value_name = "N", default_value_t = 2, requires = "redis")]
    redis_wait: usize,

    /// Also measure, and write to, this memcached server
    #[arg(long, value_name = "HOST:PORT")]
    pub memcached: Option<Location>,

    /// Also measure, and write to, this etcd member
    ///
    /// The reads are linearizable. Without --atomic, each key of a batch takes a call of its own.
    #[arg(long, value_name = "HOST:PORT")]
    pub etcd: Option<Location>,

    /// Print the results as one JSON object at the end
    ///
    /// The schema is src/guide/schema/storebench.json.
    #[arg(long)]
    pub json: bool,

    #[command(flatten)]
    pub client: ClientOptions,
}

/// How calls are routed to the primary of each key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Routing {
    /// All calls go to one node, which forwards those that it cannot answer itself
    Proxy,
    /// Each worker has its own client, which calls the primary of each key directly
    Direct,
    /// All workers share one client, which calls the primaries directly and batches concurrent calls
    Shared,
}

impl Options {
    /// Returns the length of the warm-up and of the measurement in each run.
    pub fn length(&self) -> RunLength {
        let seconds = Duration::from_secs(self.seconds);
        RunLength {
            warm_up: Duration::from_secs(self.warm_up),
            time: self.operations.map_or(seconds, |_| RunLength::UNLIMITED),
            operations: self.operations.unwrap_or(u64::MAX),
        }
    }

    /// Returns the number of replicas that a write to Redis waits for. This is 0 if only reads are measured, so
    /// that Redis then needs no replicas.
    pub fn redis_wait(&self) -> usize {
        let has_writes = self.workload.reads() < 1.0;
        if has_writes { self.redis_wait } else { 0 }
    }
}
