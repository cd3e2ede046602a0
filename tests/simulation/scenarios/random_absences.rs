//! Tests random outages that last for hours or weeks, with restarts and moves while they last. Every write must
//! survive, and every deleted key must stay deleted.

use log::info;
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::error::Error;

use super::sides::{DETECTION, HOUR};
use crate::churn::{CACHE, forget_deletions};
use crate::cluster::{Cluster, client};
use crate::judge::Judge;
use crate::kernel::{Host, Link, any, below, ms, one_in, sleep, up_to, wait_for_call};
use crate::run::simulate;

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
    /// All nodes of the majority lose power.
    Blackout,
    /// The partition heals for a moment.
    Flap,
}

struct Scenario {
    cluster: Cluster,
    judge: Judge,
    replicas: usize,
    /// The nodes that serve clients.
    majority: Vec<Host>,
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
    fn new(nodes: Host) -> Scenario {
        let (replicas, data) = (any(&[2, 3, 3]), any(&["--data", "--data", ""]));
        let cluster = Cluster::of(nodes, &format!("--replicas {replicas} {data} {CACHE}"));
        Scenario {
            majority: cluster.running(),
            idle: Vec::new(),
            judge: Judge::default(),
            cluster,
            replicas,
        }
    }

    fn use_keys(&self) {
        for number in 0..KEYS {
            let side = &self.majority;
            let host = any(side);
            let key = format!("key{number}");
            match below(4) {
                0 => write(side, host, |client| self.judge.put(client, &key)),
                1 => write(side, host, |client| self.judge.delete(client, &key)),
                _ => _ = self.judge.read(&client(host), &key),
            }
        }
    }

    fn let_time_pass(&self) {
        forget_deletions(
            &self.cluster,
            &[&self.majority],
            HOUR * any(&[1, 5, 60, 400]),
        );
    }

    /// Cuts the majority off from the other nodes.
    fn cut_links(&self) {
        self.cluster.heal();
        self.cluster.split(&self.majority, Link::Drops);
    }

    fn settle(&self) {
        self.cluster.settle_among(&self.majority);
    }

    fn begin(&mut self, outage: Outage) {
        info!("draws the outage {outage:?}");
        let all = &mut self.majority;
        let most = (self.replicas - 1).min((all.len() - 1) / 2);
        let away = Vec::from_iter((0..=below(most)).map(|_| all.swap_remove(below(all.len()))));
        match outage {
            Outage::Death => away.iter().for_each(|host| self.cluster.cut_power(*host)),
            Outage::Hang => away.iter().for_each(|host| self.cluster.stop(*host)),
            Outage::Partition => (),
        }
        self.idle = away;
        self.cut_links();
        self.settle();
    }

    fn strike(&mut self, incident: Incident) {
        info!("draws the incident {incident:?}");
        let hosts = self.majority.clone();
        let (nth, has_disks) = (below(hosts.len()), self.cluster.has_disks());
        let can_spare_one = hosts.len() > 2;
        match incident {
            Incident::Restart if has_disks || can_spare_one => {
                self.cluster.cut_power(hosts[nth]);
                sleep(up_to(any(&[10, 6_000])));
                self.cluster.start(hosts[nth]);
            }
            Incident::Move if has_disks || can_spare_one => {
                self.majority[nth] = self.move_node(hosts[nth])
            }
            Incident::Blackout if has_disks => {
                hosts.iter().for_each(|host| self.cluster.cut_power(*host));
                hosts.iter().for_each(|host| self.cluster.start(*host));
            }
            Incident::Flap => {
                self.cluster.heal();
                interrupt_rebalance();
                self.cut_links();
                sleep(DETECTION);
            }
            _ => return,
        }
        self.cut_links();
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
        let away = std::mem::take(&mut self.idle);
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
        self.majority = self.cluster.running();
        if self.cluster.has_disks() && one_in(3) {
            interrupt_rebalance();
            let mut off = self.cluster.running();
            off.retain(|_| !one_in(3));
            off.iter().for_each(|host| self.cluster.cut_power(*host));
            off.iter().for_each(|host| self.cluster.start(*host));
        }
        self.settle();
        // A member that has returned may still be dropped.
        sleep(ms(3_000));
        self.settle();
        for key in self.judge.keys() {
            self.judge.read(&client(any(&self.majority)), &key).unwrap();
        }
        self.judge.check();
    }
}

#[test]
fn promises_hold_and_memory_is_bounded_however_long_members_are_away() {
    long_test!();
    simulate(8, || {
        let mut scenario = Scenario::new(any(&[3, 3, 4, 5]));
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
                    Incident::Flap,
                ]));
                scenario.settle();
            }
            scenario.end();
        }
    });
}
