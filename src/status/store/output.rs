//! Formats the status of a store as a text table or as JSON.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::{NodeStatus, StoreStatus, printable};
use crate::base::location::Location;
use crate::base::plural::counted;
use crate::diststore::{NodeStats, Phase};
use crate::status::table::{list, percent};

impl StoreStatus {
    /// Returns a table with one row per node. It is followed by the cluster's name and mode, any notes about
    /// individual nodes, and the [verdict](StoreStatus::verdict) as the last line.
    pub fn table(&self) -> String {
        let out_of_service = self.out_of_service();
        let network = self.network.iter();
        let network: String = network
            .map(|network| format!("network {network}\n"))
            .collect();
        let mode = self.on_split().map(|mode| format!("on-split {mode}\n"));
        let special: String = self.nodes.iter().map(NodeStatus::special).collect();
        let faults = out_of_service.iter();
        let faults: String = faults
            .map(|(member, fault)| format!("{member} is out of service: {fault}\n"))
            .collect();
        let warnings: String = self
            .access_warnings()
            .into_iter()
            .chain(self.redis_refusals())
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
        self.rows() + &network + &mode.unwrap_or_default() + &notes + &self.verdict() + "\n"
    }

    /// Returns a sentence for each Redis command that a node has recently refused.
    fn redis_refusals(&self) -> Vec<String> {
        let mut sentences = Vec::new();
        for node in &self.nodes {
            let refusals = node
                .stats
                .iter()
                .flat_map(|stats| &stats.redis_refusals)
                .flatten();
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
                "tombstones pile up for another {}, because a legacy node or an older release may return with old \
                 keys; see --forget-directories\n",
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
        json!({
            "network": self.network,
            "on_split": self.on_split(),
            "settled": self.is_settled(),
            "verdict": self.verdict(),
            "safe": self.is_safe(),
            "safe_deaths": self.safe_deaths(),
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
            "redis_refusals": self.redis_refusals(),
            "nodes": self.nodes.iter().map(NodeStatus::json).collect::<Vec<_>>(),
        })
    }

    /// Returns a one-line summary. It gives the number of replicas if the store is settled, and otherwise
    /// describes the problem.
    pub fn verdict(&self) -> String {
        let without_reply = self.store_nodes().filter(|node| node.stats.is_none());
        let (without_reply, all) = (without_reply.count(), self.nodes.len());
        let mut outdated = self.stats().filter_map(|stats| stats.outdated.as_ref());
        if let Some(reason) = outdated.find(|reason| !reason.is_empty()) {
            return format!("outdated: {}", printable(reason));
        }
        if let Some(split) = self.split().or_else(|| self.split_elsewhere()) {
            return split;
        }
        if without_reply > 0 {
            let all = counted(all, "node");
            return format!("degraded: no answer from {without_reply} of {all}");
        }
        let missing = self.missing();
        if !missing.is_empty() {
            return format!(
                "waiting for members to restart from disk: start {}",
                advice(&missing)
            );
        }
        if let Some(reason) = self.nodes.iter().find_map(NodeStatus::waiting) {
            return format!("waiting: {}", printable(reason));
        }
        if let full @ [_, ..] = &self.full_disks()[..] {
            return format!("disk full at {}: writes are refused", full.join(", "));
        }
        if let full @ [_, ..] = &self.full_memories()[..] {
            return format!("memory full at {}: writes are refused", full.join(", "));
        }
        if let Some((node, fault)) = self
            .nodes
            .iter()
            .find_map(|node| Some((node, node.fault()?)))
        {
            return format!(
                "degraded: {} is faulty but cannot be spared: {fault}",
                node.location
            );
        }
        let stalling = Vec::from_iter(self.stalling());
        if !stalling.is_empty() {
            return format!("degraded: writes are waiting for {}", stalling.join(", "));
        }
        if !self.is_settled() {
            let expected = self.expected_copies();
            let copies = self.copies().min(expected);
            let (rate, expected) = (
                self.keys_per_second.unwrap_or(0.0),
                counted(expected, "key"),
            );
            return format!("rebalancing: {copies} of {expected}, {rate:.0}/s");
        }
        let (copies, wanted) = (self.copies_of_each(), self.replicas());
        let settled = match copies {
            _ if copies == wanted => {
                format!("settled, {}", counted(wanted, "copy")) + &self.spread()
            }
            1 => format!("settled, but 1 of {wanted} copies: a node failure would lose keys"),
            _ => format!("settled, but {copies} of {wanted} copies") + &self.spread(),
        };
        match Vec::from_iter(self.out_of_service().into_keys()).as_slice() {
            [] => settled,
            members => format!("{settled}; out of service: {}", members.join(", ")),
        }
    }

    /// Returns the part of the verdict that says how many zones the replicas span. It is empty if no node has
    /// a zone.
    fn spread(&self) -> String {
        let without = self.without_zone();
        match self.zones_of_each() {
            Some(zones) => format!(" in {}", counted(zones, "zone")),
            None if without == self.store_nodes().count() => String::new(),
            None => format!("; no zone is set on {without} of the nodes"),
        }
    }

    /// Describes the side of the node that was asked, if that node cannot reach some members.
    fn split(&self) -> Option<String> {
        let other_side = self.other_side();
        if other_side.is_empty() {
            return None;
        }
        let mut awaited = other_side.clone();
        let side = || self.this_side().filter_map(|node| node.stats.as_ref());
        let longest = side().filter_map(|stats| stats.silent_for).max();
        let since = Timestamp::from_second((self.asked_at - longest.unwrap_or(0)) / 1_000);
        let since = since.unwrap_or(Timestamp::UNIX_EPOCH);
        let service = if !side().any(serves) {
            // An awaited member is not down if a node without its data has taken its address.
            awaited.extend(self.this_side().flat_map(NodeStatus::silent));
            awaited.extend(self.missing());
            "refuses reads and writes"
        } else if side().any(|stats| stats.lacks_keys == Some(true)) {
            "serves, but refuses keys that it may lack"
        } else {
            "serves reads and writes"
        };
        let (count, all) = (
            other_side.len(),
            other_side.len() + self.this_side().count(),
        );
        Some(format!(
            "split: {count} of {all} members out of reach since {since}; this side {service}; restart or \
             reconnect {}",
            advice(&awaited)
        ))
    }

    /// Names a node that cannot reach some members, for the case that the node that was asked reaches them all.
    fn split_elsewhere(&self) -> Option<String> {
        let silent = self.silent();
        if !silent.is_empty() && !self.stats().any(serves) {
            return Some(format!(
                "split: the store refuses reads and writes, because some members do not run with their data; \
                 restart or reconnect {}",
                advice(&(&silent | &self.missing()))
            ));
        }
        self.nodes.iter().find_map(|node| {
            let at = &node.location;
            // A node that has restarted without its data can wait for the previous process at its own address.
            let is_missed = |member: &String| silent.contains(member) && member != at.name();
            let missed = node.silent().into_iter().find(is_missed)?;
            Some(format!(
                "split: {at} cannot reach {missed}; run storestatus -h {at} for details"
            ))
        })
    }
}

fn serves(stats: &NodeStats) -> bool {
    stats.serving == Some(true) && stats.is_stopped != Some(true)
}

/// Names the awaited `members`, and says how to go on without them.
fn advice(members: &BTreeSet<String>) -> String {
    let names = Vec::from_iter(members.iter().map(String::as_str));
    let condition = match names.len() {
        1 => "it will not return with its data",
        _ => "they will not return with their data",
    };
    format!(
        "{}, or use storestatus --declare-gone if {condition}",
        list(&names)
    )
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
            "superseded": self.stat(|stats| stats.superseded),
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

    /// Returns notes about lack of room, TLS files, cut links, superseded values and closed connections, one per
    /// line.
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
        if let Some(count) = self
            .stat(|stats| stats.superseded)
            .filter(|count| *count > 0)
        {
            let lost = counted(count, "key");
            lines += &format!(
                "{here}: {lost} lost a value that was written during a network partition\n"
            );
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
            server: Some(ServerStats {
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
            keys_per_second: Some(20.0),
            asked_at: 1_709_210_096_000,
        }
    }

    fn locations(ports: &[u16]) -> Vec<Location> {
        let location = |port: &u16| Location::new("10.0.0.1", *port).unwrap();
        ports.iter().map(location).collect()
    }

    /// Returns a node that cannot reach the members at the ports `silent`.
    fn missing(port: u16, silent: &[u16]) -> NodeStatus {
        let mut node = node(port, Phase::SETTLED, 100);
        let silent = locations(silent).iter().map(Into::into).collect();
        node.stats.as_mut().unwrap().silent = Some(silent);
        node
    }

    #[test]
    fn a_member_that_is_both_on_the_ring_and_out_of_reach_is_counted_once() {
        let mut status = status(vec![missing(1, &[2]), missing(2, &[]), missing(3, &[])]);
        status.down = locations(&[2]);
        let verdict = status.verdict();
        assert!(verdict.starts_with("split: 1 of 3 members"), "{verdict}");
        let table = status.table();
        let rows = table.lines().filter(|row| row.starts_with("10.0.0.1:2  "));
        assert_eq!(rows.count(), 1, "{table}");
    }

    #[test]
    fn when_both_sides_answer_the_verdict_describes_the_side_of_the_node_that_was_asked() {
        let mut status = status(vec![
            missing(1, &[2, 3]),
            missing(2, &[1]),
            missing(3, &[1]),
        ]);
        status.nodes[0].stats.as_mut().unwrap().is_stopped = Some(true);
        for (down, count, service, keys) in [
            (&[2, 3][..], "split: 2 of 3", "this side refuses", 100),
            (&[1][..], "split: 1 of 3", "this side serves", 200),
        ] {
            status.down = locations(down);
            let verdict = status.verdict();
            assert!(verdict.starts_with(count), "{verdict}");
            assert!(verdict.contains(service), "{verdict}");
            assert_eq!(status.keys(), keys);
        }
    }

    #[test]
    fn a_split_that_only_another_node_sees_is_told_in_its_name() {
        let status = status(vec![missing(1, &[1]), missing(2, &[1])]);
        assert_eq!(
            status.verdict(),
            "split: 10.0.0.1:2 cannot reach 10.0.0.1:1; run storestatus -h 10.0.0.1:2 for details"
        );
        assert!(!status.is_safe());
    }

    #[test]
    fn a_member_that_is_out_of_service_is_no_side_of_a_split() {
        let mut status = status(vec![missing(1, &[3]), missing(2, &[])]);
        status.down = locations(&[3]);
        let fault = ("10.0.0.1:3".to_owned(), "it is slow".to_owned());
        status.nodes[1].stats.as_mut().unwrap().out_of_service = Some([fault].into());
        assert_eq!(
            status.verdict(),
            "degraded: writes are waiting for 10.0.0.1:3"
        );
        assert!(status.silent().is_empty() && !status.is_safe());
    }

    #[test]
    fn the_store_has_at_least_the_keys_that_one_node_holds() {
        let status = status(vec![node(1, Phase::DRAINED, 300)]);
        assert_eq!(status.keys(), 300);
    }

    #[test]
    fn the_verdict_says_how_many_copies_there_are_or_how_far_the_rebalance_is() {
        const SETTLED: Phase = Phase::SETTLED;
        const DRAINED: Phase = Phase::DRAINED;
        let settled = status(vec![node(1, SETTLED, 200), node(2, SETTLED, 200)]);
        assert_eq!(settled.verdict(), "settled, 2 copies");
        assert!(settled.is_safe());
        let copying = status(vec![node(1, SETTLED, 200), node(2, DRAINED, 50)]);
        assert_eq!(copying.verdict(), "rebalancing: 250 of 400 keys, 20/s");
        let with_legacy = status(vec![node(1, SETTLED, 100), without_stats(2, true)]);
        let alone = "settled, but 1 of 2 copies: a node failure would lose keys";
        assert_eq!(with_legacy.verdict(), alone);
        assert!(with_legacy.is_settled() && !with_legacy.is_safe());
        let degraded = status(vec![node(1, SETTLED, 200), without_stats(2, false)]);
        assert_eq!(degraded.verdict(), "degraded: no answer from 1 of 2 nodes");
        assert!(!degraded.is_settled());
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
    fn a_split_and_a_cut_link_are_told() {
        let mut nodes = vec![node(1, Phase::SETTLED, 200), node(2, Phase::SETTLED, 200)];
        let stats = nodes[0].stats.as_mut().unwrap();
        let other = |port| Some(vec![(&Location::new("10.0.0.1", port).unwrap()).into()]);
        stats.silent = other(3);
        stats.silent_for = Some(61_000);
        stats.cut_links = other(2);
        stats.superseded = Some(7);
        let mut status = status(nodes);
        status.down = locations(&[3]);
        let split = |service| {
            format!(
                "split: 1 of 3 members out of reach since 2024-02-29T12:33:55Z; this side {service}; restart \
                 or reconnect 10.0.0.1:3, or use storestatus --declare-gone if it will not return with its data"
            )
        };
        assert_eq!(status.verdict(), split("serves reads and writes"));
        assert!(!status.is_safe());
        let table = status.table();
        assert!(
            table.contains("the link from 10.0.0.1:1 to 10.0.0.1:2 is cut"),
            "{table}"
        );
        assert!(table.contains("10.0.0.1:1: 7 keys lost a value"), "{table}");
        for node in &mut status.nodes {
            node.stats.as_mut().unwrap().is_stopped = Some(true);
        }
        assert_eq!(status.verdict(), split("refuses reads and writes"));
        assert_eq!(status.json()["nodes"][0]["state"], "no quorum");
    }

    #[test]
    fn a_faulty_member_is_named_and_a_store_that_cannot_write_is_not_settled() {
        let mut status = status(vec![
            node(1, Phase::SETTLED, 200),
            node(2, Phase::SETTLED, 200),
        ]);
        let fault = (
            "10.0.0.9:9".to_owned(),
            "it accepts no connections".to_owned(),
        );
        status.nodes[0].stats.as_mut().unwrap().out_of_service = Some([fault].into());
        assert_eq!(
            status.verdict(),
            "settled, 2 copies; out of service: 10.0.0.9:9"
        );
        assert!(
            status
                .table()
                .contains("10.0.0.9:9 is out of service: it accepts no connections\n")
        );

        let second = (&status.nodes[1].location).into();
        status.nodes[0].stats.as_mut().unwrap().stalled_by = Some(vec![second]);
        assert_eq!(
            status.verdict(),
            "degraded: writes are waiting for 10.0.0.1:2"
        );
        assert!(!status.is_settled());

        status.nodes[0].stats.as_mut().unwrap().stalled_by = None;
        status.nodes[1].stats.as_mut().unwrap().fault = Some("it is slow".into());
        assert_eq!(
            status.verdict(),
            "degraded: 10.0.0.1:2 is faulty but cannot be spared: it is slow"
        );
        assert!(!status.is_settled());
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
        assert_eq!(lines.len(), 8, "{table}");
        let states = ["copying", "legacy", "no answer", "down"];
        for (line, state) in lines[1..].iter().zip(states) {
            assert!(line.contains(state), "{table}");
        }
        assert!(lines[3].ends_with("  -"), "nothing is known of it: {table}");
        let closed = "10.0.0.1:1 closed connections: 3 evicted, 1 too large";
        assert_eq!(lines[5..7], ["on-split continue", closed]);
    }

    #[test]
    fn the_table_and_the_json_show_the_partition_mode() {
        assert!(status(vec![without_stats(1, false)]).json()["on_split"].is_null());
        let mut status = status(vec![node(1, Phase::SETTLED, 200)]);
        status.network = Some("store/id".into());
        status.nodes[0].stats.as_mut().unwrap().stops_on_split = Some(true);
        assert_eq!(status.json()["on_split"], "stop");
        assert!(
            status
                .table()
                .contains("\nnetwork store/id\non-split stop\n")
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
        assert_eq!(json["keys_per_second"], 20.0);
    }
}
