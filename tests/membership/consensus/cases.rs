//! Tests the consensus under random faults and in specific situations. `CONSENSUS_SEEDS=20000` runs that many
//! seeds.

use super::cluster::{Cluster, Process, location};

/// All nodes must serve again within this many milliseconds after the last fault.
const RECOVERY: u64 = 10_000;

fn random_faults(seed: u64) {
    let (count, is_durable) = (
        [2, 3, 3, 3, 4, 4, 5, 6, 7][seed as usize % 9],
        seed.is_multiple_of(2),
    );
    let mut cluster = Cluster::serving(seed, count, is_durable);
    let mut may_restart = true;
    for _ in 0..6 {
        let (one, side) = (cluster.rng.below(count), cluster.rng.bits());
        let side: Vec<usize> = (0..count).filter(|at| side >> at & 1 == 1).collect();
        if cluster.rng.below(3) > 0 {
            cluster.cuts.clear();
        }
        // A larger cluster gets the chance to rest, so that faults also strike while leases are relayed.
        if count >= 6 && cluster.rng.below(2) == 0 {
            cluster.max_delay = 20;
            cluster.run(3_000);
        }
        match cluster.rng.below(7) {
            0 => cluster.cut_off(&[one]),
            1 => cluster.cut_off(&side),
            2 => cluster.cuts.extend(side.iter().map(|other| (*other, one))),
            3 => {
                cluster.processes[one].paused_until = cluster.now + cluster.rng.below(5_000) as u64
            }
            // With a tie-breaker, the cluster can shrink to one member. Restarting that member without a data
            // directory would need an operator.
            4 if may_restart && (is_durable || cluster.latest().members.len() > 1) => {
                cluster.restart(one);
                // The loss of a second voter may need an operator.
                may_restart = is_durable;
            }
            5 if may_restart => {
                cluster.processes[one].view.is_out_of_service ^= true;
                may_restart = is_durable;
            }
            _ => cluster.max_delay = 1 + cluster.rng.below(1_500),
        }
        let time = 1 + cluster.rng.below(5_000);
        cluster.run(time as u64);
    }
    cluster.cuts.clear();
    cluster.max_delay = 20;
    for process in &mut cluster.processes {
        (process.paused_until, process.view.is_out_of_service) = (0, false);
    }
    assert!(
        cluster.run_until(RECOVERY, Cluster::all_serve),
        "seed {seed}: stuck in {:?}",
        cluster.latest()
    );
}

#[test]
fn under_random_faults_no_removed_process_serves_and_afterwards_all_nodes_do() {
    let seeds = std::env::var("CONSENSUS_SEEDS").map_or(18, |seeds| seeds.parse().unwrap());
    (0..seeds).for_each(random_faults);
}

#[test]
fn the_larger_side_continues_within_five_seconds_and_never_loses_its_lease() {
    let mut cluster = Cluster::serving(1, 5, false);
    // The founding ends with the next reports. Until then, no founder can be voted out.
    cluster.run(500);
    cluster.cut_off(&[0, 1]);
    assert!(cluster.run_until(5_000, |cluster| {
        assert!((2..5).all(|at| cluster.serves(at)));
        cluster.latest().members.len() == 3
    }));
    assert_eq!(cluster.latest().absent.len(), 2);
    assert_eq!(
        cluster.lease_status(0).unwrap().awaited.len(),
        3,
        "it refuses by then"
    );
}

#[test]
fn a_member_that_calls_and_cannot_be_called_is_removed_only_when_its_lease_is_over() {
    let mut cluster = Cluster::serving(1, 3, false);
    cluster.processes[0].refuses_calls = true;
    assert!(cluster.run_until(RECOVERY, |cluster| cluster.latest().members.len() == 2));
    assert!(!cluster.serves(0));
}

#[test]
fn nobody_waits_for_the_turn_of_a_member_that_has_exited() {
    for exited in 0..3 {
        let mut cluster = Cluster::serving(1, 3, true);
        cluster.max_delay = 2;
        cluster.run(500);
        cluster.cut_off(&[exited]);
        let process = (location(exited), cluster.processes[exited].view.generation);
        for other in (0..3).filter(|at| *at != exited) {
            cluster.processes[other].view.exited.push(process.clone());
        }
        cluster.run(1);
        let has_begun = |it: &Process| it.core.promises().vote.promised.round > 0;
        assert!(cluster.processes.iter().any(has_begun), "{exited}");
    }
}

