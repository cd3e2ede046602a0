//! Do nodes with a data directory come back with what was acknowledged, and with nothing else?
//!
//! With `STORE_LONG=1` there are many more rounds.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::common::checker::{CallError, KeyValueStore, Workload};
use crate::common::load::{machine, rounds, run_for_a_while};
use crate::common::network::free_port;
use crate::common::stores::{SETTLE_TIMEOUT, settle, stats};
use crate::common::{NodeProcess, eventually, kill_at_once, run};
use parking_lot::Mutex;
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::diststore::{self, StoreSyncClient, TStoreSyncClient, Write};
use thrifty_p2p::location::Location;
use thrifty_p2p::rpc::dialer::call;
use thrifty_p2p::store::durable::engine::{Engine, Fjall, MEMTABLE, SyncMode};
use thrifty_p2p::store::durable::row::Change;
use thrifty_p2p::store::once::recent_writes::{WriteId, WriteOutcome};
use thrifty_p2p::store::placement::Key;
use thrifty_p2p::store::versions::Entry;

/// Nodes with data directories. A node that has ended is None.
pub struct Durable {
    directory: tempfile::TempDir,
    ports: Vec<u16>,
    nodes: Vec<Option<NodeProcess>>,
}

impl Durable {
    /// Starts a network, and waits until it is settled.
    pub fn start(size: usize) -> Durable {
        Durable::start_with(size, &[])
    }

