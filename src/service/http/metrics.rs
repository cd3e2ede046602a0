//! Exports a node's metrics in the Prometheus text format or as OpenMetrics.
//!
//! The values are read on each request from counters that the node maintains anyway. Names and units follow
//! the Prometheus conventions, and every name starts with `thrifty_`.
//!
//! A new metric needs a line in `DESCRIPTIONS` and a call of [`Metrics::add`]: in this file if every node has it,
//! and otherwise in `store/thrift_port/monitoring.rs`. Check its value in `tests/network/http.rs`, and list it in
//! `guide/monitoring.md`.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, MetricEncoder, NoLabelSet, prometheus_text, text,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::{Registry, Unit};

use super::Source;
use crate::auth::Gate;
use crate::membership::Status;
use crate::node::endpoint::Endpoint;
use crate::node::{Count, Node};
use crate::rpc::method_times::{BOUNDS, Times};
use crate::rpc::server::ServerHandle;
use crate::rpc::stats::close_counts;
use crate::rpc::tls::identity::TlsStatus;

/// The output format for metrics. The formats differ only in their comment lines.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// The Prometheus text format, which every collector can read.
    #[default]
    Text,
    OpenMetrics,
}

impl Format {
    /// Returns the format that an `Accept` header prefers. The header must be in lower case.
    pub fn accepted(accept: &str) -> Format {
        let quality = |wanted: &str| {
            let of_range = |range: &str| {
                let mut parts = range.split(';').map(str::trim);
                parts.next().filter(|name| *name == wanted)?;
                parts
                    .find_map(|part| part.strip_prefix("q="))
                    .map_or(Some(1.0), |q| q.parse().ok())
            };
            accept.split(',').filter_map(of_range).reduce(f32::max)
        };
        let text = ["text/plain", "text/*", "*/*"]
            .into_iter()
            .find_map(quality);
        match quality("application/openmetrics-text") {
            Some(open) if open > 0.0 && Some(open) >= text => Format::OpenMetrics,
            _ => Format::Text,
        }
    }

