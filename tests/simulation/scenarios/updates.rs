//! Tests the effects of increments, touches and writes that keep the expiry, and that each takes effect only once.

use thrifty_p2p::client::Conditional::{Differs, Written};
use thrifty_p2p::client::RingClient;
use thrifty_p2p::diststore::{self as wire, TStoreSyncClient, Update, UpdateKind, WriteResult};
use thrifty_p2p::error::Error;
use thrifty_p2p::refusal::RefusalKind;
use thrifty_p2p::testing::parallel_map;
use thrifty_p2p::testing::protocol::{next_version, written_at};

use super::original::Original;
use super::outages::UNSIZED;
use crate::attempts::write;
use crate::cluster::{Cluster, call, client, location};
use crate::kernel::Link::DelaysCalls;
use crate::kernel::{self, Host, ms, sleep};
use crate::run::{simulate, simulate_seeds, simulate_timed};
use crate::scene::{CLIENT, NO_PULLS, NO_REPLICATION, Scene, next_call};

fn update_of(kind: UpdateKind, write: wire::Write, amount: Option<i64>) -> Update {
    Update::new(kind, write, amount, None, None, None, None)
}

/// An attempt of an increment. Without a deadline, it counts as a retry.
fn increment(id: i64, key: &str, amount: i64) -> Update {
    update_of(
        UpdateKind::INCREMENT,
        write(id, key, None, None),
        Some(amount),
    )
}

/// Sends one update through a node.
fn send(host: Host, update: Update) -> WriteResult {
    let results = call(host, |node| node.update_many(vec![update]));
    results.unwrap().remove(0)
}

/// Returns the id of the process on `host`, as the node on `asked` knows it.
pub fn process(asked: Host, host: Host) -> wire::NodeId {
    let members = call(asked, |node| node.topology()).unwrap().members;
    let is_there = |member: &wire::NodeId| member.location == Some((&location(host)).into());
    members.unwrap().into_iter().find(is_there).unwrap()
}

/// Sends updates to their primary in one batch.
fn send_batch(primary: Host, updates: Vec<Update>) -> Result<Vec<WriteResult>, Error> {
    let generation = process(primary, primary).generation.unwrap();
    let reply = call(primary, |node| node.update_as_primary(updates, generation))?;
    Ok(reply.results.unwrap())
}

fn number(host: Host, key: &str) -> i64 {
    let value = client(host).get(key.as_bytes()).unwrap().unwrap();
    String::from_utf8(value).unwrap().parse().unwrap()
}

/// Starts to add 10 and 100 to the scene's key, whose value is 1, and kills the primary while that is pending.
fn die_with_two_increments(scene: &Scene, primary: Host) {
    let batch = vec![increment(1, &scene.key, 10), increment(2, &scene.key, 100)];
    kernel::start(CLIENT, move || drop(send_batch(primary, batch)));
    next_call("replicate");
    sleep(ms(100));
    scene.kill(primary);
}

#[test]
fn an_increment_keeps_the_expiry_and_changes_nothing_if_it_is_refused() {
    simulate(1, || {
        for host in Cluster::of(3, "--replicas 2").running() {
            let (at, key) = (client(host), b"key");
            assert_eq!(at.increment(key, 5, Some(ms(500))).unwrap(), 5);
            let generated = call(host, |node| node.increment(key.into(), -7, 60_000));
            assert_eq!(generated.unwrap(), -2);
            let refusal = |by| at.increment(key, by, None).unwrap_err().refusal_kind();
            assert_eq!(refusal(i64::MIN), Some(RefusalKind::Overflow));
            assert_eq!(number(host, "key"), -2);
            at.put_keeping_ttl(key, b"text").unwrap();
            assert_eq!(refusal(1), Some(RefusalKind::NotANumber));
            assert_eq!(at.get(key).unwrap().unwrap(), b"text");
            sleep(ms(500));
            let ring = RingClient::connect(&location(host)).unwrap();
            assert_eq!(ring.increment(key, 1, None).unwrap(), 1);
            assert_eq!(at.read(key).unwrap().expires_at, None);
            at.delete(key).unwrap();
        }
    });
}

