//! Tests that nodes restart from their data directories with exactly the data that was acknowledged.
//!
//! With `STORE_LONG=1` there are many more rounds.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::common::checker::{CallError, KeyValueStore, Workload};
use crate::common::load::{machine, rounds, run_for_a_while};
use crate::common::network::free_port;
use crate::common::stores::{SETTLE_TIMEOUT, settle, stats};
use crate::common::{NodeProcess, ended, eventually, kill_at_once, run};
use parking_lot::Mutex;
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::location::Location;

/// Nodes with data directories. A node that has ended is None.
pub struct Durable {
    directory: tempfile::TempDir,
    ports: Vec<u16>,
    nodes: Vec<Option<NodeProcess>>,
}

impl Durable {
    /// Starts a network, and waits until it is settled.
    pub fn start(size: usize) -> Durable {
        let ports = (0..size).map(|_| free_port()).collect();
        let directory = tempfile::tempdir().unwrap();
        let nodes = (0..size).map(|_| None).collect();
        let mut stores = Durable {
            directory,
            ports,
            nodes,
        };
        stores.spawn(0, &["--bootstrap"]);
        let first = stores.node(0).at().to_owned();
        for index in 1..size {
            stores.spawn(index, &["--host", &first]);
        }
        stores.settle();
        stores
    }

    pub fn data(&self, index: usize) -> PathBuf {
        self.directory.path().join(index.to_string())
    }

    /// Starts a node, and waits until it serves calls.
    pub fn spawn(&mut self, index: usize, options: &[&str]) {
        let (port, data) = (self.ports[index].to_string(), self.data(index));
        let data = data.to_str().unwrap();
        let mut arguments = vec!["--advertise", "127.0.0.1", "--port", &port, "--data", data];
        arguments.extend(options);
        let mut node = NodeProcess::spawn("storeserver", &arguments);
        node.wait_until_it_serves();
        self.nodes[index] = Some(node);
    }

    pub fn node(&self, index: usize) -> &NodeProcess {
        self.nodes[index].as_ref().expect("a node that runs")
    }

    pub fn client(&self, index: usize) -> StoreClient {
        StoreClient::new(self.node(index).location.clone())
    }

    pub fn kill(&mut self, index: usize) {
        self.nodes[index].take().expect("a node that runs").kill();
    }

    pub fn kill_all(&mut self) {
        kill_at_once(self.nodes.iter_mut().flatten());
        self.nodes.iter_mut().for_each(|node| drop(node.take()));
    }

    pub fn settle(&self) {
        settle(self.nodes.iter().flatten());
    }

    /// Keys received since the node was started, by its log. There must be some.
    fn received(&self, index: usize) -> usize {
        self.node(index).wait_for("rebalance: received ");
        let lines = self.node(index).lines();
        let counts = lines
            .iter()
            .filter_map(|line| line.split_once("rebalance: received "));
        let counts = counts.filter_map(|(_, rest)| rest.split(' ').next()?.parse::<usize>().ok());
        counts.sum()
    }
}

/// A client that turns to another node after a failure, which does not count.
struct Patient {
    nodes: Arc<Mutex<Vec<Location>>>,
    at: usize,
    client: Option<StoreClient>,
}

impl Patient {
    fn call<T, E: ToString>(
        &mut self,
        call: impl Fn(&StoreClient) -> Result<T, E>,
    ) -> Result<T, CallError> {
        let nodes = self.nodes.lock().clone();
        let node = nodes[self.at % nodes.len()].clone();
        let client = self.client.get_or_insert_with(|| StoreClient::new(node));
        call(client).map_err(|e| {
            self.at += 1;
            self.client = None;
            std::thread::sleep(Duration::from_millis(10));
            CallError {
                is_expected: true,
                ..CallError::new(e)
            }
        })
    }
}