    pub fn content_type(self) -> &'static str {
        match self {
            Format::Text => prometheus_text::CONTENT_TYPE,
            Format::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// One line per metric, with its name, its type and its HELP text. If a metric has a unit, its name ends with
/// that unit.
const DESCRIPTIONS: &str = "\
build_info gauge Always 1. The label gives the version of thrifty-p2p that this node runs
calls counter Number of Thrift calls that this node has served
connections gauge Number of open connections to this node's Thrift port
connections_opened counter Number of connections that this node has accepted
connections_closed counter Number of connections that this node has closed, by reason
failed_accepts counter Number of failed attempts to accept a connection
failed_calls counter Number of calls that ended with an exception, by method
call_duration_seconds histogram Time from receiving the first byte of a call to sending the last byte of its reply
redis_connections gauge Number of open connections to this node's Redis port
redis_connections_opened counter Number of connections that this node's Redis port has accepted
redis_connections_closed counter Number of connections to the Redis port that this node has closed, by reason
redis_failed_commands counter Number of Redis commands that got an error reply, by command
redis_refused_commands counter Number of Redis commands that this node has refused although Redis may run them
redis_keyspace_hits counter Number of reads by Redis clients of this node that found their key
redis_keyspace_misses counter Number of reads by Redis clients of this node that did not find their key
redis_command_duration_seconds histogram Time from receiving a Redis command to sending its reply
members gauge Number of cluster members in each state, as seen by this node
members_out_of_reach gauge Number of members that appear down but may be running behind a network partition
members_out_of_service gauge Number of members that are out of service because their peers cannot use them
member_fault gauge Always 1. The labels name a member that its peers have found faulty, and the reason
gossip_rounds counter Number of gossip rounds that this node has started
gossip_messages counter Number of gossip messages that this node has sent or received
gossip_bytes counter Total size of the gossip messages that this node has sent or received
suspicions counter Number of times that this node has suspected another member of being down
refutations counter Number of times that this node has refuted a suspicion that it is down
tls_certificate_expiry_timestamp_seconds gauge When the TLS certificate that this node uses expires, in Unix time
tls_ca_expiry_timestamp_seconds gauge When the certificate of the CA that issued this node's certificate expires, in Unix time
tls_reload_failing gauge 1 if the TLS files on disk cannot be used, so that this node keeps their previous contents
access_denials counter Number of requests that this node has denied because the client lacked a right or was not trusted
failed_logins counter Number of logins with a wrong password or an unknown user
users_info gauge Always 1. The label identifies the file of users that is in force, and is none without users
users_reload_failing gauge 1 if the file of users on disk is not fully in force, because it is broken or denies a member
store_keys gauge Number of keys stored on this node, not counting deleted keys
store_primary_keys gauge Number of keys for which this node is the primary
store_size_bytes gauge Estimated memory used by the keys and values on this node
store_tombstones gauge Number of tombstones (records of deleted keys) on this node
store_memory_full gauge 1 if this node refuses writes because it has reached its memory limit, otherwise 0
store_memory_limit_bytes gauge Limit on the memory for keys and values on this node
store_memory_used_bytes gauge Estimated memory that counts towards the limit of this node
store_evicted_keys counter Keys of the cache that this node has evicted as their primary
store_work_memory_limit_bytes gauge Limit on the memory for requests in progress on this node
store_work_memory_used_bytes gauge Memory that large requests in progress have reserved
store_replicas gauge Configured number of replicas for each key
store_settled gauge 1 if this node has completed the most recent rebalance, otherwise 0
store_rebalance_phase gauge Phase of the current rebalance, from 0 (started) to 4 (settled)
store_received_keys gauge Number of keys that this node has received in the current rebalance
store_sent_keys counter Number of keys that this node has sent to other nodes during rebalances
store_superseded_keys counter Always 0, because no write is lost in a network partition
store_local_reads counter Number of times that this node has read a key for a client from its own table
store_forwarded_reads counter Number of times that this node has asked another node to read a key for a client
store_retries counter Number of times that this node has retried a call to another node
store_transaction_commits counter Number of rounds in which this node has committed a transaction on several keys
store_transaction_conflicts counter Number of such rounds that this node had to repeat because of another writer
store_transaction_waits counter Number of times that a read or a write on this node has found a transaction in its way
store_transaction_entries gauge Number of intents and commit records of transactions on this node
store_watch_calls gauge Number of calls that are waiting on this node for a change of a key or a prefix
store_disk_syncs counter Number of times that the data directory has been synced to disk
store_disk_sync_seconds counter Total time spent syncing the data directory to disk
store_disk_written_bytes counter Total size of the entries written to the data directory
store_disk_waiting_bytes gauge Size of the entries that are waiting to be written to the data directory
store_disk_reserve_bytes gauge Free disk space below which this node refuses to store values
store_disk_free_bytes gauge Free space on the file system that holds the data directory";

type Labels = Vec<(&'static str, String)>;

#[derive(Debug)]
enum Value {
    Count(u64),
    Seconds(f64),
    /// The total time of some calls, and their number in each bucket.
    Durations(f64, Vec<(f64, u64)>),
}

/// The metrics for one response: each name with its samples.
#[derive(Debug, Default)]
pub struct Metrics(Vec<(&'static str, Vec<(Labels, Value)>)>);

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, samples) in &self.0 {
            let (kind, help) = description(name);
            // The encoder appends the unit to the name.
            let (stem, unit) = match name.rsplit_once('_') {
                Some((stem, "seconds")) => (stem, Some(Unit::Seconds)),
                Some((stem, "bytes")) => (stem, Some(Unit::Bytes)),
                _ => (*name, None),
            };
            let stem = format!("thrifty_{stem}");
            let mut family = encoder.encode_descriptor(&stem, help, unit.as_ref(), kind)?;
            for (labels, value) in samples {
                if labels.is_empty() {
                    value.encode(kind, &mut family)?;
                } else {
                    value.encode(kind, &mut family.encode_family(labels)?)?;
                }
            }
        }
        Ok(())
    }
}

/// Returns the type and the HELP text of a metric.
fn description(name: &str) -> (MetricType, &'static str) {
    let mut lines = DESCRIPTIONS.lines();
    let found = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.split_once(' '));
    match found.expect("every metric has a description") {
        ("counter", help) => (MetricType::Counter, help),
        ("histogram", help) => (MetricType::Histogram, help),
        (_, help) => (MetricType::Gauge, help),
    }
}

impl Value {
    fn count(count: impl TryInto<u64>) -> Value {
        Value::Count(count.try_into().unwrap_or(0))
    }

