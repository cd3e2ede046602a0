//! Draws faults, inflicts them on a cluster under load, and repairs them.

use log::info;

use crate::cluster::Cluster;
use crate::defect::Defect;
use crate::kernel::{
    Health, Host, Link, any, below, ms, now, one_in, sleep, up_to, wait_for_call, with_own_stream,
};
use crate::workload::{CLIENTS, Workload};
use Fault::*;

/// How many nodes a network begins with.
const SIZES: [Host; 12] = [3, 3, 3, 3, 3, 4, 4, 4, 4, 5, 5, 7];
/// How wrong a clock is at most, in milliseconds.
const MAX_SKEW: usize = 10 * 365 * 86_400_000;

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Fault {
    Kill,
    PowerOff,
    Hang,
    Sleep,
    /// Single threads stand still.
    Swap,
    /// Any [`Defect`].
    Defective,
    Leave,
    Join,
    /// Starts the nodes again that have crashed in this episode.
    Restart,
    /// One link between nodes, which a third one bridges.
    Cut,
    /// All links of a node, in one direction or both.
    Isolate,
    Slow,
    /// Connections end in the middle of messages.
    Break,
    /// A client's packets arrive seconds late.
    LateClient,
    Clock,
    StallDisk,
    FillDisk,
    FailDisk,
    /// A node that has crashed returns with an empty disk.
    LoseDisk,
    /// All hosts lose power.
    Blackout,
}

/// After these the others may go on without a node.
const LOSSES: [Fault; 8] = [
    Kill, PowerOff, Hang, Sleep, Swap, Defective, Isolate, FailDisk,
];

pub struct Scenario {
    pub cluster: Cluster,
    pub workload: Workload,
    replicas: usize,
    /// The members when the current episode began.
    pub members: Vec<Host>,
    /// What the current episode has done to nodes.
    pub hit: Vec<(Fault, Host)>,
}

/// Networks and the time for their episodes grow with the first seeds, so the default run is short.
pub fn run_episodes(seed: u64, options: &str, faults: &[Fault]) -> Scenario {
    let growth = seed.min(20) as usize;
    let (nodes, replicas) = (any(&SIZES[..6 + growth * 6 / 20]), any(&[2, 3, 3]));
    let last_episode = ms(4_000 + 800 * growth as u64);
    let cluster = Cluster::of(nodes, &format!("--replicas {replicas} {options}"));
    let has_skew = faults.contains(&Clock);
    let mut scenario = Scenario {
        workload: Workload::start(&cluster, ms(if has_skew { 200 } else { 0 })),
        members: cluster.running(),
        cluster,
        replicas,
        hit: Vec::new(),
    };
    // The reads of a watcher commit pending writes early, which could hide a bug. Some seeds therefore have none.
    if seed % 2 == 1 {
        scenario.workload.start_watchers();
    }
    with_own_stream(|| {
        while now() < last_episode {
            for _ in 0..=below(4) {
                scenario.strike(any(faults));
                sleep(up_to(any(&[1, 30, 300, 1_500, 6_000])));
            }
            with_own_stream(|| scenario.repair());
            sleep(up_to(14_000));
        }
    });
    scenario
}

impl Scenario {
    /// The nodes that have had one of these faults in this episode.
    fn hit_by(&self, faults: &[Fault]) -> Vec<Host> {
        let hit = self.hit.iter().filter(|(fault, _)| faults.contains(fault));
        hit.map(|(_, host)| *host).collect()
    }

    fn has_had(&self, faults: &[Fault]) -> bool {
        !self.hit_by(faults).is_empty()
    }

    /// The nodes that run, and have had no faults in this episode but these.
    fn sound_but(&self, faults: &[Fault]) -> Vec<Host> {
        let mut sound = self.cluster.running();
        for (_, hit) in self.hit.iter().filter(|(it, _)| !faults.contains(it)) {
            sound.retain(|host| host != hit);
        }
        sound
    }

    /// Returns whether the store must tolerate this additional fault. Each key must keep a replica, every two
    /// nodes must keep a path to each other, and a majority must remain.
    fn bears(&self, fault: Fault) -> bool {
        let (lost, sound) = (self.hit_by(&LOSSES).len(), self.sound_but(&[]).len());
        let staying = self
            .members
            .len()
            .saturating_sub(self.hit_by(&[Leave]).len());
        let keeps_quorum = |lost| 2 * lost < staying;
        match fault {
            Blackout => !self.has_had(&[Cut, Isolate, Defective, FailDisk, LoseDisk]),
            Restart => true,
            _ if sound == 0 => false,
            // Two nodes whose ports are closed have no way to each other.
            Defective if self.has_had(&[Defective]) => false,
            Kill | PowerOff | Hang | Sleep | Swap | Defective | Isolate | FailDisk | LoseDisk => {
                let keeps_owner = lost + 1 < self.replicas && sound > 1;
                keeps_owner && keeps_quorum(lost + 1) && !self.has_had(&[Cut])
            }
            Leave => sound > self.replicas && keeps_quorum(lost + 1) && !self.has_had(&[Cut]),
            Cut => self.hit.is_empty(),
            Join => self.cluster.running().len() < 7,
            StallDisk | FillDisk => sound > 1,
            Slow | Break | LateClient | Clock => true,
        }
    }

