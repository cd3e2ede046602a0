//! Tests that clients leave a node that hangs or does not serve, and stay with a node that is merely slow.

use std::time::Duration;

use clap::{Args, Command, FromArgMatches};
use log::info;
use thrifty_p2p::cli::ClientOptions;
use thrifty_p2p::client::{Lock, RingClient, StoreClient};
use thrifty_p2p::refusal::RefusalKind;
use thrifty_p2p::rpc::dialer::Dialer;
use thrifty_p2p::testing::sys::simulated::thread;

use crate::cluster::{Cluster, location};
use crate::kernel::Link::{Delays, DelaysCalls, Drops};
use crate::kernel::{self, Host, ms, sleep, up_to};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{CLIENT, Scene, next_call};
use crate::trial::ring_at;

/// How long a call may take when its key's primary hangs. The nodes alone need 3.3 s.
const FAILOVER: Duration = ms(3_800);

/// How long a call may take when nothing delays it.
const AT_ONCE: Duration = ms(100);

#[track_caller]
fn within<T>(limit: Duration, call: impl FnOnce() -> T) -> T {
    let start = kernel::now();
    let result = kernel::without_late_packets(call);
    let time = kernel::now() - start;
    info!("the call took {time:?}");
    assert!(time <= limit, "the call took {time:?}");
    result
}

fn client_of(hosts: &[Host]) -> StoreClient {
    let nodes = hosts.iter().copied().map(location).collect();
    StoreClient::of(Dialer::default(), nodes)
}

#[test]
fn a_ring_client_leaves_a_hanging_primary_as_fast_as_the_nodes_do() {
    simulate_seeds(6, |seed| {
        let (scene, [hangs, ..]) = Scene::of::<3>("");
        let (ring, key) = (RingClient::connect(&location(hangs)), scene.key.as_bytes());
        let ring = ring.unwrap();
        ring.put(key, b"before").unwrap();
        sleep(up_to(2_000));
        scene.stop(hangs);
        within(FAILOVER, || match seed % 3 {
            0 => {
                // Another replica answers the read long before the failover, for which only a write has to wait.
                assert_eq!(ring.get(key).unwrap().unwrap(), b"before");
                ring.put(key, b"small").unwrap();
            }
            1 => ring.put(key, b"small").unwrap(),
            // This value does not fit into the socket, so the client is still sending when it has to leave.
            _ => ring.put(key, &vec![0; 300_000]).unwrap(),
        });
        for _ in 0..10 {
            sleep(ms(300));
            within(AT_ONCE, || ring.put(key, b"after").unwrap());
        }
    });
}

#[test]
fn a_store_client_leaves_a_hanging_node_as_fast_as_the_nodes_do() {
    simulate_seeds(2, |seed| {
        let (scene, hosts @ [hangs, ..]) = Scene::of::<3>("");
        let (client, judge, key) = (client_of(&hosts), &scene.judge, &scene.key);
        judge.put(&client, key).unwrap();
        scene.stop(hangs);
        within(FAILOVER, || {
            // Another replica may answer the read before the failover, for which only the write has to wait.
            if seed % 2 == 0 {
                judge.read(&client, key).unwrap();
            }
            judge.put(&client, key).unwrap();
        });
        within(AT_ONCE, || judge.put(&client, key).unwrap());
        scene.resume(hangs);
        scene.finish();
    });
}

#[test]
fn a_wait_with_a_short_timeout_leaves_a_silent_primary_as_fast_as_the_nodes_do() {
    simulate_seeds(16, |seed| {
        let (scene, [silent, other, _]) = Scene::of::<3>("");
        let (ring, key) = (RingClient::connect(&location(silent)), scene.key.as_bytes());
        let (ring, timeout) = (ring.unwrap(), ms(100));
        ring.delete(key).unwrap();
        let (mut watch, mut prefix_watch) = (ring.watch(key), ring.watch_prefix(key));
        let mut wait = || match seed % 4 {
            0 => drop(ring.wait_for_change(key, 0, timeout).unwrap()),
            1 => drop(watch.next_timeout(timeout).unwrap()),
            2 => drop(prefix_watch.next_timeout(timeout).unwrap()),
            _ => drop(ring.try_lock(key, Lock::DEFAULT_TTL, timeout).unwrap()),
        };
        wait();
        match seed / 4 % 2 {
            0 => scene.stop(silent),
            _ => scene.spoil(&[kernel::host(), 1, 2, 3], &[silent], Drops),
        }
        let failover = thread::Builder::new().spawn(move || {
            assert!(kernel::eventually(2 * FAILOVER, || ring_at(other).len() == 2));
            kernel::now()
        });
        kernel::without_late_packets(|| {
            wait();
            ring.delete(key).unwrap();
        });
        let lag = kernel::now().saturating_sub(failover.unwrap().join().unwrap());
        assert!(lag <= ms(1_000), "the client lags by {lag:?}");
        sleep(ms(1_000));
        within(timeout + AT_ONCE, wait);
    });
}

#[test]
fn a_command_gets_past_three_silent_peers_within_the_shortest_timeout() {
    simulate(2, || {
        let cluster = Cluster::of(3, "");
        cluster.stop(1);
        cluster.spoil(&[kernel::host()], &[4, 5], Drops);
        let peers = [4, 1, 5, 2, 3].map(|host| format!("--host={}", location(host)));
        let command = Command::new("storeget")
            .no_binary_name(true)
            .disable_help_flag(true);
        let matches = ClientOptions::augment_args(command).get_matches_from(peers);
        let options = ClientOptions::from_arg_matches(&matches).unwrap();
        let (_, nodes) = within(ms(800), || options.store_nodes().unwrap());
        assert_eq!(nodes[0], location(2));
    });
}

