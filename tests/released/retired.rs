//! Tests that store nodes of version 0.1.2 and earlier are refused, and that both ways to upgrade them work.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;
use thrifty_p2p::client::StoreClient;

use crate::commands::{A4B07B1, E285748, RETIRED, released, start, today};
use crate::common::network::free_port;
use crate::common::stores::{settle, stats};
use crate::common::{NodeProcess, SOON, eventually, run};

const ADVICE: &str = "upgrade through version 0.1.3 (e285748), or stop all nodes";
const MODES: [&str; 2] = ["continue", "stop"];
const KEYS: u8 = 20;

/// The ports and data directories of up to four nodes.
struct Site {
    directory: TempDir,
    ports: [u16; 4],
    on_split: &'static str,
    /// If false, each key has a single copy in memory.
    is_durable: bool,
}

impl Site {
    fn new(on_split: &'static str) -> Site {
        Site {
            directory: tempfile::tempdir().unwrap(),
            ports: [(); 4].map(|()| free_port()),
            on_split,
            is_durable: true,
        }
    }

    /// Starts the node `index`, which joins through the node `via`, or bootstraps if that is itself.
    fn spawn(&self, commands: &Path, index: usize, via: usize) -> NodeProcess {
        let mut command = Command::new(commands.join("storeserver"));
        command.args(["--advertise=127.0.0.1", "--on-split", self.on_split]);
        command.arg(format!("--port={}", self.ports[index]));
        if self.is_durable {
            let directory = self.directory.path().join(index.to_string());
            command.arg("--data").arg(directory);
        } else {
            command.arg("--replicas=1");
        }
        if via == index {
            command.arg("--bootstrap");
        } else {
            command.arg(format!("-h127.0.0.1:{}", self.ports[via]));
        }
        NodeProcess::spawn_command(command, format!("node {index} of {commands:?}"))
    }

    fn start(&self, commands: &Path, index: usize, via: usize) -> NodeProcess {
        let mut node = self.spawn(commands, index, via);
        node.wait_until_it_serves();
        node
    }

    /// Returns the first two nodes of a cluster whose third was killed before the key 0 was deleted.
    fn without_third_node(&self, commands: &Path) -> Vec<NodeProcess> {
        let mut nodes = Vec::new();
        for index in 0..3 {
            nodes.push(self.start(commands, index, 0));
            settle(&nodes);
        }
        let client = StoreClient::new(nodes[0].location.clone());
        (0..KEYS).for_each(|key| client.put(&[key], b"").unwrap());
        nodes.remove(2).kill();
        settle(&nodes);
        client.delete(&[0]).unwrap();
        nodes
    }

    /// Restarts the first two nodes one after the other with these `commands`.
    fn roll(&self, nodes: &mut [NodeProcess], commands: &Path) {
        for index in 0..2 {
            assert!(nodes[index].interrupt().success());
            nodes[index] = self.start(commands, index, 1 - index);
            settle(&*nodes);
        }
    }

    fn third_state(&self) -> Vec<u8> {
        fs::read(self.directory.path().join("2/node.json")).unwrap()
    }

    fn assert_third_rejoins(&self, mut nodes: Vec<NodeProcess>, commands: &Path) {
        nodes.push(self.start(commands, 2, 0));
        settle(&nodes);
        let client = StoreClient::new(nodes[2].location.clone());
        for key in 0..KEYS {
            assert_eq!(client.get(&[key]).unwrap().is_some(), key > 0);
        }
    }
}

#[test]
fn a_new_node_and_a_retired_one_refuse_each_other_whichever_joins() {
    for (commit, on_split) in RETIRED.into_iter().zip(MODES.repeat(2)) {
        let Some(old) = released(commit) else { return };
        for (runs, joins) in [(&*old, today()), (today(), &*old)] {
            let site = Site::new(on_split);
            let first = site.start(runs, 0, 0);
            settle([&first]);
            let mut second = site.spawn(joins, 1, 0);
            second.wait_for(ADVICE);
            assert!(!second.wait().success());
            assert!(!first.says("added 127.0.0.1"));
        }
    }
}

#[test]
fn a_directory_stays_unchanged_if_its_node_has_another_release_than_its_cluster() {
    let Some(old) = released(A4B07B1) else { return };
    for on_split in MODES {
        for (runs, returns) in [(&*old, today()), (today(), &*old)] {
            let site = Site::new(on_split);
            let nodes = site.without_third_node(runs);
            let state = || {
                (
                    site.third_state(),
                    stats(&nodes[0].location).unwrap().placement_id,
                )
            };
            let before = state();
            let refused = site.spawn(returns, 2, 0);
            refused.wait_for(ADVICE);
            assert!(state() == before);
            // If it dies before a member has learned its version, that member treats it like any joiner that crashes.
            drop(refused);
            site.assert_third_rejoins(nodes, runs);
        }
    }
}

#[test]
fn a_cluster_upgrades_through_e285748_although_a_member_misses_both_steps() {
    let (Some(old), Some(between)) = (released(A4B07B1), released(E285748)) else {
        return;
    };
    for on_split in MODES {
        let site = Site::new(on_split);
        let mut nodes = site.without_third_node(&old);
        site.roll(&mut nodes, &between);
        site.roll(&mut nodes, today());
        site.assert_third_rejoins(nodes, today());
    }
}

