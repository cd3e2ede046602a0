//! Tests clusters of three to seven nodes under as many simultaneous random faults as the store promises to tolerate.
//!
//! A run is a series of episodes. Each begins in a settled cluster, has a few overlapping faults, and ends when
//! all of them are repaired. A fault comes right after a call between nodes, so that it interrupts the
//! replication of a write or a rebalance.
//!
//! In liveness mode, the last episode never repairs the faults of one node. The other nodes must recover
//! anyway. `second_faults` has a liveness mode that aims its faults at the stages of a verdict.

use log::info;

use super::redis::OPTIONS;
use super::tombstones::A_MINUTE;
use crate::cluster::{Cluster, DATABASE, client, stats};
use crate::defect::Defect;
use crate::kernel::{
    self, Health, Host, Link, any, below, eventually, ms, now, one_in, sleep, up_to, wait_for_call,
    with_own_stream,
};
use crate::long::amount;
use crate::meter::{Meter, RECOVERY_TIME};
use crate::run::{runs, simulate_seeds};
use crate::workload::{CLIENTS, Workload};
use Fault::*;

/// How many nodes a network begins with.
const SIZES: [Host; 12] = [3, 3, 3, 3, 3, 4, 4, 4, 4, 5, 5, 7];
/// How wrong a clock is at most, in milliseconds.
const MAX_SKEW: usize = 10 * 365 * 86_400_000;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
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
    /// All links of a node, in one direction or both. Only where splits stop a store.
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

struct Scenario {
    cluster: Cluster,
    workload: Workload,
    replicas: usize,
    /// The members when the current episode began.
    members: Vec<Host>,
    /// What the current episode has done to nodes.
    hit: Vec<(Fault, Host)>,
}

fn run(seed: u64, options: &str, faults: &[Fault]) {
    let scenario = run_episodes(seed, options, faults);
    sleep(ms(28_000).saturating_sub(now()));
    scenario.workload.finish(&scenario.cluster);
}

/// Liveness mode: after the usual episodes, one node gets a fault that is never repaired. Other faults
/// overlap with it, and the remaining nodes must recover in time once those are repaired.
fn run_with_lasting_fault(seed: u64, options: &str, faults: &[Fault]) {
    let mut scenario = run_episodes(seed, options, faults);
    let former = with_own_stream(|| Meter::start(&scenario.workload, &scenario.members)).measure();
    let mut lasting = vec![
        Defective, Defective, Defective, Defective, Defective, Hang, PowerOff,
    ];
    if scenario.cluster.has_disks() {
        lasting.push(StallDisk);
    }
    scenario.strike(any(&lasting));
    let (fault, victim) = scenario.hit[0];
    // The lasting fault counts as a loss, so that the other faults stay within what the store can bear.
    scenario.hit[0] = (Defective, victim);
    info!("the fault of .{victim} is never repaired: {fault:?}");
    for _ in 0..below(3) {
        sleep(up_to(any(&[30, 1_500, 6_000])));
        scenario.strike(any(&[
            Kill, Hang, Sleep, Swap, Join, Slow, Break, LateClient,
        ]));
    }
    sleep(up_to(any(&[1, 3_000])));
    scenario.hit.retain(|(_, host)| *host != victim);
    scenario.end_faults();
    scenario.restart_crashed();

    let mut healthy = scenario.cluster.running();
    healthy.retain(|host| *host != victim);
    if fault == Defective && !scenario.cluster.stops_on_split() {
        keep_clients_on_one_side(healthy[0], victim);
    }
    let meter = Meter::start(&scenario.workload, &healthy);
    sleep(RECOVERY_TIME);
    meter.assert_half_of(former, amount(2, 6));
    drop(meter);
    // The final checks involve every running node.
    scenario.cluster.kill(victim);
    scenario.workload.finish(&scenario.cluster);
}

/// After the usual episodes, keys are deleted amid faults. The faults, or the calm after them, last long enough for
/// tombstones to go. The last episode gives an older entry its chance to be read.
fn run_with_deletions(seed: u64, options: &str, faults: &[Fault]) {
    let mut scenario = run_episodes(seed.min(2), options, faults);
    let workload = scenario.workload.clone();
    let keys = Vec::from_iter((0..12).map(|number| format!("deleted{number}")));
    for key in &keys {
        _ = workload.judge().put(&client(any(&scenario.members)), key);
    }
    for some in keys.chunks(4) {
        scenario.strike(any(faults));
        for key in some {
            let (node, key) = (client(any(&scenario.members)), key.clone());
            workload.spawn(any(&CLIENTS), move |it| _ = it.judge().delete(&node, &key));
        }
        sleep(up_to(any(&[30, 6_000])));
    }
    if one_in(2) {
        sleep(A_MINUTE);
    }
    with_own_stream(|| scenario.repair());
    sleep(A_MINUTE);
    scenario.strike(if scenario.cluster.has_disks() {
        Blackout
    } else {
        Kill
    });
    with_own_stream(|| scenario.repair());
    for key in &keys {
        _ = workload.judge().read(&client(any(&scenario.members)), key);
    }
    workload.finish(&scenario.cluster);
}

