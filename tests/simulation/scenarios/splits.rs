//! Tests network partitions: no acknowledged write is lost, no stale value is read, and
//! the cluster serves again once the partition has healed.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use log::info;
use thrifty_p2p::client::Conditional;
use thrifty_p2p::testing::parallel_map;

use crate::cluster::{Cluster, client, location, stats};
use crate::judge::{Judge, bytes_of, value_of};
use crate::kernel::{self, Host, Link, any, below, eventually, ms, now, one_in, sleep, up_to};
use crate::run::{simulate, simulate_seeds, simulate_timed};
use crate::scene::Scene;
use crate::story::has_logged;
use crate::workload::{CLIENTS, Workload};

/// All nodes serve so long after the last fault, and the larger side so long after a split.
const RECOVERY: Duration = ms(10_000);
const FAILOVER: Duration = ms(5_000);

fn network(nodes: Host, options: &str) -> Cluster {
    Cluster::of(nodes, options)
}

fn loaded(nodes: Host, options: &str) -> (Cluster, Workload) {
    let cluster = network(nodes, options);
    let workload = Workload::start(&cluster, Duration::ZERO);
    (cluster, workload)
}

fn disks(seed: u64) -> &'static str {
    ["", "--data"][seed as usize % 2]
}

fn any_cut() -> Link {
    any(&[Link::Drops, Link::Drops, Link::Rejects])
}

/// Each of these nodes writes several keys within that time. A client starts every second: a write that began
/// before a network started again from its disks is never answered.
fn assert_serve(hosts: &[Host], time: Duration) {
    let (began, waiting) = (now(), Arc::new(Mutex::new(hosts.to_vec())));
    let left = || waiting.lock().unwrap().clone();
    for attempt in 0..time.as_secs() {
        for host in left() {
            let waiting = waiting.clone();
            kernel::start(any(&CLIENTS), move || {
                let put =
                    |key| client(host).put(format!("probe{host}{attempt}{key}").as_bytes(), b"0");
                if (0..6).try_for_each(put).is_ok() && now() <= began + time {
                    waiting.lock().unwrap().retain(|other| *other != host);
                }
            });
        }
        if eventually(ms(1_000), || left().is_empty()) {
            return info!("{hosts:?} serve after {:?}", now() - began);
        }
    }
    panic!("{:?} do not serve within {time:?}", left());
}

fn assert_waits(host: Host, awaited: Host) {
    let refusal = client(host).put(b"key", b"0").unwrap_err().to_string();
    let names = refusal.split_once("it waits for").expect(&refusal).1;
    assert!(names.contains(location(awaited).name()), "{refusal}");
}

fn heal_and_finish(cluster: &Cluster, workload: Workload) {
    cluster.heal();
    workload.learn_nodes(cluster);
    workload.rush();
    assert_serve(&cluster.running(), RECOVERY);
    workload.finish(cluster);
}

/// One fault of 1 to 12 s, and a pause of 0.05 to 5 s. `meanwhile` is called in the fault.
fn strike(cluster: &mut Cluster, meanwhile: impl FnOnce(&mut Cluster)) {
    let all = cluster.running();
    let mut others = all.clone();
    let size = 1 + below(all.len() / 2);
    let side: Vec<Host> = (0..size)
        .map(|_| others.swap_remove(below(others.len())))
        .collect();
    if one_in(3) {
        cluster.spoil(&all, &all, Link::Delays(up_to(60)));
    }
    match below(8) {
        0 => cluster.spoil(&side, &others, any_cut()),
        1 => cluster.spoil(&others, &side, any_cut()),
        2 => side.iter().for_each(|host| cluster.stop(*host)),
        3 => all
            .iter()
            .for_each(|host| cluster.spoil(&[*host], &[any(&all), any(&all)], any_cut())),
        4 => cluster.suspend(side[0], up_to(6_000)),
        _ => cluster.split(&side, any_cut()),
    }
    let half = any(&[2_000, 5_500]);
    sleep(ms(1_000) + up_to(half));
    meanwhile(cluster);
    sleep(up_to(half));
    cluster.heal();
    side.iter().for_each(|host| cluster.resume(*host));
    sleep(ms(50) + up_to(any(&[300, 1_000, 4_950])));
}

