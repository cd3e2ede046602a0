//! Tests the results of conditional writes, alone and in batches, and the expiry of values.

use thrifty_p2p::client::Conditional;
use thrifty_p2p::client::Conditional::{Differs, Written};
use thrifty_p2p::client::ring::RingClient;
use thrifty_p2p::diststore::Write;

use crate::attempts::{attempt, write};
use crate::cluster::{Cluster, client, location, stats};
use crate::kernel::Link::DelaysCalls;
use crate::kernel::{self, eventually, ms, now, sleep, up_to};
use crate::run::{simulate, simulate_timed};
use crate::scene::Scene;

#[test]
fn each_node_writes_if_the_version_is_the_one_that_stands() {
    simulate(1, || {
        for host in Cluster::of(3, "--replicas 2").running() {
            let (one, other, key) = (client(host), client(host % 3 + 1), b"key");
            let version = || one.read(key).unwrap().version;
            assert_eq!(one.put_if(key, b"1", 0).unwrap(), Written(version()));
            let first = version();
            assert_eq!(other.put_if(key, b"2", 0).unwrap(), Differs(first));
            assert_eq!(other.delete_if(key, first - 1).unwrap(), Differs(first));
            assert_eq!(other.put_if(key, b"2", first).unwrap(), Written(version()));
            let second = version();
            assert!(second > first && one.get(key).unwrap().unwrap() == b"2");
            assert!(matches!(one.delete_if(key, second), Ok(Written(_))));
            assert_eq!((one.get(key).unwrap(), version()), (None, 0));
            assert_eq!(one.put_if(key, b"3", second).unwrap(), Differs(0));
        }
    });
}

#[test]
fn each_write_of_a_batch_depends_on_those_before_it_and_is_told_the_same_again() {
    simulate(1, || {
        for host in Cluster::of(3, "").running() {
            let first = 10 * i64::from(host);
            let writes = [
                write(first, "key", Some(b"a"), Some(0)),
                write(first + 1, "key", Some(b"b"), Some(0)),
                write(first + 2, "key", Some(b"c"), None),
                write(first + 3, "key", None, Some(1)),
            ];
            let told = attempt(host, writes.clone());
            let differ = told.each_ref().map(|result| result.differs.unwrap());
            assert_eq!(differ, [false, true, false, true]);
            assert!(told[0].version == told[1].version && told[2].version == told[3].version);
            assert!(client(host).delete(b"key").unwrap());
            assert_eq!(attempt(host % 3 + 1, [writes[1].clone()]), told[1..2]);
            let plain = [None, Some(&b"d"[..]), None, None];
            let told = attempt(
                host,
                plain.map(|it| Write {
                    id: None,
                    ..write(0, "key", it, None)
                }),
            );
            assert_eq!(
                told.map(|it| it.existed.unwrap()),
                [false, false, true, false]
            );
            assert_eq!(client(host).get(b"key").unwrap(), None);
        }
    });
}

#[test]
fn a_read_shows_no_expired_value_that_took_the_place_of_another() {
    // Each put must expire before the delayed fetch arrives. A slower put could rightly be read.
    simulate_timed(4, || {
        let (scene, [primary, other]) = Scene::of("--replicas 1");
        let put = || {
            client(primary)
                .put_expiring(scene.key.as_bytes(), b"", ms(1), None)
                .unwrap()
        };
        scene.spoil(&[other], &[primary], DelaysCalls("fetch_as_owner", ms(50)));
        put();
        scene.begin(&[other], |_, at, key| {
            assert_eq!(at.get(key.as_bytes()).unwrap(), None)
        });
        // Each of its looks finds another value that has expired.
        for _ in 0..3 {
            kernel::wait_for_call("fetch_as_owner", ms(500));
            put();
        }
        scene.wait_for_calls();
    });
}

#[test]
fn each_value_goes_at_its_time_while_nodes_die_join_and_start_again() {
    simulate(1, || {
        let (mut scene, _) = Scene::of::<4>("");
        for number in 0..8 {
            scene.begin(&[1 + number % 2], move |judge, at, _| {
                let (key, ttl) = (number.to_string(), ms(1) + up_to(3_000));
                judge.put_expiring(at, &key, ttl, ms(150)).unwrap();
                let (latest, mut began) = (now() + ttl + ms(150), now());
                while judge.read(at, &key).unwrap().value.is_some() {
                    assert!(began <= latest, "{key} outlives its time");
                    sleep(ms(100));
                    began = now();
                }
            });
        }
        sleep(ms(100));
        scene.kill(4);
        scene.start(5);
        scene.start(4);
        sleep(up_to(2_000));
        scene.kill(3);
        scene.finish();
    });
}

#[test]
fn values_that_nobody_reads_are_deleted_too_and_no_others() {
    simulate(1, || {
        Cluster::of(2, "");
        let ring = RingClient::connect(&location(1)).unwrap();
        for key in 0..20 {
            let ttl = ms(if key < 15 { 1 } else { 3_600_000 });
            ring.put_expiring(&[key], b"", ttl).unwrap();
        }
        let has_five = |host| stats(host).unwrap().keys == Some(5);
        assert!(eventually(ms(20_000), || (1..=2).all(has_five)));
        ring.put_expiring(b"more", b"", ms(1)).unwrap();
        sleep(ms(5));
        assert_eq!(ring.count(b"").unwrap(), 5);
    });
}

#[test]
fn a_lock_outlasts_its_primary_and_can_be_taken_as_soon_as_it_has_expired() {
    simulate(1, || {
        let (scene, [primary, ..]) = Scene::of::<3>("");
        let (ring, key) = (
            RingClient::connect(&location(primary)).unwrap(),
            scene.key.as_bytes(),
        );
        ring.delete_if(key, ring.read(key).unwrap().version)
            .unwrap();
        let lock = || ring.put_expiring_if(key, b"", ms(3_000), 0).unwrap();
        let (taken, end, held) = (lock(), now() + ms(3_050), ring.read(key).unwrap());
        assert!(taken == Conditional::Written(held.version) && held.expires_at.is_some());
        scene.kill(primary);
        let differs = Conditional::Differs(held.version);
        assert_eq!(ring.put_if(key, b"", 0).unwrap(), differs);
        assert_eq!(ring.delete_if(key, 1).unwrap(), differs);
        sleep(end - now());
        assert!(matches!(lock(), Conditional::Written(_)));
        assert!(!ring.nodes().contains(&location(primary)));
    });
}

#[test]
fn a_condition_is_not_checked_against_what_its_batch_replaces() {
    simulate(1, || {
        let (scene, [host]) = Scene::of("");
        let old = client(host).read(scene.key.as_bytes()).unwrap().version;
        let writes = [(1, None), (2, Some(old)), (3, None)];
        let writes = writes.map(|(id, condition)| write(id, &scene.key, Some(b"99"), condition));
        assert_eq!(attempt(host, writes)[1].differs, Some(true));
    });
}
