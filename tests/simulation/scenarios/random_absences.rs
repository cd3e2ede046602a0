//! Tests random outages that last for hours or weeks, with restarts and moves on either side while they last.
//!
//! Each key belongs to one side during an outage, and clients use it only there. So the judge can demand that every
//! write survives and every deleted key stays deleted, in both modes.

use std::collections::BTreeSet;

use log::info;
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::error::Error;

use super::interrupted_merges::NO_STATUS;
use super::sides::{DETECTION, HOUR};
use super::tombstones::mode;
use crate::churn::{CACHE, forget_deletions, overfill_caches};
use crate::cluster::{Cluster, client, stats};
use crate::judge::Judge;
use crate::kernel::{Host, Link, any, below, ms, one_in, sleep, up_to, wait_for_call};
use crate::run::simulate_seeds;

const KEYS: usize = 24;

#[derive(Debug, Clone, Copy)]
enum Outage {
    Death,
    Hang,
    Partition,
}

#[derive(Debug, Clone, Copy)]
enum Incident {
    Restart,
    /// A node restarts at a new address.
    Move,
    /// All nodes of one side lose power.
    Blackout,
    /// A node changes to the other side.
    Defection,
    /// The partition heals for a moment.
    Flap,
}

struct Scenario {
    cluster: Cluster,
    judge: Judge,
    replicas: usize,
    /// The groups of nodes that serve clients. The first begins as the majority.
    sides: Vec<Vec<Host>>,
    /// The nodes that are dead, hang or have no quorum.
    idle: Vec<Host>,
}

/// Waits until some step of the next rebalance.
fn interrupt_rebalance() {
    wait_for_call(
        any(&["rebalance_status", "vet", "pull", "pull_writes"]),
        ms(5_000),
    );
    sleep(up_to(any(&[1, 10, 100])));
}

/// Makes a write that must succeed at `host`. A node that has lost contact twice within seconds rightly goes out of
/// service, and another node of its `side` must then take the write.
fn write<T>(side: &[Host], host: Host, call: impl Fn(&StoreClient) -> Result<T, Error>) {
    if let Err(e) = call(&client(host)) {
        assert!(e.to_string().contains("keeps losing contact"), "{e}");
        let other = side.iter().find(|other| **other != host).unwrap();
        call(&client(*other)).unwrap();
    }
}

impl Scenario {
    fn new(nodes: Host, mode: &str) -> Scenario {
        let (replicas, data) = (any(&[2, 3, 3]), any(&["--data", "--data", ""]));
        let cluster = Cluster::of(
            nodes,
            &format!("--replicas {replicas} {data} {CACHE} {mode}"),
        );
        let judge = Judge::default();
        judge.expect_partitions();
        Scenario {
            sides: vec![cluster.running()],
            idle: Vec::new(),
            judge,
            cluster,
            replicas,
        }
    }

    fn use_keys(&self) {
        for number in 0..KEYS {
            let side = &self.sides[number % self.sides.len()];
            let host = any(side);
            let key = format!("key{number}");
            match below(4) {
                0 => write(side, host, |client| self.judge.put(client, &key)),
                1 => write(side, host, |client| self.judge.delete(client, &key)),
                // A side refuses the keys that it lacks.
                _ => _ = self.judge.read(&client(host), &key),
            }
        }
    }

    fn let_time_pass(&self) {
        let sides = Vec::from_iter(self.sides.iter().map(Vec::as_slice));
        forget_deletions(&self.cluster, &sides, HOUR * any(&[1, 5, 60, 400]));
    }

    fn drop_some_tombstones(&self) {
        let sides = Vec::from_iter(self.sides.iter().map(Vec::as_slice));
        overfill_caches(&self.cluster, &sides);
        sleep(ms(3_000));
    }

    /// Lets each node reach only its own side.
    fn cut_links(&self) {
        self.cluster.heal();
        for side in &self.sides {
            self.cluster.split(side, Link::Drops);
        }
    }

    fn settle(&self) {
        for side in &self.sides {
            self.cluster.settle_among(side);
        }
    }

    fn begin(&mut self, outage: Outage) {
        info!("draws the outage {outage:?}");
        let all = &mut self.sides[0];
        let is_serving = matches!(outage, Outage::Partition) && !self.cluster.stops_on_split();
        let most = if is_serving {
            all.len() / 2
        } else {
            (self.replicas - 1).min((all.len() - 1) / 2)
        };
        let away = Vec::from_iter((0..=below(most)).map(|_| all.swap_remove(below(all.len()))));
        match outage {
            Outage::Death => away.iter().for_each(|host| self.cluster.cut_power(*host)),
            Outage::Hang => away.iter().for_each(|host| self.cluster.stop(*host)),
            Outage::Partition => (),
        }
        if is_serving {
            self.sides.push(away);
        } else {
            self.idle = away;
        }
        self.cut_links();
        self.settle();
    }