#[test]
fn a_node_that_is_cut_off_again_while_it_returns_does_not_serve_alone() {
    long_test!();
    simulate(1, || {
        let (cluster, workload) = loaded(3, any(&["", "--data"]));
        cluster.split(&[1], Link::Drops);
        sleep(ms(7_000));
        cluster.split(&[1], Link::Delays(ms(50)));
        assert!(eventually(RECOVERY, || has_logged(1, "refuted suspicion")));
        sleep(up_to(any(&[1, 1_000])));
        cluster.split(&[1], Link::Drops);
        sleep(ms(15_000));
        assert_waits(1, 2);
        heal_and_finish(&cluster, workload);
    });
}

#[test]
fn a_network_serves_after_each_node_was_cut_off_or_stopped_in_turn() {
    long_test!();
    simulate_seeds(2, |seed| {
        let (cluster, workload) = loaded(3, any(&["", "--data"]));
        for host in 1..=3 {
            match seed % 2 {
                0 => cluster.split(&[host], Link::Drops),
                _ => cluster.stop(host),
            }
            sleep(ms(5_500));
            cluster.heal();
            cluster.resume(host);
            sleep(up_to(800));
        }
        heal_and_finish(&cluster, workload);
    });
}

#[test]
fn the_larger_side_serves_within_five_seconds() {
    simulate(6, || {
        let nodes = any(&[3, 4, 5]);
        let (cluster, workload) = loaded(nodes, any(&["", "--data"]));
        let all = cluster.running();
        let (smaller, larger) = all.split_at((all.len() - 1) / 2);
        sleep(up_to(1_000));
        cluster.split(smaller, any_cut());
        // Calls that begin with the split do not fail.
        kernel::start(CLIENTS[0], move || {
            (0..9).for_each(|key| _ = client(nodes).delete(&[key]).unwrap())
        });
        assert_serve(larger, FAILOVER);
        let began = now();
        assert_waits(1, nodes);
        assert!(now() - began < ms(2_000), "a refusal needs no wait");
        heal_and_finish(&cluster, workload);
    });
}

#[test]
fn members_that_fall_silent_together_are_removed_in_one_decision() {
    simulate_timed(4, || {
        let cluster = network(5, "");
        sleep(ms(3_000) + up_to(1_000));
        cluster.split(&[4], Link::Drops);
        sleep(ms(250));
        cluster.split(&[5], Link::Drops);
        // A second decision would wait for another lease to expire.
        assert_serve(&[1, 2, 3], ms(4_000));
    });
}

#[test]
fn neither_of_two_halves_serves_even_after_a_restart() {
    long_test!();
    simulate_seeds(2, |seed| {
        let (mut scene, hosts) = Scene::of::<4>("--data");
        scene.split(&[1, 2], [Link::Drops, Link::Rejects][seed as usize % 2]);
        sleep(ms(6_000));
        (1..=2).for_each(|host| scene.kill(host));
        (1..=2).for_each(|host| scene.start_with(host, ""));
        sleep(ms(4_000));
        let serves = |host: &Host| scene.read(*host).is_some() || scene.put(*host);
        assert_eq!(parallel_map(&hosts, 4, serves), [false; 4]);
        scene.finish();
    });
}

#[test]
fn promises_hold_in_any_row_of_splits_and_restarts() {
    long_test!();
    simulate_seeds(crate::long::amount(1, 8), |seed| {
        let (nodes, replicas) = (any(&[2, 3, 3, 3, 4, 4, 5, 5, 6, 7]), any(&[2, 3, 3]));
        let (mut cluster, workload) =
            loaded(nodes, &format!("--replicas {replicas} {}", disks(seed)));
        for round in 0..3 {
            workload.rush();
            strike(&mut cluster, |cluster| {
                workload.rush();
                // Without disks a later crash may take the last replica of a key.
                if one_in(3) && (cluster.has_disks() || (round == 0 && replicas > nodes / 2 + 1)) {
                    let host = any(&cluster.running());
                    any(&[Cluster::kill, Cluster::cut_power])(cluster, host);
                    sleep(up_to(3_000));
                    cluster.start(host);
                }
            });
            if round == 2 {
                cluster.heal();
                sleep(ms(6_000));
            }
            // A node without a directory ends if it reaches no peer, some seconds after its last attempt.
            while let Some(host) = (1..=nodes).find(|host| cluster.end(*host).is_some()) {
                cluster.start(host);
            }
        }
        heal_and_finish(&cluster, workload);
    });
}