/// The first three nodes begin with the previous release, and are upgraded amid faults. A node of that release then
/// joins while transactions run, and is upgraded too.
fn run_with_upgrade(seed: u64, options: &str, faults: &[Fault]) {
    (1..=3).for_each(|host| kernel::set_outdated(host, true));
    let mut scenario = run_episodes(seed.min(1), options, &[Slow]);
    for host in 1..=3 {
        scenario.upgrade(host, faults);
    }
    sleep(ms(10_000));
    scenario.strike(any(faults));
    sleep(up_to(any(&[30, 1_500])));
    with_own_stream(|| scenario.repair());
    let host = scenario.admit_outdated_node();
    scenario.upgrade(host, faults);
    sleep(ms(10_000));
    scenario.workload.finish(&scenario.cluster);
}

/// Cuts the clients off from `victim` if it stays out of reach. Its link is then so bad that it is a side of a
/// network partition, and a write on that side would be lost with the node.
fn keep_clients_on_one_side(healthy: Host, victim: Host) {
    kernel::start(CLIENTS[0], move || {
        let is_apart = || stats(healthy).is_some_and(|it| it.silent_for >= Some(3_000));
        while !is_apart() {
            sleep(ms(500));
        }
        for client in CLIENTS {
            kernel::set_link(client, victim, Link::Rejects);
        }
    });
}

