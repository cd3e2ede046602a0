//! Pauses nodes and cuts their power at every step of frames, barriers and moves.

mod world;

use self::world::World;
use crate::base::rng::Rng;

/// No schedule of these tests needs this many steps to come to rest.
const MAX_STEPS: usize = 5_000;

struct Case {
    size: usize,
    replicas: usize,
    /// The sets of nodes that fail together, each as a mask.
    outages: &'static [u8],
}

/// Takes a number of steps, or fewer if the world comes to rest. Returns false then.
fn advance(world: &mut World, steps: usize, random: &mut Rng) -> bool {
    (0..steps).all(|_| world.step(random))
}

/// Lets the last node join and a member raise a false alarm while writes run. An outage begins at every step of that.
fn enumerate(case: &Case) {
    let is_long = std::env::var_os("LONG_TESTS").is_some_and(|it| !it.is_empty());
    for seed in 0..if is_long { 10 } else { 1 } {
        let (mut world, mut random) = (
            World::new(case.size, case.size - 1, case.replicas),
            Rng::new(seed),
        );
        // The last node stays away until the first writes have been made.
        world.cut_power(case.size - 1, false);
        for step in 0.. {
            if step % 12 == 0 && step <= 120 {
                world.submit(random.below(case.size), (step / 12) as u8);
            }
            match step {
                30 => world.revive(case.size - 1),
                110 => world.alarm(random.below(case.size)),
                _ => (),
            }
            if !world.step(&mut random) && step > 120 {
                break;
            }
            // The short run takes the outages in turn, and with five nodes only at some steps.
            let is_due = case.size <= 3 || step % 5 == 0;
            let in_turn =
                &case.outages[step as usize % case.outages.len()..][..usize::from(is_due)];
            for outage in if is_long { case.outages } else { in_turn } {
                survive(
                    case,
                    world.clone(),
                    *outage,
                    &mut Rng::new(seed << 32 | step << 8 | u64::from(*outage)),
                );
            }
        }
        world.check_end();
    }
}

/// Pauses some nodes or cuts their power, and brings them back one by one. Then another one goes down.
fn survive(case: &Case, mut world: World, outage: u8, random: &mut Rng) {
    let mut torn_disks = 0;
    for node in (0..case.size).filter(|node| outage >> node & 1 == 1) {
        match random.below(5) {
            0 => world.pause(node),
            1 => {
                torn_disks += 1;
                world.cut_power(node, true);
            }
            _ => world.cut_power(node, false),
        }
    }
    for (node, write) in random
        .sample((0..case.size).collect(), case.size)
        .into_iter()
        .zip(100..)
    {
        world.submit(random.below(case.size), write);
        advance(&mut world, random.below(80), random);
        world.revive(node);
    }
    advance(&mut world, random.below(60), random);
    let lost = random.below(case.size);
    world.cut_power(lost, false);
    come_to_rest(&mut world, random);
    if !world.is_serving() {
        // Rule 8. This node may have been the only holder of a range that was sure of its frames.
        assert!(torn_disks + 1 >= case.replicas, "one disk is indispensable");
        world.revive(lost);
        come_to_rest(&mut world, random);
    }
    world.submit((lost + 1) % case.size, 200);
    come_to_rest(&mut world, random);
    assert!(world.answered.contains(&200), "the store takes no writes");
    world.check_end();
}

fn come_to_rest(world: &mut World, random: &mut Rng) {
    assert!(
        !advance(world, MAX_STEPS, random),
        "the barriers do not end"
    );
}

#[test]
fn three_nodes_keep_their_writes_through_an_outage_at_every_step() {
    for replicas in 1..=3 {
        enumerate(&Case {
            size: 3,
            replicas,
            outages: &[1, 2, 3, 4, 5, 6, 7],
        });
    }
}

#[test]
fn five_nodes_keep_their_writes_through_an_outage_at_every_step() {
    for replicas in 2..=3 {
        enumerate(&Case {
            size: 5,
            replicas,
            outages: &[1, 16, 3, 6, 17, 31],
        });
    }
}
