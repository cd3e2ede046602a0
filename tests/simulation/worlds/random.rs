//! Networks of three to seven nodes under random faults, as many at once as the store promises to bear.
//!
//! A run is a row of episodes. Each begins in a settled network, has a few faults that overlap, and ends
//! when all is repaired. A fault comes right after a call between nodes: between the copies of a write,
//! or in the middle of a rebalance.

use std::time::Duration;

use crate::cluster::Cluster;
use crate::kernel::Health;
use crate::kernel::{Host, Link, any, below, ms, now, one_in, sleep, up_to, wait_for_call};
use crate::run::simulate;
use crate::workload::{CLIENTS, Workload};
use Fault::*;

/// No episode begins later.
const LENGTH: Duration = ms(20_000);
/// How wrong a clock is at most, in milliseconds.
const MAX_SKEW: usize = 10 * 365 * 86_400_000;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    Kill,
    PowerOff,
    Hang,
    Sleep,
    Leave,
    Join,
    /// Starts a node again that has ended in this episode.
    Restart,
    /// One link between nodes, which a third one bridges.
    Cut,
    Slow,
    /// Connections end in the middle of messages.
    Break,
    /// A client's packets arrive seconds late.
    LateClient,
    Clock,
    StallDisk,
    FailDisk,
    /// All hosts lose power.
    Blackout,
}

struct World {
    cluster: Cluster,
    workload: Workload,
    replicas: usize,
    /// What the current episode has done to nodes.
    hit: Vec<(Fault, Host)>,
}

fn run(options: &str, faults: &[Fault]) {
    let (nodes, replicas) = (any(&[3, 3, 3, 3, 3, 4, 4, 4, 4, 5, 5, 7]), any(&[2, 3, 3]));
    let cluster = Cluster::of(nodes, &format!("--replicas {replicas} {options}"));
    let skew = if faults.contains(&Clock) {
        ms(200)
    } else {
        Duration::ZERO
    };
    let workload = Workload::start(&cluster, skew);
    let mut world = World {
        cluster,
        workload,
        replicas,
        hit: Vec::new(),
    };
    while now() < LENGTH {
        for _ in 0..=below(4) {
            world.strike(any(faults));
            sleep(up_to(any(&[1, 30, 300, 1_500, 6_000])));
        }
        world.repair();
        sleep(up_to(14_000));
    }
    sleep(ms(28_000).saturating_sub(now()));
    world.workload.finish(&world.cluster);
}

impl World {
    fn count(&self, faults: &[Fault]) -> usize {
        self.hit
            .iter()
            .filter(|(fault, _)| faults.contains(fault))
            .count()
    }

    /// The nodes that this episode has not touched.
    fn sound(&self) -> Vec<Host> {
        let mut sound = self.cluster.running();
        sound.retain(|host| self.hit.iter().all(|(_, hit)| hit != host));
        sound
    }

    /// Does the store keep its promises with this fault too? Each key must keep an owner, and every two
    /// nodes a way to each other.
    fn bears(&self, fault: Fault) -> bool {
        let lost = self.count(&[Kill, PowerOff, Hang, Sleep, FailDisk]);
        let sound = self.sound().len();
        match fault {
            Kill | PowerOff | Hang | Sleep | FailDisk => {
                lost + 1 < self.replicas && sound > 1 && self.count(&[Cut]) == 0
            }
            Leave => sound > self.replicas && self.count(&[Cut]) == 0,
            Cut | Blackout => self.hit.is_empty(),
            Join => self.cluster.running().len() < 7,
            StallDisk => sound > 1,
            Restart | Slow | Break | LateClient | Clock => true,
        }
    }

    /// Waits for a call, and returns a sound node: its sender or receiver, if that is one.
    fn aim(&self) -> Host {
        self.workload.rush();
        let method = match self.hit.is_empty() {
            true => any(&["replicate", "replicate", "write_as_primary"]),
            false => any(&["replicate", "pull", "rebalance_status"]),
        };
        let call = (0..=below(8))
            .map_while(|_| wait_for_call(method, ms(300)))
            .last();
        let aimed = call.map(|(from, to)| any(&[from, from, to]));
        aimed
            .filter(|host| self.sound().contains(host))
            .unwrap_or_else(|| any(&self.sound()))
    }

