//! Tests how a cluster that remembers its size is shrunk on purpose.

use thrifty_p2p::diststore::TStoreSyncClient;
use thrifty_p2p::error::Error;

use super::standbys::{assert_stops, count};
use crate::cluster::{Cluster, call, client};
use crate::kernel::{self, Host, any, eventually, ms, sleep, up_to};
use crate::run::{simulate, simulate_seeds};

const KEYS: u8 = 30;

/// Asks a node to retire, from its own host.
fn retire(host: Host) -> Result<(), Error> {
    let (sender, receiver) = std::sync::mpsc::channel();
    let caller = kernel::start(host, move || {
        sender.send(call(host, |node| node.retire())).unwrap();
    });
    assert!(eventually(ms(10_000), || kernel::status(caller).is_some()));
    receiver.try_recv().unwrap()
}

fn assert_has_all_keys(host: Host) {
    for key in 0..KEYS {
        assert!(client(host).get(&[key]).unwrap().is_some(), "{key} is lost");
    }
}

#[test]
fn a_cluster_shrinks_to_one_node_without_loss_and_keeps_three_votes_once_it_has_grown_again() {
    simulate_seeds(4, |seed| {
        let replicas = [1, 3][seed as usize % 2];
        let mut cluster = Cluster::of(3, &format!("--data --replicas {replicas}"));
        (0..KEYS).for_each(|key| client(1).put(&[key], b"").unwrap());
        let [first, second, last] = any(&[[1, 2, 3], [3, 1, 2], [2, 3, 1]]);
        for (before, host) in (0..).zip([first, second]) {
            retire(host).unwrap();
            assert_eq!(cluster.wait_for_end(host), 0);
            cluster.settle();
            count(last, before);
        }
        cluster.black_out();
        assert_has_all_keys(last);

        // The two directories were once a majority, but know that they have given up their votes.
        cluster.cut_power(last);
        cluster.start(first);
        cluster.start(second);
        assert_stops(first);
        cluster.start(last);
        cluster.settle();
        count(first, 2);

        cluster.leave(first);
        cluster.leave(second);
        assert_stops(last);
    });
}

#[test]
fn a_node_does_not_retire_if_the_others_could_not_go_on_without_it() {
    simulate(1, || {
        let cluster = Cluster::of(3, "--data");
        cluster.leave(3);
        cluster.settle();
        let refusal = retire(2).unwrap_err().to_string();
        assert!(refusal.contains("too few members"), "{refusal}");
        cluster.declare_gone(3);
        sleep(ms(2_000));
        retire(2).unwrap();
        assert_eq!(cluster.wait_for_end(2), 0);
        cluster.settle();
        let refusal = retire(1).unwrap_err().to_string();
        assert!(refusal.contains("no other member"), "{refusal}");
        assert!(call(1, |node| node.retire()).is_err());
        count(1, 0);
    });
}

#[test]
fn a_power_cut_during_a_retirement_loses_nothing() {
    simulate(8, || {
        let mut cluster = Cluster::of(3, any(&["--data", "--data --replicas 1"]));
        (0..KEYS).for_each(|key| client(1).put(&[key], b"").unwrap());
        let retiring = any(&[1, 2, 3]);
        retire(retiring).unwrap();
        sleep(up_to(any(&[10, 100, 1_000])));
        cluster.black_out();
        assert_has_all_keys(cluster.running()[0]);
    });
}
