//! Tests that clients keep working in the children of a process that forks, and lose no acknowledged write.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::{Command, exit};

use fork::{Fork, fork, waitpid};

use crate::common::{NodeProcess, ended};
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::client::ring::{Mutation, RingClient};
use thrifty_p2p::location::Location;
use thrifty_p2p::protocol::placement::Key;

/// Names the node to the process that forks, which runs the same test.
const NODE: &str = "NODE_OF_A_PROCESS_THAT_FORKS";

/// Longer than a test that succeeds, in seconds. Then the process ends with all that it has forked.
const TIMEOUT: &str = "30";

const WORKERS: usize = 4;

#[test]
fn forked_workers_go_on_with_the_clients_of_their_parent_and_lose_no_write() {
    if let Ok(node) = std::env::var(NODE) {
        return run_workers(&node.parse().unwrap());
    }
    let node = NodeProcess::start_bootstrap("storeserver");
    // Other tests run in this process, and may have locked what a child needs.
    let mut alone = Command::new("timeout");
    alone.arg(TIMEOUT).arg(std::env::current_exe().unwrap());
    let name = "forks::forked_workers_go_on_with_the_clients_of_their_parent_and_lose_no_write";
    alone.args(["--exact", name, "--nocapture"]);
    let output = alone.env(NODE, node.at()).output().unwrap();
    let (status, errors) = ended(&output);
    assert_eq!(status, Some(0), "{errors}");
    let client = StoreClient::new(node.location.clone());
    let keys = (0..=WORKERS).flat_map(keys_of);
    let missing = keys.filter(|key| client.get(key.as_bytes()).unwrap().is_none());
    assert_eq!(missing.collect::<Vec<_>>(), Vec::<String>::new());
}

fn keys_of(worker: usize) -> impl Iterator<Item = String> {
    (0..50).map(move |number| format!("worker {worker} key {number}"))
}

/// Writes and reads with both clients. The parent has used them before.
fn work(clients: &(StoreClient, RingClient), worker: usize) {
    let (store, ring) = clients;
    for key in keys_of(worker) {
        let (key, value) = (key.as_bytes(), format!("of {key}").into_bytes());
        if value.len() % 2 == 0 {
            store.put(key, &value).unwrap();
        } else {
            ring.put(key, &value).unwrap();
        }
        assert!(store.get(key).unwrap().as_ref() == Some(&value));
        assert!(ring.get(key).unwrap().as_ref() == Some(&value));
    }
    // In several messages. The thread that sends the last ones waits for more for a while.
    let keys: Vec<String> = (0..8).map(|n| format!("large {worker} {n}")).collect();
    let large = |key| -> Mutation<'_> { (Key::new(key), Some(vec![b'v'; 100_000].into())) };
    let writes: Vec<_> = keys.iter().map(|key| large(key.as_bytes())).collect();
    assert_eq!(ring.write_many(&writes).unwrap(), [false; 8]);
}

fn run_workers(node: &Location) {
    let clients = (
        StoreClient::new(node.clone()),
        RingClient::connect(node).unwrap(),
    );
    work(&clients, 0);
    let start = |worker| match fork().unwrap() {
        Fork::Parent(id) => id,
        Fork::Child => {
            let done = catch_unwind(AssertUnwindSafe(|| work(&clients, worker)));
            exit(i32::from(done.is_err()));
        }
    };
    let workers: Vec<_> = (1..=WORKERS).map(start).collect();
    let statuses: Vec<_> = workers.into_iter().map(|id| waitpid(id).unwrap()).collect();
    assert_eq!(statuses, [0; WORKERS]);
    assert!(clients.1.get(b"large 0 7").unwrap().is_some());
}
