//! Tests that every refusal has a kind, from which a client can tell whether a write may have taken effect.

use thrifty_p2p::client::{RingClient, StoreClient};
use thrifty_p2p::diststore::{self, TStoreSyncClient, Write};
use thrifty_p2p::error::Error;
use thrifty_p2p::refusal::RefusalKind;
use thrifty_p2p::rpc::dialer::{Dialer, Timeouts};

use crate::attempts::{attempt, write};
use crate::cluster::{Cluster, call, client, location};
use crate::kernel::{self, Link, ms, sleep};
use crate::run::simulate;
use crate::scene::{CLIENT, NO_REPLICATION, Scene, next_call};

#[track_caller]
fn assert_definite<T>(result: Result<T, Error>, kind: RefusalKind) {
    let error = result.err().expect("the call is refused");
    assert_eq!(error.refusal_kind(), Some(kind), "{error}");
    assert!(!error.may_have_taken_effect(), "{error}");
}

#[test]
fn a_definite_refusal_keeps_its_kind_from_the_replica_to_the_client() {
    simulate(1, || {
        let mut cluster = Cluster::of(1, "--max-value 9000");
        cluster.start_with(2, &format!("-h {} --max-memory 5000", location(1)));
        cluster.settle();
        let ring = RingClient::connect(&location(1)).unwrap();
        // The full node is the primary of some of these keys, and a mere replica of the others.
        for key in 0..8 {
            let (host, large) = (1 + key % 2, vec![0; 6_000]);
            assert_definite(client(host).put(&[key], &large), RefusalKind::OutOfSpace);
            assert_definite(ring.put(&[key], &large), RefusalKind::OutOfSpace);
            let plain = call(host, |node| node.write(vec![key], large));
            assert_definite(plain, RefusalKind::OutOfSpace);
            // Unlike a full disk, full memory does not stop the writes that fit.
            client(host).put(&[key], b"small").unwrap();
        }
        assert_definite(client(1).put(b"a", &[0; 9_001]), RefusalKind::OverLimit);
        assert_definite(ring.put(b"a", &[0; 9_001]), RefusalKind::OverLimit);
        assert_definite(client(1).list(b"", b"", 0), RefusalKind::Invalid);
        let without_key = Write {
            key: None,
            ..Write::default()
        };
        assert_definite(
            call(1, |node| node.write_many(vec![without_key])),
            RefusalKind::Invalid,
        );
    });
}

#[test]
fn a_node_without_a_quorum_is_unavailable() {
    simulate(1, || {
        let cluster = Cluster::of(3, "");
        cluster.split(&[1], Link::Drops);
        sleep(ms(8_000));
        assert_definite(client(1).put(b"a", b""), RefusalKind::Unavailable);
        assert_definite(client(1).get(b"a"), RefusalKind::Unavailable);
    });
}

#[test]
fn a_write_that_a_node_stops_waiting_for_has_an_unknown_outcome() {
    simulate(1, || {
        let (scene, [primary, replica]) = Scene::of("");
        scene.spoil(&[primary], &[replica], NO_REPLICATION);
        let patient = Timeouts::of_millis(1_000, 20_000);
        let (new, at) = (diststore::StoreSyncClient::new, location(replica));
        let writes = vec![write(1, &scene.key, Some(b"1000"), None)];
        let results = Dialer::default()
            .call_with_timeouts(patient, new, &at, |node| node.write_many(writes.clone()));
        let result = &results.unwrap()[0];
        assert_eq!(
            result.refusal_kind,
            Some(diststore::RefusalKind::OUTCOME_UNKNOWN)
        );

        // Once the primary has rolled the write back, a retry learns that it will never take effect.
        scene.heal();
        sleep(ms(3_000));
        let [retry] = attempt(replica, [writes[0].clone()]);
        assert_eq!(retry.refusal_kind, Some(diststore::RefusalKind::ABORTED));
    });
}

#[test]
fn a_refused_connection_does_not_hide_an_earlier_attempt() {
    simulate(1, || {
        let (scene, [only]) = Scene::of("");
        let nodes = vec![location(only), location(only)];
        let ring = RingClient::connect(&location(only)).unwrap();
        scene.spoil(&[CLIENT], &[only], Link::DelaysCalls("write_many", ms(100)));
        let writer = kernel::start(CLIENT, move || {
            let error = StoreClient::of(Dialer::default(), nodes)
                .put(b"a", b"")
                .unwrap_err();
            assert!(error.may_have_taken_effect(), "{error}");
        });
        next_call("write_many");
        scene.kill(only);
        assert!(kernel::eventually(ms(5_000), || kernel::status(writer).is_some()));
        assert!(ring.put(b"a", b"").unwrap_err().may_have_taken_effect());

        let error = client(only).put(b"a", b"").unwrap_err();
        assert!(
            error.refuses_connections() && !error.may_have_taken_effect(),
            "{error}"
        );
    });
}