/// Networks and the time for their episodes grow with the first seeds, so the default run is short.
fn run_episodes(seed: u64, options: &str, faults: &[Fault]) -> Scenario {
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
    /// nodes must keep a path to each other, and with consensus a majority must remain.
    fn bears(&self, fault: Fault) -> bool {
        let (lost, sound) = (self.hit_by(&LOSSES).len(), self.sound_but(&[]).len());
        let staying = self
            .members
            .len()
            .saturating_sub(self.hit_by(&[Leave]).len());
        let keeps_quorum = |lost| !self.cluster.stops_on_split() || 2 * lost < staying;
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
            false if self.cluster.stops_on_split() && one_in(3) => "report",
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

    fn strike(&mut self, fault: Fault) {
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
    fn restart_crashed(&mut self) {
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
            if self.hit.contains(&(FailDisk, host)) || (may_lose && one_in(4)) {
                self.lose_disk(host);
            }
            self.cluster.start(host);
            sleep(up_to(any(&[1, 10, 2_000])));
        }
        self.workload.learn_nodes(&self.cluster);
    }

    /// Ends the faults of this episode, but starts no node.
    fn end_faults(&self) {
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

    fn repair(&mut self) {
        self.end_faults();
        let (crashed, moved) = (self.hit_by(&[Kill, PowerOff]), self.move_one());
        self.restart_crashed();
        for host in self.hit_by(&[Leave]) {
            assert!(crashed.contains(&host) || self.cluster.wait_for_end(host) == 0);
        }
        self.cluster.settle();
        if self.cluster.stops_on_split() || self.has_had(&[Defective]) {
            // A vote or an examination that began before the repair may still remove a member.
            sleep(ms(3_000));
            self.cluster.settle();
        }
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

    /// Restarts the node of a host with today's release, unless it has gone, and inflicts a fault meanwhile.
    fn upgrade(&mut self, host: Host, faults: &[Fault]) {
        if self.cluster.end(host).is_some() {
            return;
        }
        self.workload.rush();
        if self.bears(Kill) && one_in(2) {
            self.inflict(Kill, host);
            kernel::set_outdated(host, false);
        } else {
            self.cluster.leave(host);
            kernel::set_outdated(host, false);
            self.members.retain(|member| *member != host);
            self.cluster.start(host);
            self.hit.push((Join, host));
        }
        self.strike(any(faults));
        sleep(up_to(any(&[30, 1_500, 6_000])));
        with_own_stream(|| self.repair());
    }

    /// Starts a node of the previous release while transactions run, until it is not refused. Returns its host.
    fn admit_outdated_node(&mut self) -> Host {
        self.strike(any(&[Slow, Break, Join]));
        let host = self.cluster.new_host();
        kernel::set_outdated(host, true);
        let is_member = eventually(2 * A_MINUTE, || {
            self.workload.rush();
            sleep(up_to(10));
            if !self.cluster.running().contains(&host) {
                self.cluster.start(host);
            }
            sleep(ms(5_000));
            stats(host).is_some_and(|it| it.serving == Some(true))
        });
        assert!(is_member, "a node of the previous release cannot join");
        with_own_stream(|| self.repair());
        host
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

#[test]
fn the_order_of_threads_and_packets_does_not_change_which_faults_are_drawn() {
    long_test!();
    let runs = runs(0..3, |_| {
        kernel::with_stream(1, || run_with_deletions(0, "--data", &OF_DISKS));
    });
    let faults = Vec::from_iter(runs.iter().map(|run| {
        let drawn = run
            .story
            .lines()
            .filter_map(|line| line.split_once("draws the fault "));
        Vec::from_iter(drawn.map(|(_, fault)| fault))
    }));
    assert!(
        faults[0].len() > 4 && faults.iter().all(|it| *it == faults[0]),
        "{faults:?}"
    );
    assert_ne!(runs[0].last_line(), runs[1].last_line());
}

#[test]
fn promises_hold_while_nodes_crash() {
    long_test!();
    simulate_seeds(amount(10, 24), |seed| {
        run(
            seed,
            "",
            &[Kill, Kill, Kill, PowerOff, Restart, Slow, Clock],
        )
    });
}

#[test]
fn promises_hold_while_nodes_hang() {
    long_test!();
    simulate_seeds(amount(10, 24), |seed| {
        run(seed, "", &[Hang, Hang, Sleep, Swap, Kill, Slow, LateClient])
    });
}

#[test]
fn promises_hold_while_nodes_join_and_leave() {
    long_test!();
    simulate_seeds(amount(10, 24), |seed| {
        run(
            seed,
            "",
            &[Join, Join, Leave, Leave, Leave, Kill, Swap, Slow, Slow],
        )
    });
}

#[test]
fn promises_hold_while_links_fail() {
    long_test!();
    simulate_seeds(amount(10, 24), |seed| {
        run(
            seed,
            "",
            &[Cut, Cut, Break, Break, Slow, LateClient, Kill, Join, Leave],
        )
    });
}

const OF_DISKS: [Fault; 10] = [
    Blackout, Blackout, PowerOff, Kill, StallDisk, FillDisk, FailDisk, Restart, Join, Leave,
];

#[test]
fn promises_hold_while_disks_and_power_fail() {
    long_test!();
    simulate_seeds(amount(6, 24), |seed| run(seed, "--data", &OF_DISKS));
}

#[test]
fn promises_hold_while_the_database_loses_power() {
    long_test!();
    simulate_seeds(amount(2, 6), |seed| {
        run(
            seed,
            DATABASE,
            &[Blackout, Blackout, PowerOff, Kill, StallDisk, Restart],
        )
    });
}

const ANYTHING: [Fault; 14] = [
    Kill, PowerOff, Hang, Sleep, Swap, Defective, Leave, Join, Restart, Cut, Slow, Break,
    LateClient, Clock,
];

#[test]
fn promises_hold_while_anything_happens() {
    simulate_seeds(amount(8, 24), |seed| match one_in(2) {
        true => run(seed, "", &ANYTHING),
        false => run(
            seed,
            "--data",
            &[&ANYTHING[..], &[FillDisk, FillDisk, Blackout]].concat(),
        ),
    });
}

#[test]
fn promises_hold_while_anything_happens_to_a_consensus() {
    let faults = [&ANYTHING[..], &[Isolate; 6]].concat();
    simulate_seeds(amount(4, 24), |seed| match one_in(2) {
        true => run(seed, "--on-split stop", &faults),
        false => run(
            seed,
            "--on-split stop --data",
            &[&faults[..], &OF_DISKS].concat(),
        ),
    });
}

/// The options of the scenarios with defects, which the seeds take in turn.
const MODES: [&str; 4] = ["", "--on-split stop --data", "--data", "--on-split stop"];

#[test]
fn promises_hold_while_nodes_are_half_alive() {
    long_test!();
    let faults = [
        Defective, Defective, Defective, Kill, Restart, Join, Leave, Slow,
    ];
    simulate_seeds(amount(2, 24), |seed| {
        run(seed, MODES[seed as usize % 4], &faults)
    });
}

#[test]
fn transactions_are_serializable_while_anything_happens() {
    simulate_seeds(amount(4, 16), |seed| {
        let (mode, mut faults) = (MODES[seed as usize % 4], ANYTHING.to_vec());
        if mode.contains("--data") {
            faults.extend(OF_DISKS);
        }
        if mode.contains("stop") {
            faults.extend([Isolate; 4]);
        }
        let cache = any(&["", "--evict-prefix cache: --max-memory 1M"]);
        run(seed, &format!("{OPTIONS} {mode} {cache}"), &faults)
    });
}

#[test]
fn transactions_are_serializable_during_a_rolling_upgrade() {
    simulate_seeds(amount(2, 8), |seed| {
        let mode = MODES[seed as usize % 4];
        let mut faults = vec![Kill, Hang, Sleep, Swap, Join, Slow, Break, LateClient];
        if mode.contains("--data") {
            faults.push(PowerOff);
        }
        run_with_upgrade(seed, &format!("{OPTIONS} {mode}"), &faults)
    });
}

#[test]
fn the_others_recover_although_one_node_is_never_repaired() {
    long_test!();
    simulate_seeds(amount(2, 24), |seed| {
        run_with_lasting_fault(seed, MODES[seed as usize % 4], &ANYTHING)
    });
}

#[test]
fn no_deleted_key_comes_back_whatever_happens_around_its_deletion() {
    long_test!();
    simulate_seeds(amount(1, 8), |seed| {
        let options = MODES[seed as usize % 4];
        let mut faults = vec![
            Kill, PowerOff, Hang, Sleep, Leave, Join, Restart, Slow, Break,
        ];
        faults.extend(options.contains("--data").then_some(Blackout));
        faults.extend(options.contains("stop").then_some(Isolate));
        run_with_deletions(seed, options, &faults)
    });
}
