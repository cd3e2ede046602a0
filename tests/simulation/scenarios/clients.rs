//! Tests what clients do and report when nodes hang, reply late, or belong to another cluster.

use thrifty_p2p::client::ring::RingClient;
use thrifty_p2p::error::Error;
use thrifty_p2p::location::Location;
use thrifty_p2p::rpc::dialer::Dialer;
use thrifty_p2p::status::store::StoreStatus;
use thrifty_p2p::testing::status::{Agreement, KeyStatus, NetworkStatus};

use crate::cluster::{Cluster, client, location, stats};
use crate::judge::Judge;
use crate::kernel::Link::{DelaysCalls, Rejects};
use crate::kernel::{self, Host, eventually, ms, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{CLIENT, Scene, next_call};

#[test]
fn a_client_keeps_to_its_network_when_a_node_starts_another() {
    simulate_seeds(3, |seed| {
        let (mut scene, _) = Scene::of::<3>("");
        let host = 1 + (seed % 3) as Host;
        let ring = RingClient::connect(&location(host)).unwrap();
        scene.leave(host);
        scene.split(&[host], Rejects);
        scene.start_with(host, "--bootstrap");
        sleep(ms(2_000));
        assert!(ring.get(scene.key.as_bytes()).unwrap().is_some());
    });
}

#[test]
fn a_write_reaches_another_node_in_time_when_the_first_one_answers_only_probes() {
    simulate(2, || {
        let (scene, [silent, next, _]) = Scene::of("");
        // The client does not leave the node early, so the first attempt takes its whole timeout.
        scene.spoil(&[CLIENT], &[silent], DelaysCalls("write_many", ms(60_000)));
        scene.begin(&[silent, next], |judge, at, key| {
            judge.put(at, key).unwrap()
        });
        scene.wait_for_calls();
        scene.finish();
    });
}

#[test]
fn a_write_has_time_for_another_node_when_the_first_one_hangs() {
    simulate(1, || {
        let (scene, [hangs, next, _]) = Scene::of("");
        scene.stop(hangs);
        scene.begin(&[hangs, next], |judge, at, key| judge.put(at, key).unwrap());
        scene.wait_for_calls();
        scene.resume(hangs);
        scene.finish();
    });
}

#[test]
fn a_write_at_a_single_node_does_not_begin_after_its_client_has_given_up() {
    simulate(1, || {
        let (scene, [host]) = Scene::of("");
        let before = scene.read(host);
        scene.spoil(&[CLIENT], &[host], DelaysCalls("write_many", ms(13_500)));
        scene.begin(&[host], Judge::put);
        sleep(ms(15_000));
        assert_eq!(scene.read(host), before);
    });
}

#[test]
fn declaring_a_member_gone_names_a_node_that_does_not_answer() {
    simulate(1, || {
        let cluster = Cluster::of(3, "");
        cluster.cut_power(3);
        cluster.settle();
        cluster.spoil(
            &[kernel::host()],
            &[2],
            DelaysCalls("declare_gone", ms(60_000)),
        );
        let told = StoreStatus::declare_gone(&Dialer::default(), &location(1), &location(3));
        assert!(
            told.unwrap_err()
                .to_string()
                .contains(&location(2).to_string())
        );
    });
}

#[test]
fn a_node_that_is_asked_by_a_name_knows_that_it_is_the_primary() {
    simulate(1, || {
        Cluster::of(1, "");
        kernel::set_name("first", 1);
        let peer = Location::new("first", 9900).unwrap();
        let status = KeyStatus::ask(&Dialer::default(), &peer, b"key").unwrap();
        assert!(!status.hops(&peer, ms(1)).contains("which asked"));
    });
}

#[test]
fn a_key_that_is_too_long_for_a_message_is_not_sent() {
    simulate(1, || {
        Cluster::of(1, "--max-value 1000");
        let why = client(1).put(&[0; 300_000], b"").unwrap_err();
        assert!(matches!(why, Error::Usage(_)), "{why}");
    });
}

#[test]
fn gossip_does_not_bring_back_a_member_that_is_being_declared_gone() {
    simulate(2, || {
        let cluster = Cluster::of(3, "");
        cluster.kill(3);
        cluster.settle();
        cluster.spoil(
            &[kernel::host()],
            &[2],
            DelaysCalls("declare_gone", ms(1_500)),
        );
        cluster.declare_gone(3);
        sleep(ms(70_000));
        for host in 1..=2 {
            assert_eq!(stats(host).unwrap().silent.unwrap_or_default(), []);
        }
    });
}

#[test]
fn a_member_is_declared_gone_also_at_a_node_that_still_suspects_it() {
    // With most seeds, gossip tells the second node in time.
    simulate(24, || {
        let cluster = Cluster::of(3, "");
        // Its timers do not run.
        let driver = kernel::Trap::set(2, "driver", "");
        cluster.kill(3);
        assert!(eventually(ms(9_000), || stats(1)
            .unwrap()
            .silent
            .unwrap()
            .len()
            == 1));
        kernel::start(CLIENT, || {
            sleep(ms(500));
            drop(driver);
        });
        cluster.declare_gone(3);
        sleep(ms(5_000));
        assert_eq!(stats(2).unwrap().silent.unwrap(), []);
    });
}

#[test]
fn a_status_waits_for_a_member_that_is_in_the_last_step_of_its_join() {
    simulate(1, || {
        let mut cluster = Cluster::of(1, "");
        cluster.start(2);
        next_call("exchange");
        let main = kernel::Trap::set(2, "main", "shared::State");
        kernel::start(CLIENT, || {
            sleep(ms(1_000));
            drop(main);
        });
        sleep(ms(300));
        let status = NetworkStatus::ask(&Dialer::default(), &location(1)).unwrap();
        let agreements = Vec::from_iter(status.live().map(|it| it.agreement));
        assert_eq!(agreements, [Agreement::Agrees; 2]);
    });
}