impl KeyValueStore for Patient {
    fn get(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, CallError> {
        self.call(|client| client.get(key))
    }

    fn put(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), CallError> {
        self.call(|client| match value {
            Some(value) => client.put(key, value).map(drop),
            None => client.delete(key).map(drop),
        })
    }
}

fn start_load(stores: &Durable, writers: usize) -> Workload {
    let nodes = stores
        .nodes
        .iter()
        .flatten()
        .map(|node| node.location.clone());
    let nodes = Arc::new(Mutex::new(nodes.collect::<Vec<_>>()));
    let next = std::cell::Cell::new(0);
    Workload::start("key", writers, writers, || {
        next.set(next.get() + 1);
        Patient {
            nodes: nodes.clone(),
            at: next.get(),
            client: None,
        }
    })
}

/// Stops the load, reads every key at every node, and checks that the store was linearizable.
fn finish(load: Workload, stores: &Durable) {
    let clients = stores.nodes.iter().flatten().map(|node| Patient {
        nodes: Arc::new(Mutex::new(vec![node.location.clone()])),
        at: 0,
        client: None,
    });
    let report = load.finish(clients);
    let (reads, writes, failed) = (report.reads, report.writes, report.failed);
    eprintln!("{reads} reads, {writes} writes, {failed} failed");
    assert!(report.is_clean(), "{}", report.problems.join("\n"));
}

pub fn put(client: &StoreClient, key: &str, value: &str) {
    client.put(key.as_bytes(), value.as_bytes()).unwrap();
}

/// Writes 500 keys and returns their value. It is so long that each node has far more than the 32 KiB
/// that are copied without a comparison, whatever its share of the ring.
fn put_enough_to_compare(client: &StoreClient, prefix: &str) -> String {
    let value = "old ".repeat(250);
    (0..500).for_each(|key| put(client, &format!("{prefix} {key}"), &value));
    value
}

pub fn value(client: &StoreClient, key: &str) -> Option<String> {
    let value = client.get(key.as_bytes()).unwrap();
    value.map(|value| String::from_utf8(value).unwrap())
}

#[test]
fn nodes_that_are_all_killed_at_once_have_all_that_was_acknowledged() {
    long_test!();
    let _machine = machine();
    let mut stores = Durable::start(5);
    let load = start_load(&stores, 4);
    for round in 0..rounds(2, 50) {
        run_for_a_while(&load);
        stores.kill_all();
        for nth in 0..5 {
            stores.spawn((nth * (1 + round % 4) + round) % 5, &[]);
        }
        stores.settle();
    }
    run_for_a_while(&load);
    finish(load, &stores);
}

#[test]
fn a_node_that_returns_copies_only_what_has_changed() {
    long_test!();
    let _machine = machine();
    let mut stores = Durable::start(4);
    let client = stores.client(0);
    let old = put_enough_to_compare(&client, "key");
    stores.settle();
    let held = stats(&stores.node(3).location).unwrap().keys.unwrap();
    assert!(held > 200, "{held} keys");
    stores.kill(3);
    for key in 0..10 {
        put(&client, &format!("key {key}"), "new");
        client
            .delete(format!("key {}", 10 + key).as_bytes())
            .unwrap();
    }
    stores.settle();
    stores.spawn(3, &[]);
    stores.settle();
    let (received, returned) = (stores.received(3), stores.client(3));
    assert!(received <= 20, "{received} keys were copied");
    for key in 0..30 {
        let expected = ["new", "", &old][key / 10];
        let found = value(&returned, &format!("key {key}")).unwrap_or_default();
        assert_eq!(found, expected, "key {key}");
    }
}

#[test]
fn a_network_waits_for_the_members_without_which_keys_may_be_missing() {
    long_test!();
    let _machine = machine();
    let mut stores = Durable::start(5);
    for key in 0..100 {
        put(&stores.client(0), &format!("key {key}"), "value");
    }
    stores.kill_all();
    stores.spawn(0, &[]);
    stores.spawn(3, &[]);
    let missing = format!("127.0.0.1:{}", stores.ports[4]);
    eventually("the missing member is named", SETTLE_TIMEOUT, || {
        let mut lines = stores.node(0).lines().into_iter();
        lines.any(|line| line.contains("cannot reach a majority") && line.contains(&missing))
    });
    stores.node(3).wait_for("cannot reach a majority");
    let refused = stores.client(3).get(b"key 1").unwrap_err().to_string();
    assert!(refused.contains("cannot reach a majority"), "{refused}");
    let status = run("storestatus", &["-h", stores.node(0).at()]);
    let table = String::from_utf8_lossy(&status.stdout);
    let waiting = table.lines().filter(|line| line.contains("  no quorum  "));
    let with_keys = waiting.filter(|line| line.split_whitespace().nth(5) != Some("0"));
    assert_eq!(with_keys.count(), 2, "{table}");
    let verdict = table.lines().last().unwrap();
    assert!(
        verdict.starts_with("split: ") && verdict.contains(&missing),
        "{verdict}"
    );
    let says = |text| stores.node(0).says(text);
    assert!(says("Returning to the cluster diststore.Store/") && !says("Initiating"));
    // Two of five are missing for good.
    stores.spawn(2, &[]);
    stores.settle();
    for key in 0..100 {
        let found = value(&stores.client(3), &format!("key {key}"));
        assert_eq!(found.as_deref(), Some("value"));
    }
    stores.kill_all();
    stores.spawn(2, &["--force-bootstrap"]);
    stores.settle();
    let found = (0..100).filter(|key| value(&stores.client(2), &format!("key {key}")).is_some());
    assert!(found.count() > 90, "three nodes had all keys");
}

#[test]
fn a_rolling_restart_fails_no_call_and_copies_nothing_twice() {
    long_test!();
    let _machine = machine();
    let mut stores = Durable::start(5);
    put_enough_to_compare(&stores.client(0), "more");
    let load = start_load(&stores, 2);
    run_for_a_while(&load);
    for index in 0..5 {
        let mut node = stores.nodes[index].take().unwrap();
        assert!(node.interrupt().success());
        run_for_a_while(&load);
        stores.spawn(index, &[]);
        stores.settle();
        let (received, keys) = (stores.received(index), load.keys());
        assert!(
            received <= keys + 50,
            "node {index} copied {received} keys, {keys} change"
        );
    }
    finish(load, &stores);
    for key in 0..500 {
        assert!(value(&stores.client(2), &format!("more {key}")).is_some());
    }
}

#[test]
fn no_key_counts_as_missing_while_all_its_replicas_on_this_host_have_crashed() {
    long_test!();
    let mut stores = Durable::start(5);
    let keys: Vec<String> = (0..100).map(|nth| format!("count{nth}")).collect();
    let client = stores.client(0);
    for key in &keys {
        client.put(key.as_bytes(), b"1000").unwrap();
    }
    let crash = |stores: &mut Durable| {
        kill_at_once(stores.nodes[2..].iter_mut().flatten());
        stores.nodes[2..].fill_with(|| None);
        let is_stopped =
            |index| stats(&stores.node(index).location).unwrap().is_stopped == Some(true);
        eventually("the survivors stop", SETTLE_TIMEOUT, || {
            (0..2).all(is_stopped)
        });
    };

    crash(&mut stores);
    assert!(client.increment(keys[0].as_bytes(), 1, None).is_err());
    let first = stores.node(0).at().to_owned();
    let status = String::from_utf8(run("storestatus", &["-h", &first]).stdout).unwrap();
    assert!(status.contains("3 of 5 members out of reach"), "{status}");
    (2..5).for_each(|index| stores.spawn(index, &[]));
    stores.settle();
    for key in &keys {
        assert_eq!(client.get(key.as_bytes()).unwrap().unwrap(), b"1000");
    }

    crash(&mut stores);
    let declare = |ports: &[u16]| {
        let gone = Vec::from_iter(ports.iter().map(|port| format!("127.0.0.1:{port}")));
        let output = run(
            "storestatus",
            &["-h", &first, "--declare-gone", &gone.join(",")],
        );
        output.status.code()
    };
    assert_eq!(declare(&stores.ports[2..4]), Some(1));
    stores.node(0).wait_for("refuses requests for those keys");
    // An address without a member is an error, which does not hold up the next one.
    assert_eq!(declare(&[1, stores.ports[4]]), Some(2));
    stores.settle();
    assert!(keys.iter().all(|key| client.get(key.as_bytes()).is_ok()));
}

#[test]
fn a_restart_after_a_clean_stop_logs_no_warning() {
    let mut stores = Durable::start(1);
    stores.client(0).put(b"key", b"value").unwrap();
    stores.nodes[0].take().unwrap().interrupt();
    stores.spawn(0, &["--bootstrap"]);
    stores.settle();
    assert!(!stores.node(0).says("WARN"), "{:?}", stores.node(0).lines());
}

#[test]
fn a_cluster_shrinks_to_one_node_that_keeps_all_keys_and_restarts_alone() {
    let _machine = machine();
    let mut stores = Durable::start(3);
    let client = StoreClient::new(stores.node(2).location.clone());
    let keys = Vec::from_iter((0..50).map(|number| format!("key {number}").into_bytes()));
    keys.iter().for_each(|key| client.put(key, key).unwrap());
    for (index, verdict) in [(0, "2 of 3 copies"), (1, "1 of 3 copies")] {
        let output = run("storestatus", &["--retire", stores.node(index).at()]);
        let table = String::from_utf8_lossy(&output.stdout);
        assert_eq!(ended(&output), (Some(0), String::new()), "{table}");
        assert!(
            table.contains(&format!("\nsettled, but {verdict}")),
            "{table}"
        );
        assert!(stores.nodes[index].take().unwrap().wait().success());
    }
    let (status, error) = ended(&run("storestatus", &["--retire", stores.node(2).at()]));
    assert_eq!(status, Some(4), "{error}");
    assert!(error.contains("no other member could take over"), "{error}");

    let mut last = stores.nodes[2].take().unwrap();
    last.kill();
    let (_, error) = ended(&run("storestatus", &["--retire", last.at()]));
    assert!(error.contains("use --declare-gone"), "{error}");
    stores.spawn(2, &[]);
    for key in &keys {
        assert_eq!(client.get(key).unwrap().as_ref(), Some(key));
    }
}

#[test]
fn a_node_does_not_retire_just_after_another_one_has_hung() {
    let _machine = machine();
    let stores = Durable::start(3);
    stores.node(2).signal("STOP");
    let (status, error) = ended(&run("storestatus", &["--retire", stores.node(1).at()]));
    assert_eq!(status, Some(4), "{error}");
    stores.node(2).signal("CONT");
    stores.settle();
}