    /// Waits for a call, and returns a node for that fault: its sender or receiver, if that is one.
    fn aim(&self, fault: Fault) -> Host {
        self.workload.rush();
        let method = match self.hit.is_empty() {
            true => any(&[
                "replicate",
                "replicate",
                "write_as_primary",
                "update_as_primary",
            ]),
            false if one_in(3) => "report",
            false => any(&["replicate", "pull", "rebalance_status"]),
        };
        let call = (0..=below(8))
            .map_while(|_| wait_for_call(method, ms(300)))
            .last();
        let fit = match fault {
            Kill | PowerOff => self.sound_but(&[Join, Leave, StallDisk, FillDisk]),
            Hang | Swap | Slow => self.sound_but(&[Join]),
            _ => self.sound_but(&[]),
        };
        let aimed = call.map(|(from, to)| any(&[from, from, to]));
        let aimed = aimed.filter(|host| fit.contains(host));
        aimed
            .or_else(|| fit.get(below(fit.len().max(1))).copied())
            .unwrap_or(0)
    }

    pub fn strike(&mut self, fault: Fault) {
        info!("draws the fault {fault:?}");
        with_own_stream(|| {
            if self.bears(fault) {
                let host = with_own_stream(|| self.aim(fault));
                self.inflict(fault, host);
            }
        });
    }

    fn inflict(&mut self, fault: Fault, mut host: Host) {
        let cluster = &mut self.cluster;
        match fault {
            Kill => cluster.kill(host),
            PowerOff => cluster.cut_power(host),
            Hang => cluster.stop(host),
            Sleep => {
                cluster.suspend(host, up_to(9_000));
                self.workload.probe(host);
            }
            Swap => cluster.let_swap(Some(host)),
            Defective => Defect::any(cluster).inflict(cluster, host),
            Leave => cluster.interrupt(host),
            Join => {
                host = cluster.new_host();
                cluster.start(host);
            }
            Cut | Isolate => self.cut(fault, host),
            StallDisk => cluster.set_disk(host, Health::Stalled),
            FillDisk => cluster.set_disk(host, Health::Full),
            FailDisk => cluster.set_disk(host, Health::Failing),
            Slow | Break | LateClient => return self.disturb(fault, host),
            Clock => {
                let ahead = below(any(&[600_000, MAX_SKEW])) as i64;
                return cluster.set_clock(host, any(&[ahead, -ahead]));
            }
            Restart => return self.restart_crashed(),
            Blackout => return self.black_out(),
            LoseDisk => unreachable!("it comes with a restart"),
        }
        self.hit.push((fault, host));
        self.workload.learn_nodes(&self.cluster);
    }

    fn cut(&self, fault: Fault, host: Host) {
        let links = [
            Link::Drops,
            Link::Rejects,
            Link::DelaysCalls("report", ms(9_000)),
        ];
        let (others, link) = match self.cluster.running() {
            mut all if fault == Cut => {
                all.retain(|other| *other != host);
                (vec![any(&all)], any(&links[..2]))
            }
            all => (all, any(&links)),
        };
        let (is_out, is_in) = any(&[(true, false), (false, true), (true, true)]);
        if is_out {
            self.cluster.spoil(&[host], &others, link);
        }
        if is_in {
            self.cluster.spoil(&others, &[host], link);
        }
        if fault == Isolate {
            self.workload.watch(host);
        }
    }

    /// Spoils links so that all nodes still reach each other.
    fn disturb(&self, fault: Fault, host: Host) {
        let (cluster, all) = (&self.cluster, Vec::from_iter(1..20));
        if fault == Break {
            cluster.spoil(&[host], &CLIENTS, Link::Breaks(4));
            return cluster.spoil(&[host], &[any(&cluster.running())], Link::Breaks(10));
        } else if fault == LateClient {
            let late = Link::DelaysCalls(
                any(&[
                    "write_as_primary",
                    "write_many",
                    "update_as_primary",
                    "update_many",
                ]),
                up_to(8_000),
            );
            return cluster.spoil(&CLIENTS[..2], &[host], late);
        }
        let methods = [
            "replicate",
            "exchange",
            "rebalance_status",
            "pull",
            "write_as_primary",
        ];
        let calls = Link::DelaysCalls(any(&methods), up_to(300));
        let link = any(&[calls, calls, Link::Delays(up_to(20)), Link::Loses(30)]);
        match one_in(2) {
            true => cluster.spoil(&[host], &all, link),
            false => cluster.spoil(&all, &[host], link),
        }
    }

