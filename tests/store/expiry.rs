//! Tests that real files and the commands preserve a value's expiry time. The simulator covers the other cases.

use std::thread;
use std::time::{Duration, Instant};

use thrifty_p2p::client::StoreClient;

use crate::common::network::free_port;
use crate::common::{NodeProcess, run, run_with_input};

/// How far the clocks of two nodes may differ: each keeps the network's time to 50 ms, plus a call.
const CLOCK_ERROR: Duration = Duration::from_millis(150);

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
    let expected = format!(
        "long\tvalue\texpires={}\tpairs=1\n",
        long.expires_at.unwrap()
    );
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
