//! Tests pending writes and rollbacks that have reached only some replicas when nodes fail.

use thrifty_p2p::diststore::{TStoreSyncClient, Write, WriteResult};

use crate::attempts::write;
use crate::cluster::{call, stats};
use crate::judge::{Judge, bytes_of};
use crate::kernel::Link::DelaysCalls;
use crate::kernel::{self, Health, Host, eventually, ms, now, sleep};
use crate::linearizable::Kind;
use crate::run::{simulate, simulate_seeds};
use crate::scene::{CLIENT, NO_PULLS, NO_REPLICATION, Scene, next_call};

/// Makes one attempt of writes, in one batch.
fn are_acknowledged(host: Host, writes: &[Write]) -> bool {
    let results = call(host, |node| node.write_many(writes.to_vec()));
    log::info!("has written at .{host}: {results:?}");
    let is_made = |result: &WriteResult| result.refused.is_none() && result.version > Some(0);
    results.is_ok_and(|results| results.iter().all(is_made))
}

#[test]
fn a_write_that_only_the_disk_of_its_primary_had_is_not_acknowledged_to_a_retry_and_then_removed() {
    simulate(2, || {
        let (mut scene, [primary, next, last]) = Scene::of("--data");
        scene.spoil(&[primary], &[next, last], NO_REPLICATION);
        // A client makes one attempt for each node that it is given.
        let writer = scene.begin(&[primary, primary], Judge::put);
        next_call("replicate");
        sleep(ms(200));
        kernel::stop(writer);
        scene.kill(primary);
        // The retry comes while the node still has what it has read from its disk.
        scene.spoil(&[primary], &[next, last], DelaysCalls("pull", ms(900)));
        scene.start(primary);
        assert!(eventually(ms(5_000), || stats(primary).is_some()));
        kernel::resume(writer);
        sleep(ms(2_000));
        scene.finish();
    });
}

#[test]
fn the_first_of_two_writes_that_were_rolled_back_together_is_not_acknowledged() {
    simulate_seeds(2, |seed| {
        let (scene, [dies, next, full]) = Scene::of("--data");
        scene.set_disk(full, Health::Full);
        sleep(ms(2_000));
        let (began, values) = (now(), [(); 2].map(|()| scene.judge.new_value()));
        let writes = values.map(|it| write(it as i64, &scene.key, Some(&bytes_of(it)), None));
        let retry = Write {
            is_retry: Some(true),
            ..writes[0].clone()
        };
        // The refusal comes when the next owner has both.
        scene.spoil(&[dies], &[full], DelaysCalls("replicate", ms(400)));
        kernel::start(CLIENT, move || _ = are_acknowledged(dies, &writes));
        next_call("replicate");
        sleep(ms(200));
        // One replica gets the rollback.
        scene.heal();
        scene.spoil(&[dies], &[[next, full][seed as usize % 2]], NO_REPLICATION);
        sleep(ms(500));
        scene.kill(dies);
        scene.settle();
        let is_certain = are_acknowledged(next, &[retry]);
        for (value, is_certain) in values.into_iter().zip([is_certain, false]) {
            scene
                .judge
                .record(&scene.key, began, Kind::Write(value), is_certain);
        }
        scene.set_disk(full, Health::Good);
        sleep(ms(2_000));
        scene.finish();
    });
}

/// Makes an attempt that `full` refuses after the other replicas have stored it. Returns just before the refusal.
fn begin_refused(scene: &Scene, primary: Host, full: Host) -> [Write; 1] {
    scene.set_disk(full, Health::Full);
    sleep(ms(2_000));
    scene.spoil(&[primary], &[full], DelaysCalls("replicate", ms(400)));
    let writes = [write(1, &scene.key, Some(b"99"), None)];
    let sent = writes.clone();
    kernel::start(CLIENT, move || _ = are_acknowledged(primary, &sent));
    sleep(ms(200));
    scene.heal();
    writes
}

#[test]
fn a_joiner_believes_the_peers_that_know_of_a_rollback() {
    simulate(4, || {
        let (mut scene, [joins, primary, full, hangs]) = Scene::before_join("--data");
        let writes = begin_refused(&scene, primary, full);
        scene.spoil(&[primary], &[hangs], NO_REPLICATION);
        scene.stop(hangs);
        sleep(ms(4_500));
        scene.set_disk(full, Health::Good);
        scene.heal();
        scene.spoil(
            &[joins, hangs],
            &[primary, full],
            DelaysCalls("pull", ms(2_000)),
        );
        scene.resume(hangs);
        sleep(ms(1_000));
        // The replica looks at its disk twice a second, and the primary asks it as often.
        assert!(eventually(ms(300), || scene.put(primary)));
        scene.start(joins);
        sleep(ms(1_000));
        assert!(!are_acknowledged(joins, &writes));
    });
}

#[test]
fn a_rollback_is_remembered_by_a_replica_that_has_a_later_write() {
    simulate(1, || {
        let (scene, [dies, next, last]) = Scene::of("--data");
        let writes = begin_refused(&scene, dies, next);
        scene.spoil(&[dies], &[next], NO_REPLICATION);
        sleep(ms(300));
        scene.set_disk(next, Health::Good);
        sleep(ms(500));
        scene.spoil(&[next], &[last], NO_PULLS);
        scene.spoil(&[last], &[next], DelaysCalls("replicate", ms(900)));
        scene.kill(dies);
        while next_call("replicate").0 != last {}
        assert!(scene.put(next));
        sleep(ms(2_000));
        scene.declare_gone(dies);
        scene.give_up(last);
        assert!(!are_acknowledged(next, &writes));
    });
}

#[test]
fn a_reader_that_was_preempted_does_not_show_a_write_whose_rollback_its_node_has_missed() {
    simulate_seeds(3, |seed| {
        let (mut scene, [joins, hangs, full]) = Scene::before_join("--data");
        let placement_id = stats(hangs).unwrap().placement_id.unwrap();
        let reader = kernel::Trap::set(hangs, "connection", "Stripe");
        scene.begin(&[hangs], move |_, _, key| {
            let read = call(hangs, |node| match seed % 3 {
                0 => node.fetch(key.into()),
                1 => Ok(node.fetch_many(vec![key.into()])?.remove(0)),
                // A peer whose forwarded read is refused tries again.
                _ => match node.fetch_as_owner(vec![key.into()], placement_id) {
                    Ok(mut reads) => Ok(reads.remove(0)),
                    Err(_) => node.fetch(key.into()),
                },
            });
            assert_ne!(read.unwrap().value.unwrap(), b"99");
        });
        reader.catch();
        scene.start(joins);
        scene.settle();
        begin_refused(&scene, joins, full);
        scene.spoil(&[joins], &[hangs], NO_REPLICATION);
        scene.spoil(&[hangs], &[joins, full], NO_PULLS);
        scene.stop(hangs);
        sleep(ms(4_500));
        scene.resume(hangs);
        sleep(ms(1_000));
        drop(reader);
        scene.wait_for_calls();
    });
}