#[test]
fn keys_whose_replicas_are_all_on_the_smaller_side_are_refused_and_return() {
    long_test!();
    simulate_seeds(2, |seed| {
        let (mut cluster, workload) = loaded(3, &format!("--replicas 1 {}", disks(seed)));
        cluster.split(&[3], any_cut());
        sleep(FAILOVER);
        let mut keys = workload.judge().keys();
        keys.retain(|key| key.starts_with("cold"));
        let served = parallel_map(&keys, keys.len(), |key| {
            workload.judge().swap(&client(1), key, None).is_ok()
        });
        assert!(served.contains(&true) && served.contains(&false));
        assert!(has_logged(
            1,
            "all replicas of some keys may be unreachable"
        ));
        if cluster.has_disks() {
            cluster.cut_power(3);
            cluster.start(3);
        }
        heal_and_finish(&cluster, workload);
    });
}

#[test]
fn the_survivor_of_two_waits_until_the_other_is_restarted_or_declared_gone() {
    simulate_seeds(2, |seed| {
        let (mut cluster, workload) = loaded(2, disks(seed));
        for mend in [Cluster::start, |cluster: &mut Cluster, host| {
            cluster.declare_gone(host)
        }] {
            cluster.settle();
            cluster.cut_power(2);
            sleep(ms(8_000));
            assert_waits(1, 2);
            mend(&mut cluster, 2);
            assert_serve(&cluster.running(), RECOVERY);
        }
        cluster.start(2);
        heal_and_finish(&cluster, workload);
    });
}

#[test]
fn after_most_members_have_lost_their_memory_only_an_operator_goes_on() {
    long_test!();
    simulate(1, || {
        let (mut cluster, workload) = loaded(3, "");
        (2..=3).for_each(|host| cluster.kill(host));
        // The proof that comes with their new processes is too late for the lease.
        sleep(ms(3_000));
        (2..=3).for_each(|host| cluster.start(host));
        sleep(ms(8_000));
        (1..=3).for_each(|host| assert_waits(host, 2));
        assert_eq!(stats(1).unwrap().silent.unwrap().len(), 2);
        (2..=3).for_each(|host| cluster.declare_gone(host));
        assert!(has_logged(1, "Keys that only this member holds are lost"));
        heal_and_finish(&cluster, workload);
    });
}

#[test]
fn a_network_starts_again_from_most_of_its_disks_or_by_force_from_one() {
    long_test!();
    simulate_seeds(9, |seed| {
        let (mut cluster, workload) = loaded(3, "--data");
        let end = [Cluster::cut_power, Cluster::interrupt, Cluster::cut_power][seed as usize % 3];
        (1..=3).for_each(|host| end(&cluster, host));
        (1..=3).for_each(|host| _ = cluster.wait_for_end(host));
        match seed % 3 {
            0 => (1..=2).for_each(|host| cluster.start(host)),
            1 => (1..=3).for_each(|host| cluster.start(host)),
            _ => cluster.start_with(1, "--bootstrap --force-bootstrap"),
        }
        heal_and_finish(&cluster, workload);
    });
}

#[test]
fn a_forced_start_that_is_paused_declares_no_running_member_gone() {
    simulate(2, || {
        let (mut scene, [forced, other]) = Scene::of("--data");
        scene.cut_power(forced);
        scene.cut_power(other);
        scene.start(other);
        scene.start_with(forced, "--force-bootstrap");
        sleep(ms(2_000));
        scene.stop(forced);
        sleep(ms(2_500));
        scene.resume(forced);
        sleep(ms(500));
        assert!(!has_logged(
            forced,
            "Keys that only this member holds are lost"
        ));
        scene.finish();
    });
}

