//! `Metrics`: a node's counters in the text format of Prometheus, or as OpenMetrics.
//!
//! They are read when they are asked for, from the counters that the node has anyway. Names and
//! units follow Prometheus' conventions; all start with `thrifty_`.

use std::fmt::Display;
use std::sync::atomic::Ordering::Relaxed;

use super::Source;
use crate::membership::Status;
use crate::node::{Count, Node};
use crate::rpc::method_times::{BOUNDS, Times};
use crate::rpc::stats::close_counts;

/// How metrics are written. The lines with values are the same in both.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    /// That of Prometheus, which every collector reads.
    #[default]
    Text,
    OpenMetrics,
}

impl Format {
    /// The one that an `Accept` header in lower case prefers.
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
            Format::Text => "text/plain; version=0.0.4; charset=utf-8",
            Format::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }
}

/// The name, the type and the description of each metric. A unit ends a name.
const DESCRIPTIONS: &str = "\
build_info gauge The version of the program
calls counter Calls served
connections gauge Connections open now
connections_opened counter Connections accepted
connections_closed counter Connections that the server closed
failed_accepts counter Connections not accepted
failed_calls counter Calls that ended in an exception
call_duration_seconds histogram From the first byte of a call to the last one of its reply
members gauge Members by their states
members_out_of_reach gauge Members that are down and may be running behind a split
gossip_rounds counter Rounds of gossip that this node began
gossip_messages counter Messages of gossip
gossip_bytes counter Bytes of messages of gossip
suspicions counter Members that this node suspected
refutations counter Suspicions of this node that it refuted
store_keys gauge Keys with a value that are held here
store_primary_keys gauge Keys whose primary this node is
store_size_bytes gauge Estimated memory for keys and values
store_tombstones gauge Deleted keys that are remembered
store_replicas gauge Copies of each key that there are to be
store_settled gauge Whether the last rebalance is over
store_rebalance_phase gauge Phase of the rebalance, from 0 (begun) to 4 (settled)
store_received_keys gauge Keys received in the rebalance under way
store_sent_keys counter Keys sent in rebalances
store_superseded_keys counter Keys that lost a value written in a split
store_retries counter Attempts of calls to other nodes after the first one
store_disk_syncs counter Syncs of the data directory
store_disk_sync_seconds counter Time that syncs took
store_disk_written_bytes counter Bytes of entries written to the data directory
store_disk_waiting_bytes gauge Bytes of entries that wait to be written
store_disk_reserve_bytes gauge Values are refused while fewer bytes than this are free
store_disk_free_bytes gauge Free bytes of the file system of the data directory";

/// Collects metrics.
#[derive(Default)]
pub struct Metrics {
    text: String,
    format: Format,
}

impl Metrics {
    /// Adds the value of a metric. One that this module does not describe has no known type.
    pub fn add(&mut self, name: &str, value: impl Display) {
        self.add_all(name, "", [("", value)]);
    }

    /// Adds values, each with the value of that label.
    fn add_all<'a>(
        &mut self,
        name: &str,
        label: &str,
        values: impl IntoIterator<Item = (&'a str, impl Display)>,
    ) {
        let end = match self.describe(name) {
            "counter" => "_total",
            _ => "",
        };
        for (of, value) in values {
            self.add_line(&format!("{name}{end}"), &[(label, of)], value);
        }
    }

    /// Writes a metric's description. Returns its type.
    fn describe(&mut self, name: &str) -> &'static str {
        let mut lines = DESCRIPTIONS.lines();
        let found = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let (kind, help) = found
            .and_then(|rest| rest.split_once(' '))
            .unwrap_or(("unknown", ""));
        let (name, kind) = match (self.format, kind) {
            (Format::Text, "counter") => (format!("{name}_total"), kind),
            (Format::Text, "unknown") => (name.into(), "untyped"),
            _ => (name.into(), kind),
        };
        self.text += &format!("# HELP thrifty_{name} {help}\n# TYPE thrifty_{name} {kind}\n");
        for unit in ["seconds", "bytes"] {
            if self.format == Format::OpenMetrics && name.ends_with(unit) {
                self.text += &format!("# UNIT thrifty_{name} {unit}\n");
            }
        }
        kind
    }

    /// Adds a line. A label without a name is left out.
    fn add_line(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        let labels = labels.iter().filter(|(label, _)| !label.is_empty());
        // Of the methods, only those that exist have names here: nothing is to be escaped.
        let labels: Vec<String> = labels
            .map(|(label, of)| format!("{label}=\"{of}\""))
            .collect();
        let labels = match labels.is_empty() {
            true => String::new(),
            false => format!("{{{}}}", labels.join(",")),
        };
        self.text += &format!("thrifty_{name}{labels} {value}\n");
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

    /// How many calls failed, and how long calls took, by their methods.
    fn add_methods(&mut self, node: &Node) {
        let methods = node.endpoint().server().methods();
        let failed = |times: &Times| times.failed.load(Relaxed);
        let failed = methods.iter().map(|(name, times)| (&**name, failed(times)));
        self.add_all("failed_calls", "method", failed);
        self.describe("call_duration_seconds");
        for (name, times) in &methods {
            let (method, mut count) = (("method", &**name), 0);
            let bounds = BOUNDS.map(|bound| format!("{bound:?}")).into_iter();
            for (bound, bucket) in bounds.chain(["+Inf".into()]).zip(&times.buckets) {
                count += bucket.load(Relaxed);
                let labels = [method, ("le", &bound)];
                self.add_line("call_duration_seconds_bucket", &labels, count);
            }
            let seconds = times.nanos.load(Relaxed) as f64 / 1e9;
            self.add_line("call_duration_seconds_sum", &[method], seconds);
            self.add_line("call_duration_seconds_count", &[method], count);
        }
    }

    fn add_membership(&mut self, node: &Node) {
        let members = node.members();
        let states = [Status::Alive, Status::Suspect, Status::Down, Status::Left];
        let states = states.map(|state| {
            let of_it = members.iter().filter(|member| member.status == state);
            (state.to_string(), of_it.count())
        });
        let states = states.iter().map(|(state, count)| (&**state, count));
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

/// The metrics of a source as text.
pub(super) fn encode(source: &dyn Source, format: Format) -> String {
    let (mut metrics, node) = (Metrics::default(), source.node());
    metrics.format = format;
    let version = [(env!("CARGO_PKG_VERSION"), 1)];
    metrics.add_all("build_info", "version", version);
    metrics.add_server(node);
    metrics.add_methods(node);
    metrics.add_membership(node);
    source.add_metrics(&mut metrics);
    match format {
        Format::Text => metrics.text,
        Format::OpenMetrics => metrics.text + "# EOF\n",
    }
}
