//! Tests what a store says about its margin as nodes go, and which nodes save their keys to a file when they exit.

use std::fs;

use thrifty_p2p::rpc::dialer::Dialer;
use thrifty_p2p::status::store::StoreStatus;

use crate::cluster::{Cluster, client, location};
use crate::kernel::{Link, ms, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::story::has_logged;
use crate::trial::{CLOSED_PORT, Trial};

fn status() -> StoreStatus {
    StoreStatus::ask(&Dialer::default(), &location(1)).unwrap()
}

/// Returns the contents of the files that nodes have saved.
fn saved_files() -> Vec<String> {
    let paths = fs::read_dir(".").unwrap().map(|file| file.unwrap().path());
    let dumps = paths.filter(|path| path.extension().is_some_and(|it| it == "tsv"));
    dumps
        .map(|path| fs::read_to_string(path).unwrap())
        .collect()
}

#[test]
fn each_stopped_node_of_five_takes_one_from_the_margin() {
    simulate(2, || {
        let cluster = Cluster::of(5, "--data --cluster-size 5");
        assert_eq!(status().failures_tolerated(), 2);
        for (host, margin) in [(5, 1), (4, 0)] {
            cluster.leave(host);
            cluster.settle();
            let status = status();
            assert_eq!(
                (status.safe_deaths(), status.failures_tolerated()),
                (2, margin)
            );
        }
        let verdict = status().verdict();
        assert!(
            verdict.contains("one more failure would stop the store: bring back"),
            "{verdict}"
        );
    });
}

#[test]
fn one_dead_host_of_three_is_no_split_but_leaves_no_margin() {
    simulate(2, || {
        let cluster = Cluster::of(3, "");
        assert_eq!(status().verdict(), "settled, 3 copies; tolerates 1 failure");
        cluster.cut_power(3);
        cluster.settle();
        let verdict = status().verdict();
        assert!(
            verdict.starts_with("degraded: 1 of 3 members down"),
            "{verdict}"
        );
        assert!(
            verdict.contains("one more failure would stop it"),
            "{verdict}"
        );
    });
}

#[test]
fn nodes_that_cannot_reach_each_other_each_save_their_keys() {
    simulate(2, || {
        let cluster = Cluster::of(3, "");
        client(1).put(b"key", b"value").unwrap();
        cluster.spoil(&[1, 2, 3], &[1, 2, 3], Link::Drops);
        (1..=3).for_each(|host| cluster.interrupt(host));
        for host in 1..=3 {
            assert_eq!(cluster.wait_for_end(host), 4);
            assert!(has_logged(host, "saved 1 key to "));
        }
        let dump = "# storedump: begin\nkey\tvalue\n# storedump: end of 1 pairs\n";
        assert_eq!(saved_files(), [dump; 3]);
    });
}

#[test]
fn a_cluster_that_is_stopped_on_purpose_saves_no_file() {
    simulate(2, || {
        let cluster = Cluster::of(3, "");
        client(1).put(b"key", b"value").unwrap();
        (1..=3).for_each(|host| cluster.leave(host));
        assert_eq!(saved_files(), [""; 0]);
    });
}

#[test]
fn a_survivor_with_a_data_directory_saves_no_file() {
    simulate(1, || {
        let cluster = Cluster::of(3, "--data");
        client(1).put(b"key", b"value").unwrap();
        (2..=3).for_each(|host| cluster.cut_power(host));
        cluster.interrupt(1);
        cluster.wait_for_end(1);
        assert_eq!(saved_files(), [""; 0]);
    });
}

#[test]
fn a_node_that_is_out_of_service_saves_no_file_while_the_others_serve() {
    simulate(2, || {
        let trial = Trial::start(3, "");
        trial.take_out(CLOSED_PORT);
        sleep(ms(5_000));
        trial.cluster.leave(trial.bad);
        assert_eq!(saved_files(), [""; 0]);
    });
}

#[test]
fn a_node_that_is_out_of_service_saves_its_keys_if_the_healthy_members_are_lost() {
    simulate_seeds(2, |seed| {
        let trial = Trial::start([3, 5][seed as usize % 2], "");
        (0..20).for_each(|key| client(trial.bad).put(&[key], b"value").unwrap());
        trial.take_out(CLOSED_PORT);
        trial
            .healthy
            .iter()
            .for_each(|host| trial.cluster.cut_power(*host));
        sleep(ms(10_000));
        trial.cluster.interrupt(trial.bad);
        assert_eq!(trial.cluster.wait_for_end(trial.bad), 4);
        assert!(saved_files()[0].contains("\tvalue\n"));
    });
}
