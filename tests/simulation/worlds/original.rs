//! Our nodes beside a store of the original.

use std::sync::{Arc, OnceLock};

use thrifty_p2p::diststore::TStoreSyncClient;
use thrifty_p2p::sys::simulated::net::listen;

use crate::cluster::{call, location};
use crate::kernel::Link::Rejects;
use crate::kernel::{self, Host, ProcessId, address_of, eventually, ms, sleep};
use crate::legacy_handler::{Handler, STORE};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{Scene, owners};

/// Lets a store of the original join on the next host.
fn join_original(scene: &Scene) -> (Handler, ProcessId) {
    let (host, started) = (scene.new_host(), Arc::new(OnceLock::new()));
    let handler = started.clone();
    let process = kernel::start(host, move || {
        let listener = listen((address_of(host), location(host).port()).into()).unwrap();
        let node = Handler::new(STORE, location(host), Some(&location(1)));
        handler.get_or_init(|| node).serve(&listener);
    });
    sleep(ms(3_000));
    (started.get().unwrap().clone(), process)
}

/// Goes on with a key whose primary is on that host, of N.
fn choose_key<const N: usize>(scene: &mut Scene, primary: Host) {
    let mut keys = (0..).map(|number| format!("{}-{number}", scene.key));
    scene.key = keys.find(|key| owners::<N>(key)[0] == primary).unwrap();
    assert!(scene.put(primary));
}

#[test]
fn an_empty_value_that_the_original_has_made_up_replaces_none() {
    simulate(2, || {
        let (mut scene, [theirs, ours]) = Scene::before_join("");
        let (original, _) = join_original(&scene);
        choose_key::<2>(&mut scene, ours);
        let before = scene.read(ours).unwrap();
        // Longer ago than what a late handover may replace.
        sleep(ms(3_000));
        // It drops the owner from its ring, and then takes the key for its own.
        scene.spoil(&[theirs], &[ours], Rejects);
        for _ in 0..2 {
            call(theirs, |node| node.get(scene.key.clone().into())).unwrap();
        }
        assert_eq!(original.value_of(&scene.key), Some(Vec::new()));
        scene.heal();
        let is_handed_over = || original.value_of(&scene.key).is_none();
        assert!(eventually(ms(30_000), is_handed_over));
        sleep(ms(3_000));
        assert_eq!(scene.read(ours), Some(before));
    });
}

#[test]
fn stores_that_restart_from_their_disks_beside_the_original_wait_for_each_other() {
    simulate(2, || {
        let (mut scene, [theirs, first, second]) = Scene::before_join("--data");
        join_original(&scene);
        choose_key::<3>(&mut scene, first);
        scene.kill(first);
        scene.kill(second);
        let peer = format!("-h {}", location(theirs));
        scene.start_with(first, &peer);
        sleep(ms(5_000));
        assert_eq!(scene.read(first), None);
        scene.start_with(second, &peer);
        for host in [first, second] {
            assert!(eventually(ms(30_000), || scene.read(host).is_some()));
        }
        scene.judge.check();
    });
}

#[test]
fn a_value_outlives_the_node_of_the_original_that_owns_it() {
    simulate_seeds(2, |seed| {
        let (scene, [theirs, ours, _]) = Scene::before_join("");
        let (original, process) = join_original(&scene);
        let before = original.value_of(&scene.key).expect("it has got its key");
        assert!(scene.put(ours));
        assert_ne!(original.value_of(&scene.key), Some(before));
        if seed % 2 == 0 {
            // While it leaves, its port is open and it answers nobody.
            kernel::stop(process);
            kernel::start(theirs, move || original.clean_up());
            sleep(ms(500));
        }
        kernel::kill(process);
        scene.finish();
    });
}
