//! Tests clusters of three to seven nodes under as many simultaneous random faults as the store promises to tolerate.
//!
//! A run is a series of episodes. Each begins in a settled cluster, has a few overlapping faults, and ends when
//! all of them are repaired. A fault comes right after a call between nodes, so that it interrupts the
//! replication of a write or a rebalance.
//!
//! In liveness mode, the last episode never repairs the faults of one node. The other nodes must recover
//! anyway. `second_faults` has a liveness mode that aims its faults at the stages of a verdict.

mod episodes;

use log::info;

use super::redis::OPTIONS;
use super::tombstones::A_MINUTE;
use crate::cluster::{DATABASE, client};
use crate::kernel::{self, any, below, ms, now, one_in, sleep, up_to, with_own_stream};
use crate::long::amount;
use crate::meter::{Meter, RECOVERY_TIME};
use crate::queues::Queues;
use crate::run::{runs, simulate_seeds};
use crate::workload::CLIENTS;
use episodes::{Fault, Fault::*, run_episodes};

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

/// Consumers wait for jobs during two further episodes.
fn run_with_queues(options: &str, faults: &[Fault]) {
    let mut scenario = run_episodes(0, options, &[Slow]);
    let queues = Queues::start(&scenario.workload, scenario.members[0]);
    for _ in 0..2 {
        queues.add_consumers(&scenario.workload);
        sleep(up_to(500));
        for _ in 0..=below(4) {
            scenario.strike(any(faults));
            sleep(up_to(any(&[1, 30, 300, 1_500, 6_000])));
        }
        with_own_stream(|| scenario.repair());
        queues.assert_no_waiter_sleeps(&scenario.members);
    }
    queues.stop(&scenario.members);
    scenario.workload.finish(&scenario.cluster);
    queues.check(scenario.members[0]);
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
fn promises_hold_while_anything_happens_and_nodes_are_isolated() {
    simulate_seeds(amount(4, 24), |seed| {
        let options = any(&STORAGE);
        run(
            seed,
            options,
            &[faults_of(options), vec![Isolate; 2]].concat(),
        )
    });
}

/// The options that the seeds of a scenario take in turn.
const STORAGE: [&str; 2] = ["", "--data"];

#[test]
fn promises_hold_while_nodes_are_half_alive() {
    long_test!();
    let faults = [
        Defective, Defective, Defective, Kill, Restart, Join, Leave, Slow,
    ];
    simulate_seeds(amount(2, 24), |seed| {
        run(seed, STORAGE[seed as usize % 2], &faults)
    });
}

/// Returns all faults that a cluster with these options tolerates.
fn faults_of(storage: &str) -> Vec<Fault> {
    let mut faults = ANYTHING.to_vec();
    if storage.contains("--data") {
        faults.extend(OF_DISKS);
    }
    faults.extend([Isolate; 4]);
    faults
}

#[test]
fn queues_lose_no_job_while_anything_happens() {
    simulate_seeds(amount(4, 8), |seed| {
        let storage = STORAGE[seed as usize % 2];
        run_with_queues(&format!("{OPTIONS} {storage}"), &faults_of(storage))
    });
}

#[test]
fn transactions_are_serializable_while_anything_happens() {
    simulate_seeds(amount(4, 16), |seed| {
        let storage = STORAGE[seed as usize % 2];
        let cache = any(&["", "--evict-prefix cache: --max-memory 1M"]);
        run(
            seed,
            &format!("{OPTIONS} {storage} {cache}"),
            &faults_of(storage),
        )
    });
}

#[test]
fn the_others_recover_although_one_node_is_never_repaired() {
    long_test!();
    simulate_seeds(amount(2, 24), |seed| {
        run_with_lasting_fault(seed, STORAGE[seed as usize % 2], &ANYTHING)
    });
}

#[test]
fn no_deleted_key_comes_back_whatever_happens_around_its_deletion() {
    long_test!();
    simulate_seeds(amount(1, 8), |seed| {
        let options = STORAGE[seed as usize % 2];
        let mut faults = vec![
            Kill, PowerOff, Hang, Sleep, Leave, Join, Restart, Slow, Break, Isolate,
        ];
        faults.extend(options.contains("--data").then_some(Blackout));
        run_with_deletions(seed, options, &faults)
    });
}
