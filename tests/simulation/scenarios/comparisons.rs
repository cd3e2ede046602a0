//! Tests how a node that returns with its data directory compares its keys with those of the other replicas.

use log::info;
use thrifty_p2p::client::RingClient;
use thrifty_p2p::protocol::placement::Key;

use crate::cluster::{Cluster, location};
use crate::kernel::Link::Delays;
use crate::kernel::{self, ms};
use crate::run::simulate;
use crate::story::has_logged;

fn keys(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("key{number}")).collect()
}

/// Gives all `keys` this value, or deletes them.
fn write(keys: &[String], value: Option<&[u8]>) {
    let mut writes = Vec::new();
    for key in keys {
        writes.push((Key::new(key.as_bytes()), value.map(Into::into)));
    }
    let ring = RingClient::connect(&location(1)).unwrap();
    ring.write_many(&writes).unwrap();
}

#[test]
fn a_distant_node_with_few_keys_returns_in_a_few_round_trips() {
    simulate(1, || {
        let (mut cluster, keys) = (Cluster::of(3, "--data"), keys(200));
        write(&keys, Some(&[0; 200]));
        cluster.leave(3);
        write(&keys[..7], Some(b"changed"));
        cluster.split(&[3], Delays(ms(40)));
        let start = kernel::now();
        cluster.start(3);
        cluster.settle();
        let time = kernel::now() - start;
        info!("the return took {time:?}");
        assert!(time < ms(4_000), "the return took {time:?}");
        cluster.assert_replicated(&keys);
        assert!(has_logged(3, "rebalance: received 7 keys"));
    });
}

#[test]
fn a_comparison_that_takes_several_pages_misses_no_key() {
    long_test!();
    simulate(1, || {
        let (mut cluster, keys) = (Cluster::of(2, "--data"), keys(12_000));
        write(&keys[..9_000], Some(b"old"));
        cluster.leave(2);
        // The source gets more keys than the puller, so it compares fewer stripes than it is asked to. The
        // large values end pages in the middle of a stripe.
        write(&keys[9_000..], Some(b"new"));
        write(&keys[..30], Some(&vec![0; 100_000]));
        write(&keys[30..60], None);
        cluster.start(2);
        cluster.settle();
        cluster.give_up(1);
        let ring = RingClient::connect(&location(2)).unwrap();
        for (number, value) in ring.get_many(&keys).unwrap().into_iter().enumerate() {
            let expected = match number {
                0..30 => Some(vec![0; 100_000]),
                30..60 => None,
                60..9_000 => Some(b"old".to_vec()),
                _ => Some(b"new".to_vec()),
            };
            assert!(value == expected, "key{number} has the wrong value");
        }
    });
}