#[test]
fn a_touch_renews_a_value_under_a_new_version_until_it_has_expired() {
    simulate_timed(1, || {
        Cluster::of(2, "");
        let (at, key, ttl) = (client(1), b"key", Some(ms(300)));
        assert!(!at.touch(key, ttl).unwrap());
        at.put(key, b"value").unwrap();
        let mut version = at.read(key).unwrap().version;
        for _ in 0..3 {
            let Written(renewed) = at.touch_if(key, ttl, version).unwrap() else {
                panic!("the value was not renewed");
            };
            assert_eq!(at.touch_if(key, ttl, version).unwrap(), Differs(renewed));
            version = renewed;
            sleep(ms(200));
        }
        assert_eq!(at.get(key).unwrap().unwrap(), b"value");
        sleep(ms(110));
        assert_eq!(at.touch_if(key, ttl, version).unwrap(), Differs(0));
        at.put_expiring(key, b"lasting", ms(300), None).unwrap();
        assert!(call(2, |node| node.touch(key.into(), 0)).unwrap());
        sleep(ms(400));
        assert_eq!(at.get(key).unwrap().unwrap(), b"lasting");
    });
}

#[test]
fn increments_of_many_clients_share_their_rounds_of_replication() {
    simulate_timed(1, || {
        let (scene, [primary, other]) = Scene::of("");
        let rings = [(); 12].map(|()| RingClient::connect(&location(other)).unwrap());
        scene.spoil(&[primary], &[other], DelaysCalls("replicate", ms(10)));
        let increment = || {
            let mut numbers = parallel_map(&rings, rings.len(), |ring| {
                ring.increment(scene.key.as_bytes(), 1, None).unwrap()
            });
            numbers.sort_unstable();
            assert_eq!(numbers, Vec::from_iter(2..14));
        };
        let count_rounds = || {
            let rounds = std::iter::from_fn(|| kernel::wait_for_call("replicate", ms(500))).count();
            assert!((1..6).contains(&rounds), "{rounds} rounds");
        };
        let tasks: [&(dyn Fn() + Sync); 2] = [&count_rounds, &increment];
        parallel_map(&tasks, tasks.len(), |task| task());
    });
}

#[test]
fn every_update_of_a_mixed_batch_is_answered_without_a_retry() {
    simulate_timed(1, || {
        let (scene, [host]) = Scene::of("");
        let key = &scene.key;
        let touch = update_of(UpdateKind::TOUCH, write(2, key, None, None), None);
        let batch = vec![
            increment(1, key, 10),
            touch,
            increment(3, key, i64::MAX - 5),
            increment(4, key, 100),
        ];
        let told = send_batch(host, batch).unwrap();
        assert_eq!((told[0].number, told[3].number), (Some(11), Some(111)));
        assert!(told[0].version == told[3].version && told[1].version > told[0].version);
        assert_eq!(told[2].refusal_kind, Some(wire::RefusalKind::OVERFLOW));
        assert_eq!(number(host, key), 111);
    });
}

#[test]
fn the_retry_of_an_increment_gets_the_same_number_wherever_its_key_has_gone() {
    simulate_seeds(4, |seed| {
        let (mut scene, [joins, first, second]) = Scene::before_join(UNSIZED);
        let retry = increment(1, &scene.key, 10);
        let told = send(first, retry.clone());
        assert_eq!(told.number, Some(11));
        let later = if seed % 4 == 3 { 0 } else { 100 };
        if later != 0 {
            send(first, increment(2, &scene.key, later));
            scene.write_neighbor(first);
        }
        match seed % 4 {
            0 => scene.give_up(first),
            1 => {
                scene.start(joins);
                scene.settle();
                scene.leave(first);
                scene.leave(second);
            }
            2 => {
                scene.spoil(&[joins], &[first, second], NO_PULLS);
                scene.start(joins);
                sleep(ms(1_000));
            }
            _ => {
                scene.black_out();
                scene.settle();
            }
        }
        let host = scene.running()[0];
        assert_eq!(send(host, retry), told);
        assert_eq!(number(host, &scene.key), 11 + later);
    });
}

#[test]
fn a_replay_brings_the_results_of_all_increments_that_it_contains() {
    simulate(1, || {
        let (scene, [dies, next, has_it]) = Scene::of("");
        scene.spoil(&[dies], &[next], NO_REPLICATION);
        die_with_two_increments(&scene, dies);
        scene.settle();
        assert_eq!(number(next, &scene.key), 111);
        scene.kill(has_it);
        assert_eq!(send(next, increment(1, &scene.key, 10)).number, Some(11));
        assert_eq!(number(next, &scene.key), 111);
    });
}