#[test]
fn nodes_that_leave_as_soon_as_another_has_started_hand_the_network_over() {
    simulate_seeds(2, |seed| {
        let (mut cluster, judge) = (network(1, disks(seed)), Judge::default());
        judge.put(&client(1), "key").unwrap();
        for host in 2..=4 {
            cluster.start(host);
            assert!(eventually(RECOVERY, || has_logged(
                host,
                "Starting the server"
            )));
            sleep(up_to(any(&[1, 300])));
            cluster.leave(host - 1);
        }
        assert_serve(&[4], FAILOVER);
        judge.read(&client(4), "key").unwrap();
        judge.check();
    });
}

#[test]
fn a_node_that_is_told_to_leave_in_a_split_ends() {
    long_test!();
    simulate_seeds(2, |seed| {
        let (cluster, workload) = loaded(5, any(&["", "--data"]));
        let leaver = [1, 2][seed as usize % 2];
        cluster.interrupt(leaver);
        sleep(up_to(any(&[1, 100, 1_000])));
        cluster.split(&[1], any_cut());
        let _ = cluster.wait_for_end(leaver);
        heal_and_finish(&cluster, workload);
    });
}

/// What the clients of a counter and of a lock were told.
#[derive(Default)]
struct Tally {
    increments: AtomicU64,
    /// Increments without an answer.
    doubtful: AtomicU64,
    /// From when to when a client was sure to hold the lock.
    held: Mutex<Vec<(Duration, Duration)>>,
    is_over: AtomicBool,
    ended_clients: AtomicU64,
}

impl Tally {
    fn count(&self, host: Host) {
        let Ok(read) = client(host).read(b"counter") else {
            return;
        };
        let next = bytes_of(value_of(&read.value).unwrap_or(0) + 1);
        match client(host).put_if(b"counter", &next, read.version) {
            Ok(Conditional::Written(_)) => _ = self.increments.fetch_add(1, Relaxed),
            Ok(Conditional::Differs(_)) => (),
            Err(_) => _ = self.doubtful.fetch_add(1, Relaxed),
        }
    }

    fn lock(&self, host: Host) {
        let (asked_at, ttl) = (now(), ms(100) + up_to(5_000));
        let taken = client(host).put_expiring(b"lock", b"0", ttl, Some(0));
        // A time to live is rounded to milliseconds at each hop.
        let until = asked_at + ttl - ms(5);
        if matches!(taken, Ok(Conditional::Written(_))) && now() < until {
            self.held.lock().unwrap().push((now(), until));
        }
    }
}

#[test]
fn a_counter_and_a_lock_stay_right_across_splits() {
    long_test!();
    simulate_seeds(2, |seed| {
        let mut cluster = network(any(&[3, 4, 5]), disks(seed));
        let tally = Arc::new(Tally::default());
        let hosts = cluster.running();
        for host in hosts.clone() {
            let tally = tally.clone();
            kernel::start(any(&CLIENTS), move || {
                while !tally.is_over.load(Relaxed) {
                    any(&[Tally::count, Tally::lock])(&tally, host);
                    sleep(up_to(400));
                }
                tally.ended_clients.fetch_add(1, Relaxed);
            });
        }
        sleep(ms(2_000));
        (0..3).for_each(|_| strike(&mut cluster, |_| ()));
        assert_serve(&hosts, RECOVERY);
        tally.is_over.store(true, Relaxed);
        assert!(eventually(ms(60_000), || tally.ended_clients.load(Relaxed)
            == hosts.len() as u64));
        cluster.settle();
        let counted = value_of(&client(1).get(b"counter").unwrap()).unwrap();
        let least = tally.increments.load(Relaxed);
        let possible = least..=least + tally.doubtful.load(Relaxed);
        assert!(
            possible.contains(&counted),
            "the counter is at {counted}, not in {possible:?}"
        );
        let held = tally.held.lock().unwrap();
        assert!(
            !held.is_empty() && held.is_sorted_by(|one, next| one.1 <= next.0),
            "the lock was held {held:?}"
        );
    });
}