    fn strike(&mut self, fault: Fault) {
        if !self.bears(fault) {
            return;
        }
        let mut host = self.aim();
        let (cluster, all) = (&mut self.cluster, Vec::from_iter(1..20));
        match fault {
            Kill => cluster.kill(host),
            PowerOff => cluster.cut_power(host),
            Hang => cluster.stop(host),
            Sleep => {
                cluster.suspend(host, up_to(9_000));
                self.workload.probe(host);
            }
            Leave => cluster.interrupt(host),
            Join => {
                host = cluster.new_host();
                cluster.start(host);
            }
            Cut => {
                let (other, link) = (any(&cluster.running()), any(&[Link::Drops, Link::Rejects]));
                cluster.spoil(&[host], &[other], link);
                if one_in(2) {
                    cluster.spoil(&[other], &[host], link);
                }
            }
            StallDisk => cluster.set_disk(host, Health::Stalled),
            FailDisk => cluster.set_disk(host, Health::Failing),
            Slow => {
                let method = any(&[
                    "replicate",
                    "exchange",
                    "rebalance_status",
                    "pull",
                    "write_as_primary",
                ]);
                let calls =
                    Link::DelaysCalls(method, up_to(if method == "pull" { 20 } else { 300 }));
                let link = any(&[calls, calls, Link::Delays(up_to(20)), Link::Loses(30)]);
                return if one_in(2) {
                    cluster.spoil(&[host], &all, link)
                } else {
                    cluster.spoil(&all, &[host], link)
                };
            }
            Break => {
                cluster.spoil(&[host], &CLIENTS, Link::Breaks(4));
                return cluster.spoil(&[host], &[any(&cluster.running())], Link::Breaks(10));
            }
            LateClient => {
                return cluster.spoil(
                    &CLIENTS[..2],
                    &[host],
                    Link::DelaysCalls("write_as_primary", up_to(8_000)),
                );
            }
            Clock => {
                return cluster.set_clock(
                    host,
                    any(&[1, -1]) * below(any(&[600_000, MAX_SKEW])) as i64,
                );
            }
            Restart => return self.restart_ended(),
            Blackout => return cluster.black_out(),
        }
        self.hit.push((fault, host));
        self.workload.learn_nodes(&self.cluster);
    }

    /// Starts the nodes again that were killed or have lost their power or their disk.
    fn restart_ended(&mut self) {
        for (fault, host) in self.hit.clone() {
            if matches!(fault, Kill | PowerOff | FailDisk) && self.cluster.end(host).is_some() {
                if fault == FailDisk || (self.cluster.has_disks() && one_in(4)) {
                    self.cluster.replace_disk(host);
                }
                self.cluster.start(host);
            }
        }
    }

    fn repair(&mut self) {
        self.workload.rush();
        sleep(up_to(20));
        self.cluster.heal();
        let mut leaving = Vec::new();
        for (fault, host) in self.hit.clone() {
            match fault {
                Hang => {
                    self.workload.probe(host);
                    sleep(up_to(3));
                    self.cluster.resume(host);
                }
                StallDisk => self.cluster.set_disk(host, Health::Good),
                FailDisk => self.cluster.kill(host),
                Leave => leaving.push(host),
                _ => (),
            }
        }
        let moved = self.hit.iter().position(|(fault, host)| {
            *fault == Kill && self.cluster.end(*host).is_some() && one_in(3)
        });
        let moved = moved.map(|index| self.hit.remove(index).1);
        if let Some(host) = moved {
            let new = self.cluster.new_host();
            self.cluster.move_disk(host, new);
            self.cluster.start(new);
        }
        self.restart_ended();
        for host in leaving {
            assert_eq!(self.cluster.wait_for_end(host), 0);
        }
        self.cluster.settle();
        moved.inspect(|host| self.cluster.declare_gone(*host));
        while self.cluster.running().len() < 3 {
            self.cluster.start(self.cluster.new_host());
            self.cluster.settle();
        }
        self.hit.clear();
        self.workload.learn_nodes(&self.cluster);
    }
}

#[test]
fn promises_hold_while_nodes_crash() {
    simulate(10, || {
        run("", &[Kill, Kill, Kill, PowerOff, Restart, Slow, Clock])
    });
}

#[test]
fn promises_hold_while_nodes_hang() {
    simulate(10, || run("", &[Hang, Hang, Sleep, Kill, Slow, LateClient]));
}

#[test]
fn promises_hold_while_nodes_join_and_leave() {
    simulate(10, || {
        run("", &[Join, Join, Leave, Leave, Leave, Kill, Slow, Slow])
    });
}

#[test]
fn promises_hold_while_links_fail() {
    simulate(10, || {
        run(
            "",
            &[Cut, Cut, Break, Break, Slow, LateClient, Kill, Join, Leave],
        )
    });
}

#[test]
fn promises_hold_while_disks_and_power_fail() {
    simulate(10, || {
        run(
            "--data",
            &[
                Blackout, Blackout, PowerOff, Kill, StallDisk, FailDisk, Restart,
            ],
        )
    });
}

#[test]
fn promises_hold_while_anything_happens() {
    let faults = [
        Kill, PowerOff, Hang, Sleep, Leave, Join, Restart, Cut, Slow, Break, LateClient, Clock,
    ];
    simulate(10, || run(any(&["", "--data"]), &faults));
}
