//! Formats the status of a store as a text table or as JSON.

use serde_json::{Value, json};

use super::{NodeStatus, StoreStatus, printable};
use crate::base::location::Location;
use crate::base::plural::counted;
use crate::diststore::{NodeStats, Phase};
use crate::status::table::percent;

impl StoreStatus {
    /// Returns a table with one row per node. It is followed by the cluster's name and size, any notes about
    /// individual nodes, and the [verdict](StoreStatus::verdict) as the last line.
    pub fn table(&self) -> String {
        let out_of_service = self.out_of_service();
        let network = self.network.iter();
        let network: String = network
            .map(|network| format!("network {network}\n"))
            .collect();
        let size = self.cluster_size();
        let size = size.map_or_else(String::new, |size| format!("cluster-size {size}\n"));
        let special: String = self.nodes.iter().map(NodeStatus::special).collect();
        let faults = out_of_service.iter();
        let faults: String = faults
            .map(|(member, fault)| format!("{member} is out of service: {fault}\n"))
            .collect();
        let warnings: String = self
            .access_warnings()
            .into_iter()
            .chain(self.incidents(|stats| &stats.denials))
            .chain(self.incidents(|stats| &stats.redis_refusals))
            .chain(self.incidents(|stats| &stats.size_warnings))
            .map(|warning| warning + "\n")
            .collect();
        let notes = self.redis_traffic()
            + &self.evictions()
            + &self.tombstones()
            + &special
            + &faults
            + &warnings
            + &self
                .unevenness()
                .map_or_else(String::new, |note| note + "\n");
        self.rows() + &network + &size + &notes + &self.verdict() + "\n"
    }

    fn cluster_size(&self) -> Option<i32> {
        let sizes = self.stats().filter_map(|stats| stats.cluster_size);
        sizes.max().filter(|size| *size > 0)
    }

    /// Returns the sentences about the requests that the nodes have recently turned away, each after its node.
    fn incidents(&self, of: fn(&NodeStats) -> &Option<Vec<String>>) -> Vec<String> {
        let mut sentences = Vec::new();
        for node in &self.nodes {
            let refusals = node.stats.iter().flat_map(of).flatten();
            sentences.extend(
                refusals.map(|refusal| format!("{} {}", node.location, printable(refusal))),
            );
        }
        sentences
    }

    /// Returns a line with the number of keys that the running nodes have evicted, if there are any.
    fn evictions(&self) -> String {
        let counts = self
            .nodes
            .iter()
            .filter_map(|node| node.stat(|stats| stats.evicted_keys));
        match counts.fold(0, i64::saturating_add) {
            ..=0 => String::new(),
            count => format!("evicted {} from the cache\n", counted(count, "key")),
        }
    }

    /// Returns a warning if tombstones pile up for a member that cannot vet its keys.
    fn tombstones(&self) -> String {
        let times = self
            .nodes
            .iter()
            .filter_map(|node| node.stat(|stats| stats.keeps_tombstones_for));
        times.filter(|millis| *millis > 0).max().map_or_else(String::new, |millis| {
            format!(
                "tombstones pile up for another {}, because a legacy node may return with old keys; \
                 see --forget-directories\n",
                counted(millis / 60_000 + 1, "minute")
            )
        })
    }

    /// Describes the node that is the primary of far more keys than its share of the ring explains, if there is one.
    fn unevenness(&self) -> Option<String> {
        let keys_of = |node: &NodeStatus| node.stat(|stats| stats.primary_keys).unwrap_or(0) as f64;
        let fullest = self
            .nodes
            .iter()
            .max_by(|one, other| keys_of(one).total_cmp(&keys_of(other)))?;
        let part = keys_of(fullest) / self.nodes.iter().map(keys_of).sum::<f64>();
        let has_legacy = self.nodes.iter().any(|node| node.is_legacy);
        // With fewer keys, chance could be the cause.
        if !self.is_whole() || has_legacy || keys_of(fullest) < 500.0 || part < 1.5 * fullest.share
        {
            return None;
        }
        Some(format!(
            "uneven: {} is the primary of {} of the keys, but has {} of the ring; keys of exactly 32 hexadecimal \
             digits are not hashed, so put a prefix before them if many start alike",
            fullest.location,
            percent(part),
            percent(fullest.share)
        ))
    }

