//! Tests clusters that are large enough to pass their leases through a relay.

use std::time::Duration;

use log::info;

use crate::cluster::{Cluster, client, stats};
use crate::defect::Defect;
use crate::kernel::Link::{self, Delays, DelaysCalls, Drops};
use crate::kernel::{Host, ProcessorFault, eventually, ms, now, sleep, up_to, wait_for_call};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{Scene, next_call};
use crate::seeds::ALL_ON_LOG;
use crate::story::hosts_that_logged;

const NO_REPORTS: Link = DelaysCalls("report", ms(12_000));
/// The member that starts the cluster is the first of every configuration.
const RELAY: Host = 1;
/// The members have begun to rest this long after the cluster has settled.
const CALM: Duration = ms(3_000);

/// Returns this many milliseconds of the consensus, whose clock runs twice as fast on the log.
fn in_consensus(millis: u64) -> Duration {
    ms(if *ALL_ON_LOG { millis / 2 } else { millis })
}

/// Counts the reports that are sent in the next second of the consensus.
fn reports_per_second() -> usize {
    let (end, mut count) = (now() + in_consensus(1_000), 0);
    while wait_for_call("report", end.saturating_sub(now())).is_some() {
        count += 1;
    }
    info!("{count} reports in a second");
    count
}

/// Each member calls the relay four times a second, and is called by it as often.
fn assert_at_rest(cluster: &Cluster) {
    sleep(CALM);
    let others = cluster.running().len() - 1;
    assert!((6 * others..=9 * others).contains(&reports_per_second()));
}

#[test]
fn the_reports_of_a_cluster_at_rest_grow_no_faster_than_the_cluster() {
    long_test!();
    simulate(1, || {
        let mut cluster = Cluster::of(6, "");
        assert_at_rest(&cluster);
        (7..=crate::long::amount(8, 20) as Host).for_each(|host| cluster.start(host));
        cluster.settle();
        let hosts = cluster.running();
        cluster.spoil(&hosts, &hosts, Delays(in_consensus(40)));
        assert_at_rest(&cluster);
    });
}

#[test]
fn a_decision_in_a_large_cluster_adds_few_reports_to_the_regular_ones() {
    long_test!();
    simulate(1, || {
        let cluster = Cluster::of(12, "");
        sleep(CALM);
        cluster.interrupt(12);
        let (reports, pairs) = (reports_per_second(), 12 * 11);
        assert!(reports < 4 * pairs, "{reports} reports");
        cluster.settle();
    });
}

#[test]
fn a_large_cluster_that_is_short_of_processor_time_keeps_its_members() {
    long_test!();
    simulate(1, || {
        let mut cluster = Cluster::of(10, "");
        for host in cluster.running() {
            Defect::Processor(ProcessorFault::Slow(ms(4))).inflict(&cluster, host);
        }
        let leavers = 8..=10;
        leavers.clone().for_each(|host| cluster.interrupt(host));
        for host in leavers {
            assert_eq!(cluster.wait_for_end(host), 0);
            cluster.start(host);
        }
        cluster.settle();
        for alarm in ["is cut", "it is down", "out of service"] {
            assert!(hosts_that_logged(alarm).is_empty(), "{alarm}");
        }
    });
}

#[test]
fn the_members_keep_their_leases_when_the_relay_fails() {
    long_test!();
    simulate_seeds(2, |seed| {
        let cluster = Cluster::of(7, "");
        sleep(CALM + up_to(250));
        [Cluster::kill, Cluster::stop][seed as usize % 2](&cluster, RELAY);
        let (began, before) = (now(), stats(2).unwrap().placement_id);
        while stats(2).unwrap().placement_id == before {
            assert!((2..=7).all(|host| stats(host).unwrap().is_stopped == Some(false)));
            assert!(now() - began < ms(3_200), "the relay is not removed");
            sleep(ms(50));
        }
        cluster.kill(RELAY);
        cluster.settle();
        assert_at_rest(&cluster);
    });
}

/// Returns a scene at rest, with the primary of its key and another member. Neither of them is the relay.
fn resting_scene() -> (Scene, Host, Host) {
    let (mut scene, [primary, others @ ..]) = Scene::before_join::<6>("");
    scene.start(primary);
    scene.settle();
    sleep(CALM + up_to(250));
    let other = others.into_iter().find(|host| *host != RELAY).unwrap();
    (scene, primary, other)
}

#[test]
fn a_resting_member_is_removed_as_fast_as_any_other() {
    long_test!();
    simulate(2, || {
        let (scene, primary, other) = resting_scene();
        let began = now();
        scene.split(&[primary], Drops);
        assert!(scene.put(other));
        assert!(now() - began < ms(3_200), "{:?}", now() - began);
        assert_eq!(scene.read(primary), None);
        scene.finish();
    });
}

#[test]
fn a_member_that_cannot_call_the_relay_keeps_its_lease() {
    long_test!();
    simulate(1, || {
        let (scene, primary, _) = resting_scene();
        let decisions = hosts_that_logged("agreed on").len();
        scene.spoil(&[primary], &[RELAY], NO_REPORTS);
        for _ in 0..50 {
            assert_eq!(stats(primary).unwrap().is_stopped, Some(false));
            sleep(ms(100));
        }
        assert_eq!(hosts_that_logged("agreed on").len(), decisions);
        scene.finish();
    });
}

#[test]
fn a_relayed_lease_ends_before_the_majority_continues_without_its_holder() {
    long_test!();
    simulate(2, || {
        let (scene, primary, other) = resting_scene();
        let (others, before) = ([2, 3, 4, 5], stats(other).unwrap().placement_id);
        // The others stop resting and lose contact with the primary, but the relay still passes on their
        // grants to it. Every scenario fails if a node learns of its removal while it has a lease.
        scene.spoil(&others, &[RELAY], DelaysCalls("report", ms(700)));
        scene.spoil(&others, &[primary], NO_REPORTS);
        scene.spoil(&[primary], &others, NO_REPORTS);
        assert!(eventually(ms(10_000), || stats(other)
            .unwrap()
            .placement_id
            != before));
        assert!(scene.put(other));
        scene.finish();
    });
}

#[test]
fn a_relayed_lease_that_has_waited_while_its_holder_hung_is_no_lease() {
    long_test!();
    simulate(2, || {
        let (scene, primary, other) = resting_scene();
        let reader = client(primary);
        scene.judge.read(&reader, &scene.key).unwrap();
        assert!((0..100).any(|_| next_call("report") == (primary, RELAY)));
        scene.stop(primary);
        sleep(ms(100));
        scene.split(&[primary], Drops);
        assert!(scene.put(other));
        scene.resume(primary);
        assert!(scene.judge.read(&reader, &scene.key).is_err());
        scene.finish();
    });
}
