//! Do values that expire go once, at their time, wherever they are?

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use thrifty_p2p::client::ring::RingClient;
use thrifty_p2p::client::{Conditional, StoreClient};
use thrifty_p2p::location::Location;
use thrifty_p2p::rpc::dialer::Dialer;

use crate::common::network::free_port;
use crate::common::stores::{Stores, stats};
use crate::common::{NodeProcess, SOON, eventually, run, run_with_input};

const HOUR: Duration = Duration::from_secs(3600);

/// How far the clocks of two nodes may differ: each keeps the network's time to 50 ms, plus a call.
const CLOCK_ERROR: Duration = Duration::from_millis(150);

/// A key whose value expires between these instants: when its primary executes the write, it adds
/// the time to live to its clock.
struct Expiring {
    key: String,
    earliest: Instant,
    latest: Instant,
}

/// Writes so many keys, each of which lives somewhat longer than the one before.
fn write(client: &StoreClient, count: u32) -> Vec<Expiring> {
    let write = |number| {
        let key = format!("key {number}");
        let ttl = Duration::from_secs(2) + number * Duration::from_millis(60);
        let earliest = Instant::now() + ttl - CLOCK_ERROR;
        let written = client.put_expiring(key.as_bytes(), b"value", ttl, None);
        assert!(matches!(written.unwrap(), Conditional::Written(_)));
        let latest = Instant::now() + ttl + CLOCK_ERROR;
        Expiring {
            key,
            earliest,
            latest,
        }
    };
    (0..count).map(write).collect()
}

/// Reads the keys until all are gone. Each value must be there until its time, and never after.
/// Calls that fail count for nothing.
fn watch(client: &StoreClient, keys: &[Expiring]) {
    let mut gone = BTreeSet::new();
    eventually("all values expire", 3 * SOON, || {
        for Expiring {
            key,
            earliest,
            latest,
        } in keys
        {
            let began = Instant::now();
            match client.get(key.as_bytes()) {
                Ok(Some(_)) => {
                    assert!(!gone.contains(key), "{key} has come back");
                    assert!(began <= *latest, "{key} is read {:?} late", began - *latest);
                }
                Ok(None) => {
                    let early = earliest.saturating_duration_since(Instant::now());
                    assert!(early.is_zero(), "{key} has gone {early:?} early");
                    gone.insert(key);
                }
                Err(_) => (),
            }
        }
        gone.len() == keys.len()
    });
}

#[test]
fn each_value_goes_at_its_time_while_nodes_die_join_and_start_again() {
    let mut stores = Stores::start(4, &["--replicas", "3"]);
    let nodes = stores.nodes.iter().map(|node| node.location.clone());
    let nodes: Vec<Location> = nodes.collect();
    let client = |first: usize| {
        let mut nodes = nodes.clone();
        nodes.rotate_left(first);
        StoreClient::of(Dialer::default(), nodes)
    };
    client(0).put(b"stays", b"value").unwrap();
    let keys = write(&client(0), 100);
    thread::scope(|scope| {
        for first in 0..3 {
            let (client, keys) = (&client, &keys);
            scope.spawn(move || watch(&client(first), keys));
        }
        let killed = stores.kill(3);
        let joiner = stores.spawn_joiner();
        stores.admit(joiner);
        stores.restart(&killed);
        stores.kill(2);
    });
    assert_eq!(client(0).get(b"stays").unwrap(), Some(b"value".to_vec()));
}

#[test]
fn values_that_nobody_reads_are_deleted_too_and_no_others() {
    let stores = Stores::start(2, &[]);
    let ring = RingClient::connect(&stores.nodes[0].location).unwrap();
    for number in 0..100 {
        let ttl = if number < 90 {
            Duration::from_millis(1)
        } else {
            HOUR
        };
        let key = format!("key {number}");
        ring.put_expiring(key.as_bytes(), b"value", ttl).unwrap();
    }
    thread::sleep(CLOCK_ERROR);
    assert_eq!(ring.count(b"").unwrap(), 10, "a listing has no expired key");
    eventually("the values are deleted", SOON, || {
        let keys = |node: &NodeProcess| stats(&node.location)?.keys;
        stores.nodes.iter().all(|node| keys(node) == Some(10))
    });
}

#[test]
fn a_lock_that_expires_can_be_taken_at_once_by_whoever_wants_it() {
    let stores = Stores::start(3, &[]);
    let clients = stores.clients();
    let lock = |client: &StoreClient, ttl| client.put_expiring(b"lock", b"", ttl, Some(0)).unwrap();
    let ttl = Duration::from_secs(2);
    let began = Instant::now();
    let Conditional::Written(version) = lock(&clients[0], ttl) else {
        panic!("nobody has it");
    };
    let written = Instant::now();
    let second = lock(&clients[1], Duration::from_millis(1));
    if began.elapsed() < ttl - CLOCK_ERROR {
        assert_eq!(second, Conditional::Differs(version));
    }
    thread::sleep(ttl.saturating_sub(written.elapsed()) + CLOCK_ERROR);
    let third = lock(&clients[2], HOUR);
    assert!(matches!(third, Conditional::Written(_)), "{third:?}");
    let held = clients[0].read(b"lock").unwrap();
    assert!(held.expires_at.is_some(), "it expires in an hour");
}

#[test]
fn a_restart_and_a_dump_keep_the_time_at_which_a_value_expires() {
    let data = tempfile::tempdir().unwrap();
    let (port, data) = (free_port().to_string(), data.path().to_str().unwrap());
    let arguments = ["--advertise", "127.0.0.1", "--port", &port, "--data", data];
    let first = [&arguments[..], &["--bootstrap"]].concat();
    let mut node = NodeProcess::start_exactly("storeserver", &first);
    let at = node.at().to_owned();
    let put = |ttl: &str, key: &str| run("storeput", &["-h", &at, "--ttl", ttl, key, "value"]);
    assert!(put("1d 30m", "long").status.success());
    assert!(put("1s", "short").status.success());
    assert_eq!(put("1 apple", "long").status.code(), Some(2));
    let written = Instant::now();
    let client = StoreClient::new(node.location.clone());
    let long = client.read(b"long").unwrap();
    node.kill();

    let node = NodeProcess::start_exactly("storeserver", &arguments);
    thread::sleep(Duration::from_secs(1).saturating_sub(written.elapsed()) + CLOCK_ERROR);
    assert_eq!(client.get(b"short").unwrap(), None);
    assert_eq!(client.read(b"long").unwrap(), long);

    let dump = run("storedump", &["-h", &at]).stdout;
    let expected = format!("long\tvalue\texpires={}\n", long.expires_at.unwrap());
    assert_eq!(String::from_utf8_lossy(&dump), expected);
    let other = NodeProcess::start_bootstrap("storeserver");
    let expired = b"short\tvalue\texpires=1\n";
    let lines = [&dump[..], expired, b"stays\tvalue\n"].concat();
    let loaded = run_with_input("storeload", &["-h", other.at()], &lines);
    assert!(loaded.status.success(), "{loaded:?}");
    let client = StoreClient::new(other.location.clone());
    assert_eq!(client.get(b"short").unwrap(), None);
    assert_eq!(client.read(b"stays").unwrap().expires_at, None);
    // To the time that is left, the load adds what it takes.
    let loaded = client.read(b"long").unwrap().expires_at.unwrap();
    let later = loaded - long.expires_at.unwrap();
    let error = CLOCK_ERROR.as_millis() as i64;
    assert!((-error..10_000).contains(&later), "{later} ms later");
    drop(node);
}
