//! Reports the traffic of a store: the counters of its ports, and the history of the last minutes.

use serde_json::{Map, Value, json};

use super::{NodeStatus, StoreStatus};
use crate::diststore::{RedisStats, RequestCounts, ServerStats, TrafficHistory, TrafficSample};
use crate::protocol::limits::{SAMPLE_MILLIS, SAMPLES};
use crate::rpc::method_times::BOUNDS;
use crate::rpc::stats::close_counts;
use crate::status::table::{cell, percent};

impl StoreStatus {
    /// Returns how many Thrift calls and Redis commands the nodes have served since the status `before`. A node counts
    /// only if it has answered both times.
    pub(crate) fn requests_since(&self, before: &StoreStatus) -> u64 {
        let growth = |node: &NodeStatus| {
            let earlier = before
                .nodes
                .iter()
                .find(|other| other.location == node.location)?;
            node.requests()?.checked_sub(earlier.requests()?)
        };
        self.nodes
            .iter()
            .filter_map(growth)
            .fold(0, u64::saturating_add)
    }

    /// Returns a line about the Redis commands in the latest samples of all nodes, if there were any.
    pub(super) fn redis_traffic(&self) -> String {
        let sum = |figure: fn(&TrafficSample) -> f64| -> f64 {
            self.nodes
                .iter()
                .filter_map(NodeStatus::latest)
                .map(figure)
                .sum()
        };
        let commands = sum(|sample| count(&sample.commands));
        if commands == 0.0 {
            return String::new();
        }
        let mut line = format!(
            "redis, last {} s: {:.1} commands/s, {:.2} ms on average, {} failed",
            SAMPLE_MILLIS / 1_000,
            sum(command_rate),
            sum(|sample| sample.commands.nanos as f64) / commands / 1e6,
            percent(sum(|sample| sample.commands.failed as f64) / commands),
        );
        let hits = sum(|sample| sample.hits as f64);
        let lookups = hits + sum(|sample| sample.misses as f64);
        if lookups > 0.0 {
            line += &format!(", hit rate {}", percent(hits / lookups));
        }
        line + "\n"
    }

    /// Returns the samples of all nodes for the web page. `now` is the cluster time at which the nodes were asked,
    /// and `date` is the same moment in milliseconds since 1970.
    pub(crate) fn history_json(&self, now: i64, date: i64) -> Value {
        let nodes = self.nodes.iter().filter_map(|node| {
            let history = node.history()?;
            let samples = Vec::from_iter(history.samples.iter().map(sample_json));
            let object = json!({ "memory_limit": history.memory_limit, "samples": samples });
            Some((node.location.to_string(), object))
        });
        json!({
            "now": now,
            "date": date,
            "interval": SAMPLE_MILLIS,
            "span": SAMPLES * SAMPLE_MILLIS,
            "bounds": BOUNDS,
            "nodes": Map::from_iter(nodes),
        })
    }
}

impl NodeStatus {
    pub(super) fn server(&self) -> Option<&ServerStats> {
        self.stats.as_ref()?.server.as_ref()
    }

    pub(super) fn redis(&self) -> Option<&RedisStats> {
        self.stats.as_ref()?.redis.as_ref()
    }

    fn history(&self) -> Option<&TrafficHistory> {
        self.stats.as_ref()?.history.as_ref()
    }

    fn latest(&self) -> Option<&TrafficSample> {
        self.history()?.samples.last()
    }

    fn requests(&self) -> Option<u64> {
        let commands = self.redis().and_then(|redis| redis.server.calls);
        self.server()?
            .calls?
            .checked_add(commands.unwrap_or(0))?
            .try_into()
            .ok()
    }

    pub(super) fn server_json(&self) -> Option<Value> {
        Some(counters_json(self.server()?, ["calls", "exceptions"]))
    }

    pub(super) fn redis_json(&self) -> Option<Value> {
        let redis = self.redis()?;
        let mut object = counters_json(&redis.server, ["commands", "failed_commands"]);
        object["commands_per_second"] = self.latest().map(command_rate).into();
        object["hits"] = redis.hits.into();
        object["misses"] = redis.misses.into();
        Some(object)
    }

