//! Random faults, and cases one by one. `CONSENSUS_SEEDS=20000` runs that many seeds.

use super::cluster::{World, location};

/// Within this time after the last fault all nodes serve, in milliseconds.
const RECOVERY: u64 = 10_000;

fn random_faults(seed: u64) {
    let (count, is_durable) = (
        [2, 3, 3, 3, 4, 4, 5, 6, 7][seed as usize % 9],
        seed.is_multiple_of(2),
    );
    let mut world = World::serving(seed, count, is_durable);
    let mut may_restart = true;
    for _ in 0..6 {
        let (one, side) = (world.rng.below(count), world.rng.bits());
        let side: Vec<usize> = (0..count).filter(|at| side >> at & 1 == 1).collect();
        if world.rng.below(3) > 0 {
            world.cuts.clear();
        }
        // A larger cluster gets the chance to rest, so that faults also strike while leases are relayed.
        if count >= 6 && world.rng.below(2) == 0 {
            world.max_delay = 20;
            world.run(3_000);
        }
        match world.rng.below(7) {
            0 => world.cut_off(&[one]),
            1 => world.cut_off(&side),
            2 => world.cuts.extend(side.iter().map(|other| (*other, one))),
            3 => world.processes[one].paused_until = world.now + world.rng.below(5_000) as u64,
            // A tie-breaker lets a single member continue. Its loss needs an operator too.
            4 if may_restart && (is_durable || world.latest().members.len() > 1) => {
                world.restart(one);
                // The loss of a second voter may need an operator.
                may_restart = is_durable;
            }
            5 if may_restart => {
                world.processes[one].view.is_out_of_service ^= true;
                may_restart = is_durable;
            }
            _ => world.max_delay = 1 + world.rng.below(1_500),
        }
        let time = 1 + world.rng.below(5_000);
        world.run(time as u64);
    }
    world.cuts.clear();
    world.max_delay = 20;
    for process in &mut world.processes {
        (process.paused_until, process.view.is_out_of_service) = (0, false);
    }
    assert!(
        world.run_until(RECOVERY, World::all_serve),
        "seed {seed}: stuck in {:?}",
        world.latest()
    );
}

#[test]
fn under_random_faults_no_dropped_process_serves_and_afterwards_all_nodes_do() {
    let seeds = std::env::var("CONSENSUS_SEEDS").map_or(18, |seeds| seeds.parse().unwrap());
    (0..seeds).for_each(random_faults);
}

#[test]
fn the_larger_side_goes_on_within_five_seconds_and_never_loses_its_lease() {
    let mut world = World::serving(1, 5, false);
    world.cut_off(&[0, 1]);
    assert!(world.run_until(5_000, |world| {
        assert!((2..5).all(|at| world.serves(at)));
        world.latest().members.len() == 3
    }));
    assert_eq!(world.latest().absent.len(), 2);
    assert_eq!(
        world.lease_status(0).unwrap().awaited.len(),
        3,
        "it refuses by then"
    );
}

#[test]
fn a_member_that_calls_and_cannot_be_called_is_dropped_only_when_its_lease_is_over() {
    let mut world = World::serving(1, 3, false);
    world.processes[0].refuses_calls = true;
    assert!(world.run_until(RECOVERY, |world| world.latest().members.len() == 2));
    assert!(!world.serves(0));
}

#[test]
fn the_survivor_of_two_waits_until_the_other_is_restarted_or_declared_gone() {
    for is_durable in [false, true] {
        let mut world = World::serving(1, 2, is_durable);
        assert!(!world.declare_gone(0, 1), "it is in reach");
        world.restart(1);
        assert!(world.run_until(RECOVERY, World::all_serve));
        world.cut_off(&[1]);
        world.run(RECOVERY);
        assert!(!world.serves(0));
        assert_eq!(world.lease_status(0).unwrap().awaited, [location(1)]);
        assert!(world.declare_gone(0, 1));
        assert!(world.run_until(RECOVERY, |world| world.serves(0)));
    }
}

#[test]
fn after_the_loss_of_a_majority_only_an_operator_goes_on() {
    let mut world = World::serving(1, 3, false);
    (1..3).for_each(|at| world.restart(at));
    for gone in 1..3 {
        world.run(RECOVERY);
        assert!((0..3).all(|at| !world.serves(at)));
        assert!(world.declare_gone(0, gone));
    }
    assert!(world.run_until(RECOVERY, World::all_serve));
    assert_eq!(world.latest().id.era, 2);
}

#[test]
fn consensus_does_not_begin_with_a_placement_that_members_have_left_behind() {
    let mut world = World::new(1, 3, false);
    // The first member hears the others once, and begins.
    assert!(world.run_until(2_000, |world| world.lease_status(0).is_some()));
    let first = world.latest().clone();
    let mut world = World::new(1, 3, false);
    let process = &mut world.processes[1];
    process.view.serving.as_mut().unwrap().pop_first();
    process.core.tick(1, process.view.clone(), 0);
    let mut request = world.processes[0].core.request(1, &location(1));
    (request.configuration_id, request.configuration) = (first.id, Some(first));
    for (at, takes_it) in [(1, false), (2, true)] {
        world.processes[at].core.on_request(1, &request, 0);
        assert_eq!(world.lease_status(at).is_some(), takes_it);
    }
    assert!(world.run_until(2_000, |world| {
        (0..3).all(|at| world.lease_status(at).is_none())
    }));
}

#[test]
fn the_members_agree_to_follow_gossip_when_an_older_program_joins() {
    let mut world = World::serving(1, 3, true);
    let (now, process) = (world.clock(0), &mut world.processes[0]);
    process.view.ring.insert(location(3));
    process.core.on_older_release(now, &location(3));
    assert!(world.run_until(RECOVERY, |world| {
        (0..3).all(|at| world.lease_status(at).is_none())
    }));
}

#[test]
fn a_node_follows_gossip_if_older_programs_have_replaced_the_members_that_it_knew() {
    let mut world = World::serving(1, 3, true);
    world.restart(0);
    for other in 1..3 {
        assert!(world.lease_status(0).is_some());
        let now = world.clock(0);
        world.processes[0]
            .core
            .on_older_release(now, &location(other));
    }
    assert_eq!(world.lease_status(0), None);
}