#[test]
fn clients_leave_two_nodes_that_only_they_cannot_reach() {
    simulate(3, || {
        let (scene, hosts @ [first, second, ..]) = Scene::of::<4>("");
        let ring = RingClient::connect(&location(first)).unwrap();
        let (client, key) = (client_of(&hosts), scene.key.as_bytes());
        client.get(key).unwrap();
        scene.spoil(&[kernel::host()], &[first, second], Drops);
        within(ms(2_500), || ring.put(key, b"").unwrap());
        within(ms(2_500), || client.put(key, b"").unwrap());
    });
}

#[test]
fn a_client_stays_with_a_slow_node_unless_another_node_is_better() {
    simulate_seeds(3, |seed| {
        let (scene, hosts @ [first, ..]) = Scene::of::<3>("");
        let me = [kernel::host()];
        match seed % 3 {
            // The call is slow, but its node answers other calls.
            0 => scene.spoil(&me, &[first], DelaysCalls("fetch", ms(2_000))),
            // The client is far from all nodes.
            1 => scene.spoil(&me, &hosts, Delays(ms(600))),
            // The node is the only one that the client can reach.
            _ => {
                scene.spoil(&me, &hosts, Drops);
                scene.spoil(&me, &[first], Delays(ms(600)));
            }
        }
        let client = client_of(&hosts);
        within(ms(2_100), || client.get(scene.key.as_bytes()).unwrap());
        scene.heal();
        kernel::start(CLIENT, move || drop(client.list(b"", b"", 1)));
        assert_eq!(next_call("list_keys"), (CLIENT, first));
    });
}

#[test]
fn a_store_client_returns_to_a_node_that_it_has_left_if_the_other_one_hangs_next() {
    simulate(1, || {
        let (scene, [_, first, second]) = Scene::of("");
        scene.spoil(&[CLIENT], &[second], DelaysCalls("fetch", ms(60_000)));
        scene.stop(first);
        scene.begin(&[first, second], |judge, at, key| {
            within(ms(3_000), || judge.read(at, key).unwrap())
        });
        sleep(ms(500));
        scene.resume(first);
        scene.spoil(&[CLIENT], &[second], Drops);
        scene.wait_for_calls();
    });
}

#[test]
fn clients_go_on_at_other_nodes_when_their_node_does_not_serve() {
    simulate(2, || {
        let (scene, hosts @ [refuses, ..]) = Scene::of::<3>("");
        let key = scene.key.as_bytes();
        let [reader, writer] = [(); 2].map(|()| RingClient::connect(&location(refuses)).unwrap());
        scene.split(&[refuses], Drops);
        sleep(ms(8_000));
        within(5 * AT_ONCE, || {
            client_of(&hosts).put(key, b"1").unwrap();
            client_of(&hosts).get(key).unwrap();
            client_of(&hosts).list(b"", b"", 1).unwrap();
            reader.get(key).unwrap();
            writer.put(key, b"2").unwrap();
        });
    });
}

#[test]
fn a_ring_client_goes_on_when_its_primary_stops_serving_between_two_refreshes() {
    simulate(1, || {
        let (scene, [refuses, ..]) = Scene::of::<3>("");
        let ring = RingClient::connect(&location(refuses)).unwrap();
        // The node has lost its quorum by the time that each read arrives.
        let late = DelaysCalls("fetch_many", ms(4_000));
        scene.spoil(&[kernel::host()], &[refuses], late);
        scene.split(&[refuses], Drops);
        within(ms(5_000), || ring.get(scene.key.as_bytes()).unwrap());
    });
}

#[test]
fn a_write_that_every_node_refuses_has_not_taken_effect() {
    simulate(1, || {
        let cluster = Cluster::of(3, "");
        let ring = RingClient::connect(&location(1)).unwrap();
        cluster.split(&[1], Drops);
        cluster.split(&[2], Drops);
        sleep(ms(8_000));
        let errors = within(AT_ONCE, || {
            [
                client_of(&[1, 2, 3]).put(b"a", b"").unwrap_err(),
                ring.put(b"a", b"").unwrap_err(),
                ring.get(b"a").unwrap_err(),
            ]
        });
        for error in errors {
            let kind = error.refusal_kind();
            assert_eq!(kind, Some(RefusalKind::Unavailable), "{error}");
        }
        // A refusal says nothing about an earlier attempt that got no reply.
        let lost = DelaysCalls("write_many", ms(60_000));
        cluster.spoil(&[kernel::host()], &[1], lost);
        let error = within(ms(13_000), || ring.put(b"a", b"").unwrap_err());
        assert!(error.may_have_taken_effect(), "{error}");
        let error = client_of(&[1, 3]).put(b"a", b"").unwrap_err();
        assert!(error.may_have_taken_effect(), "{error}");
    });
}

#[test]
fn a_ring_client_finds_a_former_member_when_all_that_it_knows_are_gone() {
    simulate(2, || {
        let mut cluster = Cluster::of(2, "");
        let ring = RingClient::connect(&location(1)).unwrap();
        cluster.leave(2);
        cluster.settle();
        sleep(ms(1_500));
        ring.put(b"a", b"1").unwrap();
        cluster.start(2);
        cluster.settle();
        cluster.leave(1);
        cluster.settle();
        assert_eq!(ring.get(b"a").unwrap().unwrap(), b"1");
    });
}