    /// A settled cluster may lose fewer disks than a key has replicas, and fewer than half.
    fn black_out(&mut self) {
        let mut off = self.cluster.running();
        let bearable = (self.replicas - 1).min((self.members.len() - 1) / 2);
        let lost = if self.hit.is_empty() {
            below(bearable + 1)
        } else {
            0
        };
        for host in self.hit_by(&[Kill]).iter().chain(&off) {
            self.cluster.cut_power(*host);
            self.hit.extend([(Blackout, *host), (PowerOff, *host)]);
        }
        for _ in 0..lost {
            self.lose_disk(off.swap_remove(below(off.len())));
        }
    }

    fn lose_disk(&mut self, host: Host) {
        self.cluster.replace_disk(host);
        self.hit.push((LoseDisk, host));
    }

    /// Starts the nodes again that were killed or have lost their power or their disk, in any order.
    pub fn restart_crashed(&mut self) {
        let mut crashed = self.hit_by(&[Kill, PowerOff, FailDisk]);
        crashed.sort();
        crashed.dedup();
        crashed.retain(|host| self.cluster.end(*host).is_some());
        while !crashed.is_empty() {
            // A node with an empty directory and no peer would start another network.
            let is_new =
                |host: &Host| !self.members.contains(host) || self.hit.contains(&(LoseDisk, *host));
            let mut fit = crashed.clone();
            fit.retain(|host| !is_new(host) || !self.cluster.running().is_empty());
            assert!(!fit.is_empty(), "no member has started again");
            let host = any(&fit);
            crashed.retain(|other| *other != host);
            let may_lose = self.cluster.has_disks() && !self.has_had(&[Blackout]);
            // A node whose disk has stalled may have gone out of service, which leaves its keys with one replica less.
            let has_copy = self.replicas > 2 || !self.has_had(&[StallDisk]);
            if self.hit.contains(&(FailDisk, host)) || (may_lose && one_in(4) && has_copy) {
                self.lose_disk(host);
            }
            self.cluster.start(host);
            sleep(up_to(any(&[1, 10, 2_000])));
        }
        self.workload.learn_nodes(&self.cluster);
    }

    /// Ends the faults of this episode, but starts no node.
    pub fn end_faults(&self) {
        self.workload.rush();
        sleep(up_to(20));
        self.cluster.heal();
        for (fault, host) in self.hit.clone() {
            match fault {
                Hang => {
                    self.workload.probe(host);
                    sleep(up_to(3));
                    self.cluster.resume(host);
                }
                Swap => self.cluster.let_swap(None),
                Defective => Defect::repair(&self.cluster, host),
                StallDisk | FillDisk => self.cluster.set_disk(host, Health::Good),
                FailDisk => self.cluster.kill(host),
                _ => (),
            }
        }
    }

    pub fn repair(&mut self) {
        self.end_faults();
        let (crashed, moved) = (self.hit_by(&[Kill, PowerOff]), self.move_one());
        self.restart_crashed();
        for host in self.hit_by(&[Leave]) {
            assert!(crashed.contains(&host) || self.cluster.wait_for_end(host) == 0);
        }
        self.cluster.settle();
        // A vote or an examination that began before the repair may still remove a member.
        sleep(ms(3_000));
        self.cluster.settle();
        moved.inspect(|host| self.cluster.declare_gone(*host));
        while self.cluster.running().len() < 3 {
            self.cluster.start(self.cluster.new_host());
            self.cluster.settle();
        }
        self.cluster
            .assert_replicated(&self.workload.judge().keys());
        (self.members, self.hit) = (self.cluster.running(), Vec::new());
        self.workload.learn_nodes(&self.cluster);
    }

    /// Now and then starts a node that was killed at another address. Returns its host before.
    fn move_one(&mut self) -> Option<Host> {
        let mut killed = self.hit_by(&[Kill]).into_iter();
        let may_move = !self.has_had(&[Blackout]) && one_in(3);
        let host = killed.find(|host| may_move && self.cluster.end(*host).is_some())?;
        self.hit.retain(|(_, hit)| *hit != host);
        let new = self.cluster.new_host();
        self.cluster.move_disk(host, new);
        self.cluster.start(new);
        Some(host)
    }
}