    fn encode(&self, kind: MetricType, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        match (self, kind) {
            (Value::Count(count), MetricType::Counter) => {
                encoder.encode_counter::<NoLabelSet, _, u64>(count, None)
            }
            (Value::Count(count), _) => encoder.encode_gauge(count),
            (Value::Seconds(total), _) => encoder.encode_counter::<NoLabelSet, _, u64>(total, None),
            (Value::Durations(total, buckets), _) => {
                let calls = buckets.iter().map(|(_, calls)| calls).sum();
                encoder.encode_histogram::<NoLabelSet>(*total, calls, buckets, None)
            }
        }
    }
}

impl Metrics {
    /// Adds the value of a metric. `name` lacks the prefix `thrifty_`.
    pub fn add(&mut self, name: &'static str, count: impl TryInto<u64>) {
        self.0
            .push((name, vec![(Labels::new(), Value::count(count))]));
    }

    /// Adds a counter of the time that something has taken.
    pub fn add_nanos(&mut self, name: &'static str, nanos: u64) {
        let seconds = Value::Seconds(nanos as f64 / 1e9);
        self.0.push((name, vec![(Labels::new(), seconds)]));
    }

    /// Adds a metric that has one label. Each item of `counts` is a value of the label and the metric's value for it.
    fn add_all<'a>(
        &mut self,
        name: &'static str,
        label: &'static str,
        counts: impl IntoIterator<Item = (&'a str, impl TryInto<u64>)>,
    ) {
        let samples = counts
            .into_iter()
            .map(|(of, count)| (vec![(label, of.into())], Value::count(count)));
        self.0.push((name, samples.collect()));
    }

    fn add_server(&mut self, node: &Node) {
        let stats = node.endpoint().server().stats();
        let known = |count: Option<i64>| count.unwrap_or(0);
        self.add("calls", known(stats.calls));
        self.add("connections", known(stats.open));
        self.add("connections_opened", known(stats.opened));
        let closed = close_counts(&stats).map(|(reason, count)| (reason, known(count)));
        self.add_all("connections_closed", "reason", closed);
        self.add("failed_accepts", known(stats.failed_accepts));
    }

    fn add_redis(&mut self, server: &ServerHandle, endpoint: &Endpoint) {
        let stats = server.stats();
        self.add("redis_connections", stats.open.unwrap_or(0));
        self.add("redis_connections_opened", stats.opened.unwrap_or(0));
        let closed = close_counts(&stats).map(|(reason, count)| (reason, count.unwrap_or(0)));
        self.add_all("redis_connections_closed", "reason", closed);
        let names = ["redis_failed_commands", "redis_command_duration_seconds"];
        self.add_methods(server, "command", names);
        let lookups = &endpoint.redis_lookups;
        self.add("redis_keyspace_hits", lookups.hits.load(Relaxed));
        self.add("redis_keyspace_misses", lookups.misses.load(Relaxed));
        let refusals = endpoint.redis_errors.refusals().into_iter();
        let refusals = refusals.map(|(reason, command, count)| {
            let labels = vec![("command", command), ("reason", reason.into())];
            (labels, Value::count(count))
        });
        self.0.push(("redis_refused_commands", refusals.collect()));
    }