    fn strike(&mut self, incident: Incident) {
        info!("draws the incident {incident:?}");
        let side = below(self.sides.len());
        let hosts = self.sides[side].clone();
        let (nth, has_disks) = (below(hosts.len()), self.cluster.has_disks());
        let can_spare_one = hosts.len() > 1 + usize::from(self.cluster.stops_on_split());
        match incident {
            Incident::Restart if has_disks || can_spare_one => {
                self.cluster.cut_power(hosts[nth]);
                sleep(up_to(any(&[10, 6_000])));
                self.cluster.start(hosts[nth]);
            }
            Incident::Move if has_disks || can_spare_one => {
                self.sides[side][nth] = self.move_node(hosts[nth])
            }
            Incident::Blackout if has_disks => {
                hosts.iter().for_each(|host| self.cluster.cut_power(*host));
                hosts.iter().for_each(|host| self.cluster.start(*host));
            }
            Incident::Defection if self.sides.len() == 2 && can_spare_one => {
                self.sides[side].remove(nth);
                self.sides[1 - side].push(hosts[nth]);
            }
            Incident::Flap if self.sides.len() == 2 => {
                self.cluster.heal();
                interrupt_rebalance();
                self.cut_links();
                sleep(DETECTION);
            }
            _ => return,
        }
        self.cut_links();
    }

    /// Heals the partition until a random step of the merge. Most often, only some of the nodes have switched.
    fn merge_partly(&self) {
        self.cluster.heal();
        let mut hosts = self.cluster.running();
        let pairs = hosts.len() * (hosts.len() - 1);
        let wanted = if one_in(4) { 1 + below(pairs) } else { pairs };
        let (mut copied, mut last) = (BTreeSet::new(), hosts[0]);
        while copied.len() < wanted
            && let Some((puller, source)) = wait_for_call("pull_writes", ms(6_000))
        {
            copied.insert((puller, source));
            last = puller;
        }
        hosts.retain(|_| one_in(2));
        self.cluster.spoil(&[last], &hosts, NO_STATUS);
        self.cluster.spoil(&hosts, &[last], NO_STATUS);
        sleep(up_to(any(&[20, 200])));
        self.cut_links();
    }

    /// A side that restarts with the merged placement on its disks rightly waits for the other side.
    fn set_waiting_sides_aside(&mut self) {
        let is_waiting = |host: &Host| {
            stats(*host)
                .and_then(|it| it.missing)
                .is_some_and(|missing| !missing.is_empty())
        };
        let waiting = self
            .sides
            .extract_if(.., |side| side.iter().any(is_waiting));
        self.idle.extend(waiting.flatten());
    }

    fn move_node(&mut self, host: Host) -> Host {
        let new = self.cluster.new_host();
        self.cluster.cut_power(host);
        self.cluster.move_disk(host, new);
        self.cluster.start(new);
        new
    }

    /// Ends the outage. The nodes that were away return one by one, some of them through a reboot.
    fn end(&mut self) {
        let mut away = std::mem::take(&mut self.idle);
        away.extend(self.sides.drain(1..).flatten());
        for host in &away {
            if self.cluster.has_disks() && one_in(2) {
                self.cluster.cut_power(*host);
            }
        }
        self.cluster.heal();
        for host in away {
            match self.cluster.end(host) {
                None => self.cluster.resume(host),
                Some(_) if one_in(3) => _ = self.move_node(host),
                Some(_) => self.cluster.start(host),
            }
            sleep(up_to(any(&[10, 8_000])));
        }
        self.sides[0] = self.cluster.running();
        if self.cluster.has_disks() && one_in(3) {
            interrupt_rebalance();
            let mut off = self.cluster.running();
            off.retain(|_| !one_in(3));
            off.iter().for_each(|host| self.cluster.cut_power(*host));
            off.iter().for_each(|host| self.cluster.start(*host));
        }
        self.settle();
        // With `stop`, a member that has returned may still be dropped.
        sleep(ms(3_000));
        self.settle();
        for key in self.judge.keys() {
            self.judge.read(&client(any(&self.sides[0])), &key).unwrap();
        }
        self.judge.check();
    }
}

#[test]
fn promises_hold_and_memory_is_bounded_however_long_members_are_away() {
    long_test!();
    simulate_seeds(8, |seed| {
        let mut scenario = Scenario::new(any(&[3, 3, 4, 5]), mode(u64::from(seed % 4 == 3)));
        for _ in 0..=below(2) {
            scenario.use_keys();
            scenario.use_keys();
            scenario.begin(any(&[
                Outage::Death,
                Outage::Hang,
                Outage::Partition,
                Outage::Partition,
            ]));
            for _ in 0..=below(2) {
                scenario.use_keys();
                scenario.let_time_pass();
                scenario.strike(any(&[
                    Incident::Restart,
                    Incident::Move,
                    Incident::Blackout,
                    Incident::Defection,
                    Incident::Flap,
                ]));
                scenario.settle();
            }
            scenario.end();
        }
    });
}

#[test]
fn promises_hold_wherever_a_merge_is_cut_short() {
    long_test!();
    simulate_seeds(8, |_| {
        let mut scenario = Scenario::new(any(&[3, 4, 4, 5]), mode(0));
        scenario.use_keys();
        scenario.begin(Outage::Partition);
        if !one_in(4) {
            scenario.use_keys();
            scenario.use_keys();
            scenario.drop_some_tombstones();
        }
        // After a pause the nodes are new processes, so a side may keep its placement list in the merge.
        if !one_in(3) {
            scenario.cluster.skip(HOUR);
            sleep(ms(3_000));
        }
        scenario.merge_partly();
        if scenario.cluster.has_disks() && !one_in(4) {
            scenario.strike(any(&[
                Incident::Restart,
                Incident::Restart,
                Incident::Move,
                Incident::Blackout,
                Incident::Defection,
            ]));
        }
        sleep(DETECTION);
        scenario.set_waiting_sides_aside();
        if scenario.sides.len() == 2 && one_in(2) {
            scenario.settle();
            scenario.strike(Incident::Defection);
        }
        scenario.drop_some_tombstones();
        scenario.end();
    });
}