    /// Returns the status as a JSON object. Placement ids are hexadecimal strings, because some JSON parsers lose
    /// precision on 64-bit numbers.
    pub fn json(&self) -> Value {
        // `on_split`, `queue_warnings` and a node's `superseded` never vary, but released fields must stay.
        let on_split = self.stats().find_map(|stats| stats.stops_on_split);
        json!({
            "network": self.network,
            "on_split": on_split.map(|_| "stop"),
            "cluster_size": self.cluster_size(),
            "settled": self.is_settled(),
            "verdict": self.verdict(),
            "safe": self.is_safe(),
            "safe_deaths": self.safe_deaths(),
            "failures_tolerated": self.failures_tolerated(),
            "keys": self.keys(),
            "keys_estimated": self.are_keys_estimated(),
            "uneven": self.unevenness(),
            "copies": self.copies(),
            "expected_copies": self.expected_copies(),
            "zones": self.zones_of_each(),
            "keys_per_second": self.keys_per_second,
            "down": self.down.iter().map(Location::name).collect::<Vec<_>>(),
            "out_of_service": self.out_of_service(),
            "access_warnings": self.access_warnings(),
            "denials": self.incidents(|stats| &stats.denials),
            "redis_refusals": self.incidents(|stats| &stats.redis_refusals),
            "size_warnings": self.incidents(|stats| &stats.size_warnings),
            "queue_warnings": [],
            "nodes": self.nodes.iter().map(NodeStatus::json).collect::<Vec<_>>(),
        })
    }
}