#[test]
fn increments_that_the_next_primary_has_skipped_are_all_made_by_their_retries() {
    simulate(2, || {
        let (scene, [dies, next, _, _]) = Scene::of("");
        scene.spoil(&scene.running(), &[next], NO_REPLICATION);
        die_with_two_increments(&scene, dies);
        sleep(ms(500));
        let skipping = client(next).increment(scene.key.as_bytes(), 1_000, None);
        assert_eq!(skipping.unwrap(), 1_001);
        scene.heal();
        scene.settle();
        assert_eq!(send(next, increment(1, &scene.key, 10)).number, Some(1_011));
        assert_eq!(
            send(next, increment(2, &scene.key, 100)).number,
            Some(1_111)
        );
    });
}

#[test]
fn an_increment_that_a_larger_version_overtakes_starts_again_from_that_value() {
    simulate_seeds(2, |seed| {
        let (scene, [dies, next, second, has_it]) = Scene::of("--replicas 4");
        let before = client(dies).read(scene.key.as_bytes()).unwrap().version;
        // The write of a primary whose time is a minute ahead.
        let replicated_write = wire::Copy {
            key: Some(scene.key.clone().into()),
            value: Some(b"99".into()),
            version: Some(next_version(written_at(before) + 60_000, 0, 0)),
            sequence: Some(1_000),
            ..wire::Copy::default()
        };
        let primary = process(has_it, dies);
        call(has_it, |node| {
            node.replicate(primary, vec![replicated_write], 0, 0)
        })
        .unwrap();
        scene.spoil(
            &[has_it],
            &[next, second],
            DelaysCalls("replicate", ms(500)),
        );
        scene.kill(dies);
        let key = scene.key.as_bytes();
        let told = match seed % 2 {
            0 => client(next).increment(key, 1, None),
            _ => call(next, |node| node.increment(key.into(), 1, 0)),
        };
        assert_eq!((told.unwrap(), number(next, &scene.key)), (100, 100));
    });
}

#[test]
fn an_increment_that_found_no_number_stays_refused_when_its_primary_dies() {
    simulate(1, || {
        let (scene, [dies, next]) = Scene::of("");
        client(dies).put(scene.key.as_bytes(), b"text").unwrap();
        let refused = send(dies, increment(1, &scene.key, 10));
        assert_eq!(refused.refusal_kind, Some(wire::RefusalKind::NOT_A_NUMBER));
        scene.kill_with_proof(&[dies]);
        client(next).put(scene.key.as_bytes(), b"5").unwrap();
        assert_eq!(send(next, increment(1, &scene.key, 10)), refused);
        assert_eq!(number(next, &scene.key), 5);
    });
}

#[test]
fn updates_are_refused_while_a_legacy_node_is_a_member() {
    simulate(1, || {
        let (scene, [ours]) = Scene::of("");
        let original = Original::start(scene.new_host(), Some(ours));
        sleep(ms(3_000));
        let (key, ring) = (b"key", RingClient::connect(&location(ours)).unwrap());
        let errors = [
            client(ours).increment(key, 1, None).unwrap_err(),
            client(ours).put_keeping_ttl(key, b"").unwrap_err(),
            client(original.host).touch(key, None).unwrap_err(),
            ring.touch(key, None).unwrap_err(),
        ];
        for error in errors {
            assert_eq!(
                error.refusal_kind(),
                Some(RefusalKind::Unsupported),
                "{error}"
            );
            assert!(error.to_string().contains("legacy nodes"), "{error}");
        }
    });
}

#[test]
fn a_malformed_update_is_refused_and_deletes_nothing() {
    simulate(1, || {
        let (scene, [host]) = Scene::of("");
        let bare = || write(1, &scene.key, None, None);
        let malformed = [
            Update::new(None, bare(), None, None, None, None, None),
            update_of(UpdateKind(99), bare(), None),
            update_of(UpdateKind::PLAIN, bare(), Some(1)),
            update_of(UpdateKind::INCREMENT, bare(), None),
            update_of(UpdateKind::KEEP_TTL, bare(), None),
        ];
        for update in malformed {
            let error = call(host, |node| node.update_many(vec![update])).unwrap_err();
            assert_eq!(error.refusal_kind(), Some(RefusalKind::Invalid), "{error}");
        }
        assert_eq!(number(host, &scene.key), 1);
    });
}