    /// Adds the number of failed calls and the histogram of call durations for each method of a server, under
    /// the given names. `label` is the label for the method's name.
    fn add_methods(
        &mut self,
        server: &ServerHandle,
        label: &'static str,
        [failures, durations]: [&'static str; 2],
    ) {
        let methods = server.methods();
        let failed = |times: &Times| times.failed.load(Relaxed);
        let failed = methods.iter().map(|(name, times)| (&**name, failed(times)));
        self.add_all(failures, label, failed);
        let histograms = methods.iter().map(|(name, times)| {
            let bounds = BOUNDS.into_iter().chain([f64::INFINITY]);
            let buckets = bounds.zip(times.buckets.iter().map(|calls| calls.load(Relaxed)));
            let total = times.nanos.load(Relaxed) as f64 / 1e9;
            let labels = vec![(label, name.to_string())];
            (labels, Value::Durations(total, buckets.collect()))
        });
        self.0.push((durations, histograms.collect()));
    }

    fn add_health(&mut self, node: &Node) {
        let mut faults = node.members_out_of_service();
        self.add("members_out_of_service", faults.len());
        faults.extend(node.fault().map(|fault| (node.location().clone(), fault)));
        if !faults.is_empty() {
            let samples = faults.into_iter().map(|(member, fault)| {
                let labels = vec![("member", member.to_string()), ("reason", fault)];
                (labels, Value::Count(1))
            });
            self.0.push(("member_fault", samples.collect()));
        }
    }

    fn add_tls(&mut self, tls: &TlsStatus) {
        if let Some(time) = tls.expires {
            self.add("tls_certificate_expiry_timestamp_seconds", time);
        }
        if let Some(time) = tls.authority_expires {
            self.add("tls_ca_expiry_timestamp_seconds", time);
        }
        self.add("tls_reload_failing", u8::from(tls.is_reload_failing));
    }

    fn add_access(&mut self, gate: &Gate) {
        self.add("access_denials", gate.audit.denials.load(Relaxed));
        let digest = gate.users.get().map(|users| users.digest());
        self.add_all(
            "users_info",
            "digest",
            [(digest.as_deref().unwrap_or("none"), 1)],
        );
        if let Some(users) = gate.users.get() {
            self.add("failed_logins", gate.audit.failed_logins.load(Relaxed));
            self.add("users_reload_failing", u8::from(users.failure().is_some()));
        }
    }

    fn add_membership(&mut self, node: &Node) {
        let members = node.members();
        let states = [Status::Alive, Status::Suspect, Status::Down, Status::Left];
        let states = states.map(|state| {
            let of_it = members.iter().filter(|member| member.status == state);
            (state.to_string(), of_it.count())
        });
        let states = states.iter().map(|(state, count)| (&**state, *count));
        self.add_all("members", "state", states);
        let by_direction = |sent, received| {
            let counts = [sent, received].map(|count| node.count(count));
            ["sent", "received"].into_iter().zip(counts)
        };
        self.add("gossip_rounds", node.count(Count::Rounds));
        let messages = by_direction(Count::SentMessages, Count::ReceivedMessages);
        self.add_all("gossip_messages", "direction", messages);
        let bytes = by_direction(Count::SentBytes, Count::ReceivedBytes);
        self.add_all("gossip_bytes", "direction", bytes);
        self.add("suspicions", node.count(Count::Suspicions));
        self.add("refutations", node.count(Count::Refutations));
    }
}

/// Returns all metrics of `source` as text in the given format.
pub(super) fn encode(source: &dyn Source, format: Format) -> String {
    let (mut metrics, node) = (Metrics::default(), source.node());
    let version = [(env!("CARGO_PKG_VERSION"), 1)];
    metrics.add_all("build_info", "version", version);
    metrics.add_server(node);
    let names = ["failed_calls", "call_duration_seconds"];
    metrics.add_methods(node.endpoint().server(), "method", names);
    if let Some(server) = node.endpoint().redis_server.get() {
        metrics.add_redis(server, node.endpoint());
    }
    metrics.add_membership(node);
    metrics.add_health(node);
    if let Some(tls) = node.tls_status() {
        metrics.add_tls(&tls);
    }
    metrics.add_access(&node.endpoint().gate);
    source.add_metrics(&mut metrics);
    let (mut registry, mut encoded) = (Registry::default(), String::new());
    registry.register_collector(Box::new(metrics));
    let written = match format {
        Format::Text => prometheus_text::encode(&mut encoded, &registry),
        Format::OpenMetrics => text::encode(&mut encoded, &registry),
    };
    written.expect("a string has room for any text");
    encoded
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_tables_of_the_guide_name_every_metric_and_no_other() {
        let exported = |line: &str| {
            let (name, rest) = line.split_once(' ').unwrap();
            let is_counter = rest.starts_with("counter ");
            format!("{name}{}", if is_counter { "_total" } else { "" })
        };
        let exported = BTreeSet::from_iter(DESCRIPTIONS.lines().map(exported));

        let page = include_str!("../../guide/monitoring.md");
        let mut sections = page.split("\n## ");
        let section = sections.find(|text| text.starts_with("Finding a metric"));
        let rows = section.unwrap().lines();
        let last_cells = rows.filter_map(|row| row.strip_suffix(" |")?.rsplit('|').next());
        let names = last_cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
        let listed = BTreeSet::from_iter(names.map(str::to_owned));

        let differences = Vec::from_iter(exported.symmetric_difference(&listed));
        assert!(differences.is_empty(), "{differences:?}");
    }
}