    /// Returns a line for each port on which the node has closed connections, with their number for each reason.
    pub(super) fn closed(&self) -> String {
        let redis = self.redis().map(|redis| &redis.server);
        let mut lines = String::new();
        for (what, server) in [("connections", self.server()), ("Redis connections", redis)] {
            let counts = server.into_iter().flat_map(all_closed);
            let words: Vec<String> = counts
                .filter(|(_, count)| *count > Some(0))
                .map(|(name, count)| format!("{} {}", cell(count), name.replace('_', " ")))
                .collect();
            if !words.is_empty() {
                lines += &format!("{} closed {what}: {}\n", self.location, words.join(", "));
            }
        }
        lines
    }
}

fn count(requests: &RequestCounts) -> f64 {
    // The `sum` of no numbers would be a negative zero.
    requests
        .by_duration
        .iter()
        .fold(0.0, |sum, count| sum + *count as f64)
}

fn command_rate(sample: &TrafficSample) -> f64 {
    count(&sample.commands) * 1e3 / sample.millis.max(1) as f64
}

/// Returns the name and value of each counter of closed or rejected connections.
fn all_closed(server: &ServerStats) -> impl Iterator<Item = (&'static str, Option<i64>)> {
    let failed = ("failed_accepts", server.failed_accepts);
    close_counts(server).into_iter().chain([failed])
}

/// Returns the counters of a port, with the given names for its requests and their failures.
fn counters_json(server: &ServerStats, [requests, failures]: [&'static str; 2]) -> Value {
    let counts = [
        ("open", server.open),
        ("opened", server.opened),
        (requests, server.calls),
        (failures, server.exceptions),
    ];
    let all = counts.into_iter().chain(all_closed(server));
    let known = all.filter_map(|(name, count)| Some((name.to_owned(), count?.into())));
    known.collect::<Map<String, Value>>().into()
}

fn sample_json(sample: &TrafficSample) -> Value {
    let requests = |counts: &RequestCounts| {
        json!({
            "by_duration": counts.by_duration,
            "failed": counts.failed,
            "nanos": counts.nanos,
        })
    };
    json!({
        "at": sample.at,
        "millis": sample.millis,
        "calls": requests(&sample.calls),
        "commands": requests(&sample.commands),
        "hits": sample.hits,
        "misses": sample.misses,
        "memory": sample.memory,
    })
}

#[cfg(test)]
mod tests {
    use super::super::output::tests::{node, status, without_stats};
    use super::*;
    use crate::diststore::Phase;

    /// Returns a node that has run this many commands, each in a millisecond, and all in its latest sample.
    fn with_commands(port: u16, commands: i64) -> NodeStatus {
        let mut node = node(port, Phase::SETTLED, 100);
        let stats = node.stats.as_mut().unwrap();
        let server = ServerStats {
            open: Some(7),
            calls: Some(commands),
            idle: Some(2),
            ..ServerStats::default()
        };
        stats.redis = Some(RedisStats::new(server, 30, 10));
        let counts = RequestCounts::new(vec![0, 0, 0, commands], 2, commands * 1_000_000);
        let sample =
            TrafficSample::new(0, 5_000, RequestCounts::new(vec![9], 0, 0), counts, 3, 1, 0);
        stats.history = Some(TrafficHistory::new(vec![sample], None));
        node
    }

    #[test]
    fn the_table_counts_redis_traffic_only_where_a_node_reports_it() {
        let plain = node(3, Phase::SETTLED, 100);
        let table = status(vec![plain.clone()]).table();
        assert!(
            table.contains("CALLS  TAGS\n") && !table.contains("redis"),
            "{table}"
        );
        let table = status(vec![with_commands(1, 100), with_commands(2, 300), plain]).table();
        for text in [
            "CALLS  CLIENTS  COMMANDS  TAGS\n",
            "    0        7       300\n",
            "    0        -         -\n",
            "redis, last 5 s: 80.0 commands/s, 1.00 ms on average, 1.0 % failed, hit rate 75.0 %\n",
            "10.0.0.1:2 closed Redis connections: 2 idle\n",
        ] {
            assert!(table.contains(text), "{text}{table}");
        }
    }

    #[test]
    fn a_node_that_restarts_or_answers_again_does_not_distort_the_rate() {
        let before = status(vec![
            with_commands(1, 100),
            with_commands(2, 900),
            without_stats(3, false),
        ]);
        let now = status(vec![
            with_commands(1, 150),
            with_commands(2, 0),
            with_commands(3, 5_000),
        ]);
        assert_eq!(now.requests_since(&before), 50);
    }
}
