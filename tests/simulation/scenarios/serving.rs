//! Tests that calls are served while their node joins, leaves, or waits for another call.

use thrifty_p2p::client::ring::RingClient;
use thrifty_p2p::diststore::TStoreSyncClient;
use thrifty_p2p::protocol::placement::Key;
use thrifty_p2p::testing::parallel_map;

use crate::cluster::{call, client, location};
use crate::judge::Judge;
use crate::kernel::Link::{Delays, DelaysCalls, Rejects};
use crate::kernel::{eventually, ms, now, sleep, up_to};
use crate::run::simulate;
use crate::scene::{CLIENT, Scene, next_call, owners};
use crate::story::has_logged;

#[test]
fn a_client_whose_first_node_is_joining_keeps_to_the_whole_network() {
    simulate(2, || {
        let (mut scene, hosts @ [joins, next, last]) = Scene::of("");
        let old = RingClient::connect(&location(joins)).unwrap();
        let value = old.get(scene.key.as_bytes()).unwrap();
        // The client's list of nodes becomes old.
        sleep(ms(1_500));
        scene.kill(joins);
        scene.spoil(&[joins], &hosts, Delays(ms(100)));
        scene.start(joins);
        sleep(ms(50));
        let check = move |ring: &RingClient, key: &str| {
            let knows = |host| ring.nodes().contains(&location(host));
            assert!(knows(next) && knows(last));
            assert_eq!(ring.get(key.as_bytes()).unwrap(), value);
            assert!(knows(next) && knows(last));
        };
        let check_new = check.clone();
        scene.begin(&[joins], move |_, _, key| {
            check_new(&RingClient::connect(&location(joins)).unwrap(), key)
        });
        check(&old, &scene.key);
        scene.finish();
    });
}

#[test]
fn a_write_that_hangs_holds_up_no_later_ones_of_other_keys() {
    simulate(2, || {
        let (scene, [primary, slow, other]) = Scene::of("--replicas 2");
        let keys = (0..).map(|number| format!("quick{number}"));
        let mut keys = keys.filter(|key| owners(key) == [primary, other, slow]);
        scene.spoil(&[primary], &[slow], DelaysCalls("replicate", ms(60_000)));
        // It comes during a quick call, so that a sender makes its call.
        scene.spoil(
            &[other],
            &[primary],
            DelaysCalls("write_as_primary", ms(10)),
        );
        let quick = keys.next().unwrap();
        scene.begin(&[other], move |judge, client, _| judge.put(client, &quick));
        next_call("write_as_primary");
        scene.begin(&[other], Judge::put);
        // What comes in the first 20 ms of a call waits for its end, or for the next write.
        sleep(ms(200));
        // All are forwarded by one node to one primary.
        parallel_map(&keys.take(3).collect::<Vec<_>>(), 3, |key| {
            let client = client(other);
            for _ in 0..3 {
                sleep(up_to(3));
                let began = now();
                scene.judge.put(&client, key).unwrap();
                assert!(now() - began < ms(500), "took {:?}", now() - began);
            }
        });
        scene.finish();
    });
}

#[test]
fn a_leaving_node_refuses_no_call_in_its_last_moments() {
    simulate(2, || {
        let (scene, hosts @ [leaves, _, _]) = Scene::of("");
        // Calls are in progress at nearly every moment.
        scene.spoil(&hosts, &hosts, DelaysCalls("replicate", ms(50)));
        for key in ["a", "b", "c"] {
            scene.begin(&[leaves], move |_, _, _| {
                // Our clients would hide a refusal by another attempt.
                let write = || call(leaves, |node| node.write(key.into(), key.into()));
                write().unwrap();
                let error = std::iter::repeat_with(write).find_map(Result::err).unwrap();
                assert!(!error.is_refused(), "{error}");
            });
        }
        sleep(ms(300));
        scene.interrupt(leaves);
        while !has_logged(leaves, "handoff complete") {
            assert!(now() < ms(30_000), "the handoff does not end");
            sleep(ms(2));
        }
        // What it has forwarded needs another attempt.
        scene.split(&[leaves], Rejects);
        sleep(ms(100));
        scene.heal();
        assert_eq!(scene.wait_for_end(leaves), 0);
        scene.finish();
    });
}

#[test]
fn the_retry_of_a_write_does_not_wait_for_that_of_a_slow_primary() {
    simulate(1, || {
        let (scene, [slow, quick, other]) = Scene::of("");
        let mut keys = (0..).map(|number| format!("quick{number}"));
        let key = keys.find(|key| owners::<3>(key)[0] == quick).unwrap();
        scene.spoil(
            &[quick],
            &[slow],
            DelaysCalls("write_as_primary", ms(60_000)),
        );
        scene.begin(&[quick], Judge::put);
        sleep(ms(3_300));
        // The second one finds the key locked.
        scene.spoil(&[quick], &[other], DelaysCalls("replicate", ms(300)));
        let began = now();
        parallel_map(&[0, 100], 2, |delay| {
            sleep(ms(*delay));
            scene.judge.put(&client(quick), &key).unwrap();
        });
        assert!(now() - began < ms(2_000), "took {:?}", now() - began);
    });
}

#[test]
fn many_batches_for_a_slow_primary_hold_up_no_early_one_for_another() {
    simulate(1, || {
        let (scene, [slow, quick]) = Scene::of("--replicas 1");
        // Keys are sent in the order of their points. Each fills a batch, and eight go at a time.
        let mut candidates = Vec::from_iter((0..1_000).map(|number| number.to_string()));
        candidates.sort_by_key(|key| Key::new(key.as_bytes()).point);
        let mut candidates = candidates.into_iter();
        let mut key_at = |host| candidates.find(|key| owners::<2>(key)[0] == host).unwrap();
        let keys = Vec::from_iter([slow, quick].into_iter().chain([slow; 8]).map(&mut key_at));
        let early = keys[1].clone();
        let samples = [quick, quick].map(key_at);
        scene.spoil(
            &[CLIENT],
            &[slow],
            DelaysCalls("write_as_primary", ms(60_000)),
        );
        scene.begin(&[quick], move |_, _, _| {
            let writes = keys
                .iter()
                .map(|it| (Key::new(it.as_bytes()), Some(vec![0; 530_000].into())));
            // A new client sends little at once, until it has measured its link.
            let client = RingClient::connect(&location(quick))?;
            let samples = samples
                .iter()
                .map(|it| (Key::new(it.as_bytes()), Some(vec![0; 200_000].into())));
            client.write_many(&Vec::from_iter(samples))?;
            client.write_many(&Vec::from_iter(writes))
        });
        assert!(eventually(ms(2_000), || client(quick)
            .get(early.as_bytes())
            .unwrap()
            .is_some()));
    });
}
