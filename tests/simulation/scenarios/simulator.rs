//! What the simulator itself promises.

use std::time::Duration;

use crate::cluster::{Cluster, DATABASE};
use crate::kernel::{self, Health, Link, ms, sleep};
use crate::run::{runs, simulate};
use crate::story::has_logged;
use crate::workload::Workload;

#[test]
fn a_seed_gives_the_same_run_every_time_and_another_seed_another() {
    let scenario = |seed: u64| {
        let mut cluster = Cluster::of(3, ["--data", DATABASE][seed as usize % 2]);
        let workload = Workload::start(&cluster, Duration::ZERO);
        workload.rush();
        cluster.cut_power(2);
        sleep(ms(3_000));
        cluster.start(2);
        cluster.start(4);
        cluster.settle();
        cluster.interrupt(1);
        workload.finish(&cluster);
    };
    let (first, second) = (runs(0..2, scenario), runs(0..2, scenario));
    for (first, second) in first.iter().zip(&second) {
        assert!(!first.is_broken, "{}", first.story);
        assert_eq!(first.story, second.story);
    }
    assert_ne!(first[0].last_line(), first[1].last_line());
}

#[test]
fn the_judge_finds_the_writes_that_lying_disks_lose() {
    let runs = runs(0..1, |_| {
        let mut cluster = Cluster::of(1, "--data");
        cluster.set_disk(1, Health::Lying);
        let workload = Workload::start(&cluster, Duration::ZERO);
        (0..10).for_each(|_| cluster.cut_power(1));
        cluster.start(1);
        workload.finish(&cluster);
    });
    assert!(
        runs[0].last_line().contains("not linearizable"),
        "{}",
        runs[0].story
    );
}

#[test]
fn the_judge_finds_the_old_values_of_a_split_in_which_both_sides_go_on() {
    let runs = runs(0..1, |_| {
        let cluster = Cluster::of(4, "");
        let workload = Workload::start(&cluster, Duration::ZERO);
        cluster.split(&[1, 2], Link::Rejects);
        for _ in 0..8 {
            sleep(ms(1_000));
            workload.rush();
        }
        cluster.heal();
        workload.finish(&cluster);
    });
    let says = |part| runs[0].last_line().contains(part);
    assert!(
        says("not linearizable") || says("two deletions"),
        "{}",
        runs[0].story
    );
}

#[test]
fn a_node_waits_for_the_name_of_its_peer() {
    simulate(2, || {
        let mut cluster = Cluster::of(1, "");
        cluster.start_with(2, "-h first");
        sleep(ms(2_000));
        kernel::set_name("first", 1);
        cluster.settle();
        assert!(cluster.running() == [1, 2] && !has_logged(2, "Initiating"));
    });
}
