//! Tests stalled messages, full buffers, single faulty links, and forked clients.

use std::io::{Read, Write};

use thrifty_p2p::client::ring::RingClient;
use thrifty_p2p::diststore::TStoreSyncClient;
use thrifty_p2p::locator::TLocatorSyncClient;
use thrifty_p2p::testing::parallel_map;
use thrifty_p2p::testing::sys::simulated::net::TcpStream;

use crate::cluster::{Cluster, call, client, location};
use crate::kernel::Link::{Delays, Drops, Prohibits};
use crate::kernel::{self, address_of, eventually, ms, now, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::scene::{CLIENT, Scene, next_call};
use crate::story::has_logged;

/// More than the buffers on its way take.
const LARGE: &[u8] = &[1; 300_000];

#[test]
fn a_message_may_pause_for_longer_than_a_connection_may_be_idle_but_not_for_ever() {
    simulate(1, || {
        Cluster::of(1, "--idle-timeout 1 --message-timeout 5");
        let answer_after = |pause| {
            let address = (address_of(1), location(1).port()).into();
            let mut stream = &TcpStream::connect_timeout(&address, ms(1_000))?;
            stream.write_all(b"\x80\x01\0\x01\0\0\0\x04pi")?;
            sleep(pause);
            stream.write_all(b"ng\0\0\0\x01\0")?;
            let mut head = [0; 4];
            stream.read_exact(&mut head).map(|()| head)
        };
        let reply = Some([0x80, 1, 0, 2]);
        assert_eq!(answer_after(ms(4_000)).ok(), reply);
        assert_ne!(answer_after(ms(7_000)).ok(), reply);
    });
}

#[test]
fn a_tunnel_waits_for_a_target_that_stalls() {
    simulate(1, || {
        let (scene, [target, via]) = Scene::of("");
        scene.stop(target);
        // Only the host of a member gets a tunnel.
        let (sender, written) = std::sync::mpsc::channel();
        kernel::start(via, move || {
            let result = call(via, |node| {
                assert!(node.tunnel((&location(target)).into())?);
                node.write(b"large".into(), LARGE.into())
            });
            sender.send(result.is_ok()).unwrap();
        });
        sleep(ms(1_500));
        scene.resume(target);
        assert!(eventually(ms(60_000), || written.try_recv() == Ok(true)));
        scene.finish();
    });
}

#[test]
fn nobody_sends_for_ever_to_a_node_that_reads_nothing() {
    simulate(1, || {
        let (scene, [primary, hangs, _]) = Scene::of("");
        scene.stop(hangs);
        scene.begin(&[hangs], move |_, _, _| {
            call(hangs, |node| node.write(b"large".into(), LARGE.into())).unwrap_err()
        });
        client(primary).put(scene.key.as_bytes(), LARGE).unwrap();
        scene.wait_for_calls();
    });
}

#[test]
fn a_reader_that_stalls_holds_up_nobody_and_gets_its_whole_reply() {
    simulate(1, || {
        let (scene, [_, other]) = Scene::of("--replicas 1");
        client(other).put(scene.key.as_bytes(), LARGE).unwrap();
        let check = move |key: &str| {
            let read = call(other, |node| node.fetch(key.into())).unwrap();
            assert!(read.value.unwrap() == LARGE);
        };
        let reader = scene.begin(&[other], move |_, _, key| check(key));
        next_call("fetch");
        kernel::stop(reader);
        sleep(ms(1_000));
        check(&scene.key);
        kernel::resume(reader);
        scene.wait_for_calls();
    });
}

#[test]
fn calls_go_on_while_one_link_is_cut_or_slow() {
    simulate_seeds(3, |seed| {
        let (scene, hosts @ [primary, far, ..]) = Scene::of::<5>("");
        let link = [Drops, Prohibits, Delays(ms(300))][seed as usize % 3];
        scene.spoil(&[primary], &[far], link);
        scene.spoil(&[far], &[primary], link);
        let end = now() + ms(6_000);
        for host in hosts.into_iter().cycle().take_while(|_| now() < end) {
            assert!(scene.put(host) && scene.read(host).is_some());
            sleep(ms(300));
        }
        let cut = format!("the link to {} is cut", location(far));
        assert!(matches!(link, Delays(_)) || has_logged(primary, &cut));
        scene.finish();
    });
}

/// Writes from several threads at once. A sender thread takes over the writes that have to queue, and waits for more
/// afterwards.
fn use_senders(ring: &RingClient) {
    parallel_map(&[b"a", b"b", b"c"], 3, |key| ring.put(*key, b"").unwrap());
}

#[test]
fn forked_workers_share_no_write_id_connection_or_thread_with_their_parent() {
    simulate_seeds(2, |seed| {
        Cluster::of(1, "");
        let keys = |worker: u8| Vec::from_iter((0..8).map(|number| [worker, number]));
        let workers = [CLIENT, CLIENT + 1];
        for worker in workers {
            // Each worker has a copy of the same parent.
            kernel::start(worker, move || {
                kernel::seed_process(seed);
                let (store, ring) = (client(1), RingClient::connect(&location(1)).unwrap());
                store.get(b"key").unwrap();
                use_senders(&ring);
                sleep(ms(100));
                kernel::fork(move || {
                    use_senders(&ring);
                    for pair in keys(worker).chunks(2) {
                        store.put(&pair[0], b"").unwrap();
                        ring.put(&pair[1], b"").unwrap();
                    }
                    log::info!("has written");
                });
            });
        }
        for worker in workers {
            assert!(eventually(ms(9_000), || has_logged(worker, "has written")));
            for key in keys(worker) {
                assert!(client(1).get(&key).unwrap().is_some(), "{key:?} is lost");
            }
        }
    });
}

#[test]
fn a_sender_takes_no_lock_after_its_last_reply() {
    simulate(1, || {
        let (scene, [host]) = Scene::of("");
        // No sender starts if the scheduler happens to run the writes one after another.
        let has_used_sender = |_| {
            let caller = scene.begin(&[host], move |_, _, _| {
                use_senders(&RingClient::connect(&location(host)).unwrap());
            });
            let mut steps = Vec::new();
            while kernel::status(caller).is_none() {
                let trap = kernel::Trap::set(CLIENT, "sender", "batcher::queues::Queue");
                sleep(ms(100));
                steps.push(trap.has_caught());
            }
            assert!(steps.ends_with(&[false]), "{steps:?}");
            steps.contains(&true)
        };
        assert!((0..5).any(has_used_sender), "no write has had to queue");
    });
}