#[test]
fn a_cluster_stops_and_starts_with_the_new_version_although_a_member_is_away() {
    for (commit, on_split) in RETIRED.into_iter().zip(MODES.repeat(2)) {
        let Some(old) = released(commit) else { return };
        let site = Site::new(on_split);
        for mut node in site.without_third_node(&old) {
            node.interrupt();
        }
        let nodes = vec![site.start(today(), 0, 1), site.start(today(), 1, 0)];
        settle(&nodes);
        site.assert_third_rejoins(nodes, today());
    }
}

#[test]
fn a_retired_node_exits_if_e285748_lets_it_in_beside_a_new_node() {
    let (Some(old), Some(between)) = (released(A4B07B1), released(E285748)) else {
        return;
    };
    for on_split in MODES {
        let site = Site::new(on_split);
        let nodes = [site.start(&between, 0, 0), site.start(today(), 1, 0)];
        settle(&nodes);
        let mut third = site.spawn(&old, 2, 0);
        third.wait_for(ADVICE);
        assert!(!third.wait().success());
        settle(&nodes);
    }
}

#[test]
fn a_new_node_and_a_retired_one_do_not_both_stay_if_the_retired_one_hangs_during_the_join() {
    let (Some(old), Some(between)) = (released(A4B07B1), released(E285748)) else {
        return;
    };
    for on_split in MODES {
        let site = Site::new(on_split);
        let mut nodes = vec![site.start(&between, 0, 0), site.start(&old, 1, 0)];
        settle(&nodes);
        nodes[1].signal("STOP");
        nodes.push(site.start(today(), 2, 0));
        nodes[1].signal("CONT");
        // It is the new node, unless the retired one has been declared down and must join again.
        eventually("one of the two exits", SOON, || {
            nodes.retain_mut(|node| node.try_wait().is_none() || !node.says(ADVICE));
            nodes.len() == 2
        });
        settle(&nodes);
    }
}

/// Pauses the node, and waits until `witness` has taken it off the ring.
fn pause(node: &NodeProcess, witness: &NodeProcess) {
    let placement_of = |node: &NodeProcess| stats(&node.location).unwrap().placement_id;
    let mut before = None;
    eventually("both have the same placement", SOON, || {
        before = placement_of(witness);
        before == placement_of(node)
    });
    node.signal("STOP");
    eventually("the placement changes", SOON, || {
        placement_of(witness) != before
    });
}

/// Lets a node join e285748 while a member of an incompatible release is away, and then follows the guide's steps.
fn assert_only_copies_survive(returns: &Path, joins: &Path, on_split: &'static str) {
    let Some(between) = released(E285748) else {
        return;
    };
    let site = Site {
        is_durable: false,
        ..Site::new(on_split)
    };
    let mut nodes = Vec::new();
    for (index, commands) in [&between, &between, returns].into_iter().enumerate() {
        nodes.push(site.start(commands, index, 0));
        settle(&nodes);
    }
    let client = StoreClient::new(nodes[0].location.clone());
    (0..=u8::MAX).for_each(|key| client.put(&[key], b"").unwrap());

    pause(&nodes[2], &nodes[0]);
    let mut joiner = site.start(joins, 3, 0);
    eventually("the joiner serves", SOON, || {
        stats(&joiner.location).is_some_and(|stats| stats.serving == Some(true))
    });
    nodes[2].signal("CONT");
    eventually("the new node names the choices", SOON, || {
        assert!(nodes[2].try_wait().is_none(), "the only copies are lost");
        nodes[2].says("Both stay") || joiner.says("Both stay")
    });

    pause(&nodes[2], &nodes[0]);
    if on_split == "stop" {
        joiner.kill();
    } else {
        assert!(joiner.interrupt().success());
    }
    nodes[2].signal("CONT");
    settle(&nodes);
    for key in 0..=u8::MAX {
        assert!(client.get(&[key]).unwrap().is_some(), "{key} is lost");
    }
}

#[test]
fn a_new_node_keeps_its_only_copies_if_a_retired_one_has_joined_in_its_absence() {
    long_test!();
    let Some(old) = released(A4B07B1) else { return };
    for on_split in MODES {
        assert_only_copies_survive(today(), &old, on_split);
    }
}

#[test]
fn a_retired_node_keeps_its_only_copies_if_a_new_one_has_joined_in_its_absence() {
    long_test!();
    for (commit, on_split) in RETIRED.into_iter().zip(["continue", "continue", "stop"]) {
        let Some(old) = released(commit) else { return };
        assert_only_copies_survive(&old, today(), on_split);
    }
}

#[test]
fn location_nodes_of_all_releases_form_one_cluster() {
    let mut nodes = vec![start(
        today().join("location"),
        &["--port=0", "--bootstrap"],
    )];
    for commit in RETIRED.into_iter().chain([E285748]) {
        let Some(old) = released(commit) else { return };
        nodes.push(start(
            old.join("location"),
            &["--port=0", "-h", nodes[0].at()],
        ));
    }
    eventually("all are members", SOON, || {
        let status = run("locationstatus", &["-h", nodes[0].at()]);
        let table = String::from_utf8(status.stdout).unwrap();
        status.status.success() && nodes.iter().all(|node| table.contains(node.at()))
    });
}