impl NodeStatus {
    pub(super) fn state(&self) -> &'static str {
        let Some(stats) = &self.stats else {
            return if self.is_legacy {
                "legacy"
            } else {
                "no answer"
            };
        };
        // A node that is joining a healthy cluster has no lease either, but it misses no member.
        let is_joining = stats.serving != Some(true) && self.silent().is_empty();
        match stats.phase {
            _ if stats.missing.iter().flatten().count() > 0 => "waiting",
            _ if stats.is_stopped == Some(true) && !is_joining => "no quorum",
            _ if stats.serving != Some(true) && self.waiting().is_some() => "waiting",
            _ if stats.serving != Some(true) => "joining",
            Some(Phase::SETTLED) => "settled",
            Some(Phase::SWITCHED) => "switched",
            Some(Phase::SYNCED) => "synced",
            Some(Phase::DRAINED) => "copying",
            _ => "draining",
        }
    }

    fn json(&self) -> Value {
        let placement_id = self.stat(|stats| stats.placement_id);
        json!({
            "location": self.location.name(),
            "state": self.state(),
            "program": self.program(),
            "primary_keys": self.stat(|stats| stats.primary_keys),
            "keys": self.stat(|stats| stats.keys),
            "bytes": self.stat(|stats| stats.bytes),
            "share": self.share,
            "placement_id": placement_id.map(|id| format!("{id:016x}")),
            "keys_received": self.stat(|stats| stats.keys_received),
            "missing": self.names(|stats| &stats.missing),
            "out_of_reach": self.silent(),
            "full_disk": self.full_disk(),
            "full_memory": self.full_memory(),
            "evicted_keys": self.stat(|stats| stats.evicted_keys),
            "fault": self.fault(),
            "stalled_by": self.names(|stats| &stats.stalled_by),
            "certificate_expires_at": self.stat(|stats| stats.certificate_expires_at),
            "tls_warnings": self.tls_warnings(),
            "users_digest": self.users_digest(),
            "cut_links": self.names(|stats| &stats.cut_links),
            "superseded": self.stat(|_| Some(0)),
            "server": self.server_json(),
            "redis": self.redis_json(),
            "tags": *self.tags,
        })
    }

    pub(super) fn stat(&self, field: impl Fn(&NodeStats) -> Option<i64>) -> Option<i64> {
        self.stats.as_ref().and_then(field)
    }

    pub(super) fn program(&self) -> Option<&str> {
        self.stats.as_ref()?.program.as_deref()
    }

    fn tls_warnings(&self) -> &[String] {
        let warnings = self
            .stats
            .as_ref()
            .and_then(|stats| stats.tls_warnings.as_deref());
        warnings.unwrap_or_default()
    }

    /// Returns notes about lack of room, TLS files, cut links and closed connections, one per line.
    fn special(&self) -> String {
        let here = &self.location;
        let mut lines = String::new();
        for why in self.full_disk().into_iter().chain(self.full_memory()) {
            lines += &format!("{here}: {why}\n");
        }
        for warning in self.tls_warnings() {
            lines += &format!("{here}: {warning}\n");
        }
        for peer in self.names(|stats| &stats.cut_links) {
            lines +=
                &format!("the link from {here} to {peer} is cut; other nodes relay the calls\n");
        }
        lines + &self.closed()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::diststore::ServerStats;
    use crate::membership::Tags;

    pub fn node(port: u16, phase: Phase, keys: i64) -> NodeStatus {
        let stats = NodeStats {
            keys: Some(keys),
            primary_keys: Some(100),
            side_keys: None,
            replicas: Some(2),
            phase: Some(phase),
            serving: Some(true),
            stops_on_split: Some(true),
            server: Some(ServerStats {
                calls: Some(0),
                evicted: Some(3),
                too_large: Some(1),
                idle: Some(0),
                ..ServerStats::default()
            }),
            ..NodeStats::default()
        };
        NodeStatus {
            location: Location::new("10.0.0.1", port).unwrap(),
            share: 0.5,
            stats: Some(stats),
            is_legacy: false,
            tags: Tags::default(),
        }
    }

    pub fn without_stats(port: u16, is_legacy: bool) -> NodeStatus {
        NodeStatus {
            stats: None,
            is_legacy,
            ..node(port, Phase::SETTLED, 0)
        }
    }

    pub fn status(nodes: Vec<NodeStatus>) -> StoreStatus {
        StoreStatus {
            network: None,
            nodes,
            down: vec![Location::new("10.0.0.9", 9).unwrap()],
            other_versions: Vec::new(),
            keys_per_second: Some(20.0),
            asked_at: 1_709_210_096_000,
        }
    }

    #[test]
    fn the_store_has_at_least_the_keys_that_one_node_holds() {
        let status = status(vec![node(1, Phase::DRAINED, 300)]);
        assert_eq!(status.keys(), 300);
    }

    #[test]
    fn the_number_of_keys_is_exact_or_marked_as_an_estimate() {
        let of =
            |nodes, phase, keys| status((1..=nodes).map(|port| node(port, phase, keys)).collect());
        let full = of(2, Phase::SETTLED, 60_001);
        assert_eq!((full.keys(), full.are_keys_estimated()), (60_001, false));
        assert!(!of(3, Phase::SETTLED, 200).are_keys_estimated());
        assert!(of(3, Phase::DRAINED, 200).are_keys_estimated());
        assert_eq!(of(3, Phase::SETTLED, 60_001).json()["keys_estimated"], true);
    }

    #[test]
    fn the_table_has_the_states_and_the_closed_connections() {
        let nodes = vec![
            node(1, Phase::DRAINED, 50),
            without_stats(2, true),
            without_stats(3, false),
        ];
        let table = status(nodes).table();
        let lines: Vec<&str> = table.lines().collect();
        assert_eq!(lines.len(), 7, "{table}");
        let states = ["copying", "legacy", "no answer", "down"];
        for (line, state) in lines[1..].iter().zip(states) {
            assert!(line.contains(state), "{table}");
        }
        assert!(lines[3].ends_with("  -"), "nothing is known of it: {table}");
        let closed = "10.0.0.1:1 closed connections: 3 evicted, 1 too large";
        assert_eq!(lines[5], closed);
    }

    #[test]
    fn the_table_and_the_json_show_the_settings() {
        assert!(status(vec![without_stats(1, false)]).json()["on_split"].is_null());
        let mut status = status(vec![node(1, Phase::SETTLED, 200)]);
        status.network = Some("store/id".into());
        assert_eq!(status.json()["on_split"], "stop");
        assert!(status.json()["cluster_size"].is_null());
        status.nodes[0].stats.as_mut().unwrap().cluster_size = Some(3);
        assert_eq!(status.json()["cluster_size"], 3);
        assert!(
            status
                .table()
                .contains("\nnetwork store/id\ncluster-size 3\n")
        );
    }

    #[test]
    fn the_json_has_null_for_what_is_unknown() {
        let json = status(vec![node(1, Phase::SETTLED, 200), without_stats(2, false)]).json();
        let (known, unknown) = (&json["nodes"][0], &json["nodes"][1]);
        assert_eq!(
            (&known["primary_keys"], &known["keys"]),
            (&json!(100), &json!(200))
        );
        assert_eq!(known["server"]["too_large"], 1);
        assert_eq!(unknown["state"], "no answer");
        assert!(unknown["keys"].is_null() && unknown["server"].is_null());
        assert!(known["superseded"] == 0 && unknown["superseded"].is_null());
        assert_eq!(json["queue_warnings"], json!([]));
        assert_eq!(json["keys_per_second"], 20.0);
    }
}