    /// [`start`](Durable::start) with these options.
    fn start_with(size: usize, options: &[&str]) -> Durable {
        let ports = (0..size).map(|_| free_port()).collect();
        let directory = tempfile::tempdir().unwrap();
        let nodes = (0..size).map(|_| None).collect();
        let mut stores = Durable {
            directory,
            ports,
            nodes,
        };
        stores.spawn(0, &[&["--bootstrap"], options].concat());
        let first = stores.node(0).at().to_owned();
        for index in 1..size {
            stores.spawn(index, &[&["--host", &first], options].concat());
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

/// Adds a row to the directory of a node that has ended.
fn append(data: &Path, change: Change) {
    let engine = Fjall::open(&data.join("rows"), SyncMode::Always, MEMTABLE).unwrap();
    engine.append(vec![change]).unwrap();
    engine.sync().unwrap();
}

#[test]
fn a_key_that_the_network_has_forgotten_does_not_come_back() {
    long_test!();
    let _machine = machine();
    let mut stores = Durable::start(3);
    put(&stores.client(0), "key", "value");
    stores.kill(2);
    // As a node would have it that was away when the key was deleted, for longer than the deletion
    // is remembered.
    let entry = Entry {
        version: 1 << 60,
        value: Some(b"old".to_vec().into()),
    };
    let change = Change::write(Key::new(b"forgotten"), &entry, None);
    append(&stores.data(2), change);
    stores.settle();
    stores.spawn(2, &[]);
    stores.settle();
    for index in 0..3 {
        assert_eq!(value(&stores.client(index), "forgotten"), None);
        assert_eq!(
            value(&stores.client(index), "key").as_deref(),
            Some("value")
        );
    }
    stores.kill_all();
    (0..3).for_each(|index| stores.spawn(index, &[]));
    stores.settle();
    assert_eq!(
        value(&stores.client(2), "forgotten"),
        None,
        "it is still on the disk"
    );
}

/// The write of "key" with that id, as another attempt sends it.
fn repeated_write(value: &str) -> Write {
    let (key, value) = (b"key".to_vec(), value.as_bytes().to_vec());
    let id = diststore::WriteId::new(7, 1, None);
    Write::new(key, value, id, true, None, 0, None, None)
}

/// What the node at `index` replies to that write for a process that has that generation.
fn write_at(stores: &Durable, index: usize, value: &str, generation: i64) -> i64 {
    let at = &stores.node(index).location;
    let write = |node: &mut StoreSyncClient<_, _>| {
        node.write_as_primary(vec![repeated_write(value)], generation)
    };
    let reply = call(StoreSyncClient::new, at, write).unwrap();
    reply.results.unwrap()[0].version.unwrap()
}

#[test]
fn a_write_that_only_the_disk_of_its_primary_has_is_not_acknowledged() {
    let _machine = machine();
    let mut stores = Durable::start(3);
    put(&stores.client(0), "other", "value");
    stores.kill(2);
    // As a node leaves it that dies before any other owner has the write.
    let millis = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let version = (millis.as_millis() as i64) << 20;
    let entry = Entry {
        version,
        value: Some(b"lost".to_vec().into()),
    };
    let outcome = WriteOutcome {
        version,
        ..WriteOutcome::default()
    };
    let id = WriteId {
        origin: 7,
        number: 1,
    };
    let change = Change::write(Key::new(b"key"), &entry, Some((id, outcome)));
    append(&stores.data(2), change);
    stores.spawn(2, &[]);
    let reply = write_at(&stores, 2, "lost", 1);
    assert!(reply < 0, "acknowledged with version {reply}");
    stores.settle();
    assert_eq!(value(&stores.client(0), "key"), None);
}

#[test]
fn a_write_that_is_repeated_after_all_nodes_were_restarted_does_not_run_again() {
    let _machine = machine();
    let mut stores = Durable::start(3);
    let topology = call(StoreSyncClient::new, &stores.node(0).location, |node| {
        node.topology()
    });
    let members = topology.unwrap().members.unwrap();
    let owner = stores.client(0).owner(b"key").unwrap();
    let primary = (0..3).find(|index| stores.node(*index).location == owner);
    let primary = primary.unwrap();
    let is_primary = |node: &&diststore::NodeId| {
        let location = node.location.as_ref().unwrap();
        Location::try_from(location).unwrap() == owner
    };
    let generation = members.iter().find(is_primary).unwrap().generation.unwrap();
    let version = write_at(&stores, primary, "first", generation);
    assert!(version > 0);
    stores.kill_all();
    (0..3).for_each(|index| stores.spawn(index, &[]));
    eventually("it is known", SETTLE_TIMEOUT, || {
        write_at(&stores, primary, "second", generation) == version
    });
    assert_eq!(value(&stores.client(0), "key").as_deref(), Some("first"));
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
        lines.any(|line| line.contains("waits for more") && line.contains(&missing))
    });
    let refused = stores.client(3).get(b"key 1").unwrap_err().to_string();
    assert!(
        refused.contains("waits for more of its members"),
        "{refused}"
    );
    let status = run("storestatus", &["-h", stores.node(0).at()]);
    let table = String::from_utf8_lossy(&status.stdout);
    let waiting = table.lines().filter(|line| line.contains("  waiting  "));
    let with_keys = waiting.filter(|line| line.split_whitespace().nth(4) != Some("0"));
    assert_eq!(with_keys.count(), 2, "{table}");
    let verdict = table.lines().last().unwrap();
    assert!(
        verdict.starts_with("waiting to start again from the disks: start 127.0.0.1:")
            && verdict.contains(&missing),
        "{verdict}"
    );
    let says = |text| stores.node(0).says(text);
    assert!(says("Returning to the network diststore.Store/") && !says("Initiating"));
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

/// Writes a hundred keys.
fn put_all(stores: &Durable) {
    for key in 0..100 {
        put(&stores.client(0), &format!("key {key}"), "value");
    }
    stores.settle();
}

/// How many of them a node returns.
fn found(stores: &Durable, index: usize) -> usize {
    let client = stores.client(index);
    let keys = (0..100).filter(|key| value(&client, &format!("key {key}")).is_some());
    keys.count()
}

#[test]
fn keys_of_which_no_owner_was_left_come_back_with_a_directory() {
    long_test!();
    let _machine = machine();
    // Each death loses the only copy of some keys; three of five nodes the copies of others.
    for (size, copies, dead) in [(2, "1", 1..2), (5, "3", 2..5)] {
        let mut stores = Durable::start_with(size, &["--replicas", copies]);
        put_all(&stores);
        kill_at_once(stores.nodes[dead.clone()].iter_mut().flatten());
        stores.nodes[dead.clone()].fill_with(|| None);
        stores.settle();
        let left = found(&stores, 0);
        assert!(left < 100, "the dead had copies of all {left} keys");
        dead.for_each(|index| stores.spawn(index, &[]));
        stores.settle();
        assert_eq!(found(&stores, 0), 100, "with {copies} copies");
    }
}

#[test]
fn after_an_orderly_stop_any_node_can_be_forced_to_go_on() {
    long_test!();
    let _machine = machine();
    let mut stores = Durable::start(3);
    put_all(&stores);
    for index in 0..3 {
        let mut node = stores.nodes[index].take().unwrap();
        assert!(node.interrupt().success());
    }
    // The last one, which knows that it was the last, does not return.
    stores.spawn(1, &["--force-bootstrap"]);
    stores.settle();
    assert_eq!(found(&stores, 1), 100);
    stores.spawn(0, &[]);
    stores.settle();
    assert_eq!(found(&stores, 0), 100);
}

#[test]
fn a_node_that_died_before_the_others_waits_for_them() {
    let _machine = machine();
    let mut stores = Durable::start(2);
    put(&stores.client(0), "key", "old");
    stores.kill(1);
    stores.settle();
    put(&stores.client(0), "key", "new");
    stores.kill(0);
    stores.spawn(1, &[]);
    stores.node(1).wait_for("waits for more of its members");
    stores.spawn(0, &[]);
    stores.settle();
    assert_eq!(value(&stores.client(1), "key").as_deref(), Some("new"));
}

#[test]
fn a_node_is_the_same_at_another_port() {
    let _machine = machine();
    let mut stores = Durable::start(3);
    put(&stores.client(0), "key", "value");
    stores.kill_all();
    stores.ports = (0..3).map(|_| free_port()).collect();
    stores.spawn(0, &[]);
    let first = stores.node(0).at().to_owned();
    stores.spawn(1, &["--host", &first]);
    stores.spawn(2, &["--host", &first]);
    stores.settle();
    for index in 0..3 {
        assert_eq!(
            value(&stores.client(index), "key").as_deref(),
            Some("value")
        );
    }
}

#[test]
fn the_last_node_that_leaves_keeps_its_keys() {
    let _machine = machine();
    let mut stores = Durable::start(2);
    put(&stores.client(0), "key", "value");
    for index in 0..2 {
        let mut node = stores.nodes[index].take().unwrap();
        assert!(node.interrupt().success());
    }
    stores.spawn(1, &[]);
    eventually("the key is there", SETTLE_TIMEOUT, || {
        stores
            .client(1)
            .get(b"key")
            .is_ok_and(|value| value == Some(b"value".to_vec()))
    });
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
fn a_node_that_returns_keeps_calls_waiting_until_it_has_heard_the_others() {
    let mut stores = Durable::start(2);
    put(&stores.client(0), "key", "value");
    stores.kill(1);
    stores.settle();
    stores.node(0).signal("STOP");
    let began = std::time::Instant::now();
    stores.spawn(1, &[]);
    let client = stores.client(1);
    let reader = std::thread::spawn(move || (client.get(b"key"), began.elapsed()));
    // The other node is slow.
    std::thread::sleep(Duration::from_millis(300));
    stores.node(0).signal("CONT");
    match reader.join().unwrap() {
        (Ok(found), _) => assert_eq!(found, Some(b"value".to_vec())),
        (Err(e), took) => assert!(took >= Duration::from_secs(3), "after {took:?}: {e}"),
    }
}