#[test]
fn the_survivor_of_two_waits_until_the_other_is_restarted_or_declared_gone() {
    for is_durable in [false, true] {
        let mut cluster = Cluster::serving(1, 2, is_durable);
        assert!(!cluster.declare_gone(0, 1), "it is in reach");
        cluster.restart(1);
        assert!(cluster.run_until(RECOVERY, Cluster::all_serve));
        cluster.cut_off(&[1]);
        cluster.run(RECOVERY);
        assert!(!cluster.serves(0));
        assert_eq!(cluster.lease_status(0).unwrap().awaited, [location(1)]);
        assert!(cluster.declare_gone(0, 1));
        assert!(cluster.run_until(RECOVERY, |cluster| cluster.serves(0)));
    }
}

#[test]
fn after_the_loss_of_a_majority_only_an_operator_can_make_the_cluster_continue() {
    let mut cluster = Cluster::serving(1, 3, false);
    // The survivor's lease runs out before it learns of the exits.
    (0..3).for_each(|at| cluster.cut_off(&[at]));
    cluster.run(RECOVERY);
    (1..3).for_each(|at| cluster.restart(at));
    cluster.cuts.clear();
    for gone in 1..3 {
        cluster.run(RECOVERY);
        assert!((0..3).all(|at| !cluster.serves(at)));
        assert!(cluster.declare_gone(0, gone));
    }
    assert!(cluster.run_until(RECOVERY, Cluster::all_serve));
    assert_eq!(cluster.latest().id.era, 2);
}

#[test]
fn once_all_members_are_declared_gone_the_new_nodes_decide_only_together() {
    for seed in 0..20 {
        let mut cluster = Cluster::serving(seed, 3, false);
        (0..3).for_each(|at| cluster.cut_off(&[at]));
        cluster.run(RECOVERY);
        (1..3).for_each(|at| cluster.restart(at));
        // The new nodes learn the configuration from the last member, but have yet to meet each other.
        cluster.cuts = [(1, 2), (2, 1)].into();
        cluster.run(RECOVERY);
        cluster.restart(0);
        cluster.run(RECOVERY);
        for (at, gone) in [1, 2]
            .into_iter()
            .flat_map(|at| [0, 1, 2].map(|gone| (at, gone)))
        {
            assert!(cluster.declare_gone(at, gone));
        }
        cluster.run(RECOVERY);
        cluster.cuts.clear();
        assert!(
            cluster.run_until(RECOVERY, Cluster::all_serve),
            "seed {seed}"
        );
    }
}

#[test]
fn consensus_does_not_begin_with_a_placement_that_members_have_left_behind() {
    let mut cluster = Cluster::new(1, 3, false);
    // The first member starts the consensus as soon as it has heard from the others.
    assert!(cluster.run_until(2_000, |cluster| cluster.lease_status(0).is_some()));
    let first = cluster.latest().clone();
    let mut cluster = Cluster::new(1, 3, false);
    let process = &mut cluster.processes[1];
    process.view.serving.as_mut().unwrap().pop_first();
    process.core.tick(1, process.view.clone(), 0);
    let mut request = cluster.processes[0].core.request(1, &location(1));
    (request.configuration_id, request.configuration) = (first.id, Some(first));
    for (at, takes_it) in [(1, false), (2, true)] {
        cluster.processes[at].core.on_request(1, &request, 0);
        assert_eq!(cluster.lease_status(at).is_some(), takes_it);
    }
    assert!(cluster.run_until(2_000, |cluster| {
        (0..3).all(|at| cluster.lease_status(at).is_none())
    }));
}

#[test]
fn a_founder_that_has_not_heard_of_the_consensus_is_removed_only_by_an_operator() {
    let mut cluster = Cluster::new(1, 3, false);
    assert!(cluster.run_until(2_000, |cluster| cluster.lease_status(0).is_some()));
    cluster.cut_off(&[2]);
    cluster.processes[2].paused_until = 100_000;
    cluster.run(10_000);
    assert!(cluster.lease_status(2).is_none());
    assert_eq!(cluster.latest().members.len(), 3);
    assert!(cluster.declare_gone(0, 2));
    assert!(cluster.run_until(5_000, |cluster| cluster.latest().members.len() == 2));
}

#[test]
fn a_majority_serves_after_restarting_at_the_addresses_of_other_members() {
    let is_stuck = |seed: &u64| {
        let mut cluster = Cluster::serving(*seed, 3, true);
        cluster.rotate_addresses();
        cluster.cut_off(&[2]);
        cluster.max_delay = [20, 200][*seed as usize % 2];
        !cluster.run_until(RECOVERY, |cluster| cluster.serves(0) && cluster.serves(1))
    };
    assert_eq!(Vec::from_iter((0..200).filter(is_stuck)), [0; 0]);
}
