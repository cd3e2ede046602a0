//! Sums up the status of a store in one line, which names the next step if the store needs an operator.

use std::collections::BTreeSet;

use jiff::Timestamp;

use super::{NodeStatus, StoreStatus, printable, serves};
use crate::base::location::Location;
use crate::base::plural::counted;
use crate::node::protocol::UPGRADE_ADVICE;
use crate::status::table::list;

impl StoreStatus {
    /// Returns a one-line summary. It gives the number of replicas if the store is settled, and otherwise
    /// describes the problem.
    pub fn verdict(&self) -> String {
        let others = Vec::from_iter(self.other_versions.iter().map(Location::name));
        if !others.is_empty() {
            return format!(
                "mixed versions: another version runs at {}; {UPGRADE_ADVICE}",
                list(&others)
            );
        }
        if let Some(reason) = self.stats().find_map(|stats| stats.outdated.as_ref()) {
            return format!("outdated: {}", printable(reason));
        }
        // The other nodes of a second store wait for the one that has found out, but must not go on without it.
        if let Some(node) = self.nodes.iter().find(|node| node.is_second_store()) {
            let reason = printable(node.waiting().unwrap_or_default());
            return format!("waiting: {}: {reason}", node.location);
        }
        if let Some(absence) = self.absence().or_else(|| self.absence_elsewhere()) {
            return absence;
        }
        if let Some(unanswered) = self.unanswered() {
            return unanswered;
        }
        let missing = self.missing();
        if !missing.is_empty() {
            return format!(
                "waiting for members to restart from disk: start {}",
                self.advice(&missing)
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
                format!("settled, {}", counted(wanted, "copy"))
                    + &self.spread()
                    + &self.vote_margin()
            }
            1 => format!("settled, but 1 of {wanted} copies: a node failure would lose keys"),
            _ => {
                format!("settled, but {copies} of {wanted} copies")
                    + &self.spread()
                    + &self.vote_margin()
            }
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

    /// Returns the part of the verdict that says how many failures a settled store tolerates. It is empty if the number
    /// of copies says that already, because there are enough votes.
    fn vote_margin(&self) -> String {
        match self.spare_votes() {
            Some(0) => {
                let unreached = self.best_connected().map(NodeStatus::unreached_voters);
                let advice = match unreached.unwrap_or_default().as_slice() {
                    [] => "add a node".to_owned(),
                    voters => format!("bring back {}", voters.join(", ")),
                };
                format!("; one more failure would stop the store: {advice}")
            }
            Some(votes) if votes < self.safe_deaths() => {
                format!("; tolerates {}", counted(votes, "failure"))
            }
            _ => String::new(),
        }
    }

    /// Says what a side that has a majority serves, and how many more failures it tolerates.
    fn service(&self) -> String {
        let mut side = self.this_side().filter_map(|node| node.stats.as_ref());
        if side.any(|stats| stats.lacks_keys == Some(true)) {
            return "serves, but refuses keys that it may lack".into();
        }
        match self.failures_tolerated() {
            _ if self.spare_votes() == Some(0) => {
                "serves, but one more failure would stop it".into()
            }
            0 if !self.is_settled() => "serves, and is restoring its copies".into(),
            0 => "serves, but one more failure would lose keys".into(),
            failures => format!(
                "serves, and tolerates {}",
                counted(failures, "more failure")
            ),
        }
    }

    /// Describes the nodes that are on the ring, but have not answered.
    fn unanswered(&self) -> Option<String> {
        let nodes = self.store_nodes().filter(|node| node.stats.is_none());
        let names = Vec::from_iter(nodes.map(|node| node.location.name()));
        if names.is_empty() {
            return None;
        }
        let all = counted(self.nodes.len(), "node");
        let mut verdict = format!("degraded: no answer from {} of {all}", names.len());
        // A node that is out of service declares nobody down, so it can take minutes to report a split.
        if !self.stats().any(serves) {
            verdict += &format!("; restart or reconnect {}", list(&names));
        }
        Some(verdict)
    }

    /// Describes the side of the node that was asked, if that node cannot reach some members.
    fn absence(&self) -> Option<String> {
        let other_side = self.other_side();
        if other_side.is_empty() {
            return None;
        }
        let side = || self.this_side().filter_map(|node| node.stats.as_ref());
        let longest = side().filter_map(|stats| stats.silent_for).max();
        let since = Timestamp::from_second((self.asked_at - longest.unwrap_or(0)) / 1_000);
        let since = since.unwrap_or(Timestamp::UNIX_EPOCH);
        let (count, all) = (
            other_side.len(),
            other_side.len() + self.this_side().count(),
        );
        // Only a majority serves, so no other side can.
        if side().any(serves) {
            return Some(format!(
                "degraded: {count} of {all} members down or out of reach since {since}; the store {}; restart or \
                 reconnect {}",
                self.service(),
                self.advice(&other_side)
            ));
        }
        // An awaited member is not down if a node without its data has taken its address.
        let mut awaited = other_side;
        awaited.extend(self.this_side().flat_map(NodeStatus::silent));
        awaited.extend(self.missing());
        Some(format!(
            "split: {count} of {all} members out of reach since {since}; this side refuses reads and writes; \
             restart or reconnect {}",
            self.advice(&awaited)
        ))
    }

    /// Names a node that cannot reach some members, for the case that the node that was asked reaches them all.
    fn absence_elsewhere(&self) -> Option<String> {
        let silent = self.silent();
        if !silent.is_empty() && !self.stats().any(serves) {
            return Some(format!(
                "split: the store refuses reads and writes, because some members do not run with their data; \
                 restart or reconnect {}",
                self.advice(&(&silent | &self.missing()))
            ));
        }
        self.nodes.iter().find_map(|node| {
            let at = &node.location;
            // A node that has restarted without its data can wait for the previous process at its own address.
            let is_missed = |member: &String| silent.contains(member) && member != at.name();
            let missed = node.silent().into_iter().find(is_missed)?;
            Some(format!(
                "degraded: {at} cannot reach {missed}; run storestatus -h {at} for details"
            ))
        })
    }

    /// Names the awaited `members`, and says how to go on without them.
    fn advice(&self, members: &BTreeSet<String>) -> String {
        let names = Vec::from_iter(members.iter().map(String::as_str));
        let condition = match names.len() {
            1 => "it will not return with its data",
            _ => "they will not return with their data",
        };
        let mut advice = format!(
            "{}, or use storestatus --declare-gone if {condition}",
            names.join(", ")
        );
        // Such a node waits for the directory that was at its own address.
        let is_replaced = |node: &&NodeStatus| {
            let mut awaited = node
                .silent()
                .into_iter()
                .chain(node.names(|stats| &stats.missing));
            awaited.any(|member| member == node.location.name())
        };
        let replaced = self.nodes.iter().filter(is_replaced);
        let replaced = Vec::from_iter(replaced.map(|node| node.location.name()));
        if !replaced.is_empty() {
            advice += &format!(
                "; now running with no data or an old copy: {}",
                list(&replaced)
            );
        }
        advice
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::diststore::{NodeStats, Phase};
    use crate::status::store::output::tests::{node, status, without_stats};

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

    /// Returns a settled store with three replicas on the ports from 1 on. Further voters are at `unreached`.
    fn voting(nodes: u16, unreached: &[u16]) -> StoreStatus {
        let mut status = status((1..=nodes).map(|port| missing(port, &[])).collect());
        change(&mut status, |stats| {
            stats.replicas = Some(3);
            stats.voters = Some(i32::from(nodes) + unreached.len() as i32);
            stats.unreached_voters = Some(locations(unreached).iter().map(Into::into).collect());
        });
        status
    }

    fn change(status: &mut StoreStatus, change: impl Fn(&mut NodeStats)) {
        status
            .nodes
            .iter_mut()
            .flat_map(|node| &mut node.stats)
            .for_each(change);
    }

    #[test]
    fn the_margin_is_the_smaller_of_spare_copies_and_spare_votes() {
        let stops = "one more failure would stop the store";
        for (nodes, unreached, margin, verdict) in [
            (7, &[][..], 2, "settled, 3 copies".to_owned()),
            (5, &[], 2, "settled, 3 copies".into()),
            (4, &[5], 1, "settled, 3 copies; tolerates 1 failure".into()),
            (4, &[], 1, "settled, 3 copies; tolerates 1 failure".into()),
            (3, &[], 1, "settled, 3 copies; tolerates 1 failure".into()),
            (
                3,
                &[4, 5],
                0,
                format!("settled, 3 copies; {stops}: bring back 10.0.0.1:4, 10.0.0.1:5"),
            ),
            (
                2,
                &[],
                0,
                format!("settled, but 2 of 3 copies; {stops}: add a node"),
            ),
            (
                1,
                &[],
                0,
                "settled, but 1 of 3 copies: a node failure would lose keys".into(),
            ),
        ] {
            let status = voting(nodes, unreached);
            assert_eq!(status.verdict(), verdict);
            let json = status.json();
            assert_eq!(json["failures_tolerated"], margin, "{verdict}");
            assert_eq!(json["safe_deaths"], nodes.min(3) - 1, "{verdict}");
            assert_eq!(status.is_safe(), nodes >= 3, "{verdict}");
        }
    }

    #[test]
    fn a_store_whose_last_node_would_go_on_alone_is_limited_only_by_its_copies() {
        for (nodes, margin, verdict) in [
            (3, 2, "settled, 3 copies"),
            (2, 1, "settled, but 2 of 3 copies"),
        ] {
            let mut status = voting(nodes, &[]);
            change(&mut status, |stats| stats.survives_alone = Some(true));
            assert_eq!(
                (status.failures_tolerated(), status.verdict().as_str()),
                (margin, verdict)
            );
        }
    }

    #[test]
    fn with_a_member_down_the_verdict_gives_the_margin_of_the_others() {
        let assert_says = |nodes, service: &str, edit: fn(&mut NodeStats)| {
            let mut status = voting(nodes, &[]);
            status.down = locations(&[9]);
            let silent = Vec::from_iter(status.down.iter().map(Into::into));
            change(&mut status, |stats| stats.silent = Some(silent.clone()));
            change(&mut status, edit);
            let verdict = status.verdict();
            assert!(
                verdict.contains(&format!("; the store serves, {service}; ")),
                "{verdict}"
            );
        };
        assert_says(4, "and tolerates 1 more failure", |_| ());
        assert_says(5, "and tolerates 2 more failures", |_| ());
        assert_says(2, "but one more failure would stop it", |_| ());
        assert_says(4, "but one more failure would lose keys", |it| {
            it.replicas = Some(1)
        });
        assert_says(4, "and is restoring its copies", |it| {
            it.phase = Some(Phase::DRAINED)
        });
        assert_says(4, "but refuses keys that it may lack", |it| {
            it.lacks_keys = Some(true)
        });
    }

    #[test]
    fn a_member_that_is_both_on_the_ring_and_out_of_reach_is_counted_once() {
        let mut status = status(vec![missing(1, &[2]), missing(2, &[]), missing(3, &[])]);
        status.down = locations(&[2]);
        let verdict = status.verdict();
        assert!(verdict.starts_with("degraded: 1 of 3 members"), "{verdict}");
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
            (&[1][..], "degraded: 1 of 3", "the store serves", 200),
        ] {
            status.down = locations(down);
            let verdict = status.verdict();
            assert!(verdict.starts_with(count), "{verdict}");
            assert!(verdict.contains(service), "{verdict}");
            assert_eq!(status.keys(), keys);
        }
    }

    #[test]
    fn an_awaited_member_that_runs_without_its_data_is_pointed_out() {
        let mut status = status(vec![missing(1, &[2]), missing(2, &[2])]);
        status.down = locations(&[2]);
        let verdict = status.verdict();
        assert!(verdict.ends_with("an old copy: 10.0.0.1:2"), "{verdict}");
    }

    #[test]
    fn an_absence_that_only_another_node_sees_is_told_in_its_name() {
        let status = status(vec![missing(1, &[1]), missing(2, &[1])]);
        assert_eq!(
            status.verdict(),
            "degraded: 10.0.0.1:2 cannot reach 10.0.0.1:1; run storestatus -h 10.0.0.1:2 for details"
        );
        assert!(!status.is_safe());
    }

    #[test]
    fn a_member_that_is_out_of_service_is_no_side_of_a_split() {
        let mut status = status(vec![missing(1, &[3]), missing(2, &[])]);
        status.down = locations(&[3]);
        let fault = ("10.0.0.1:3".to_owned(), "it is slow".to_owned());
        status.nodes[0].stats.as_mut().unwrap().stalled_by =
            Some(status.down.iter().map(Into::into).collect());
        status.nodes[1].stats.as_mut().unwrap().out_of_service = Some([fault].into());
        assert_eq!(
            status.verdict(),
            "degraded: writes are waiting for 10.0.0.1:3"
        );
        assert!(status.silent().is_empty() && !status.is_safe());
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
    fn a_missing_member_is_a_split_only_if_this_side_does_not_serve() {
        let mut nodes = vec![node(1, Phase::SETTLED, 200), node(2, Phase::SETTLED, 200)];
        let stats = nodes[0].stats.as_mut().unwrap();
        let other = |port| Some(vec![(&Location::new("10.0.0.1", port).unwrap()).into()]);
        stats.silent = other(3);
        stats.silent_for = Some(61_000);
        stats.cut_links = other(2);
        let mut status = status(nodes);
        status.down = locations(&[3]);
        let since = "since 2024-02-29T12:33:55Z";
        let advice = "restart or reconnect 10.0.0.1:3, or use storestatus --declare-gone if it will not return with \
                      its data";
        assert_eq!(
            status.verdict(),
            format!(
                "degraded: 1 of 3 members down or out of reach {since}; the store serves, and tolerates 1 more \
                 failure; {advice}"
            )
        );
        assert!(!status.is_safe());
        let table = status.table();
        assert!(
            table.contains("the link from 10.0.0.1:1 to 10.0.0.1:2 is cut"),
            "{table}"
        );
        for node in &mut status.nodes {
            node.stats.as_mut().unwrap().is_stopped = Some(true);
        }
        assert_eq!(
            status.verdict(),
            format!(
                "split: 1 of 3 members out of reach {since}; this side refuses reads and writes; {advice}"
            )
        );
        assert_eq!((status.safe_deaths(), status.failures_tolerated()), (0, 0));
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
}
