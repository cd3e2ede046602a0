//! Tests the Redis port with many connections.

use std::io::Write;
use std::net::TcpStream;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;
use std::{fs, thread};

use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::common::certificates::{Certificates, with};
use crate::common::{NodeProcess, SOON, anonymous_kilobytes, eventually};
use crate::{connect, long, port_of, start};

/// Keeps so many connections busy that the node's event loops lend none to a worker, until the result is dropped.
pub fn crowd(node: &NodeProcess) -> Sender<()> {
    let loops = (thread::available_parallelism().unwrap().get() / 2).clamp(1, 8);
    let mut clients = Vec::from_iter((0..9 * loops).map(|_| connect(node)));
    let (keep, kept) = mpsc::channel();
    thread::spawn(move || {
        while kept.recv_timeout(Duration::from_millis(8)) == Err(RecvTimeoutError::Timeout) {
            clients.retain_mut(|client| client.try_call("PING").is_ok());
        }
    });
    keep
}

fn workers(node: &NodeProcess) -> usize {
    let threads = fs::read_dir(format!("/proc/{}/task", node.id())).unwrap();
    let names =
        threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("comm")).ok());
    names
        .filter(|name| ["redis worker", "connection"].contains(&name.trim()))
        .count()
}

#[test]
fn idle_connections_take_no_threads_and_little_memory() {
    long_test!();
    let (_, descriptors) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, descriptors, descriptors).unwrap();
    // The node divides its descriptors between two ports and a reserve.
    let count = long::amount(2_000, 9_000).min(descriptors / 3);
    let node = start(&[]);
    connect(&node).call("SET k v");
    let before = anonymous_kilobytes(&node);
    let (mut clients, request) = (Vec::new(), format!("ECHO {}", "x".repeat(20_000)));
    for _ in 0..count {
        let mut client = connect(&node);
        assert_eq!(client.call(&request).len(), 20_001);
        clients.push(client);
    }
    eventually("the workers have exited", SOON, || workers(&node) == 0);
    let kilobytes = anonymous_kilobytes(&node).saturating_sub(before);
    println!("{count} idle connections take {kilobytes} kB");
    assert!(kilobytes < 8_000 + 2 * count);
    assert!(
        clients
            .iter_mut()
            .all(|client| client.call("GET k") == "\"v")
    );
}

#[test]
fn a_stalled_tls_handshake_takes_no_thread() {
    let certificates = Certificates::new();
    let node = start(&with(&[], &certificates.options("node")));
    let open = |bytes: &[u8]| {
        let mut stream = TcpStream::connect(("127.0.0.1", port_of(&node))).unwrap();
        stream.write_all(bytes).unwrap();
        stream
    };
    let _stalled = Vec::from_iter((0..20).map(|_| open(b"\x16\x03\x01\x02\x00")));
    let _plain = open(b"PING\r\n");
    node.wait_for("does not speak TLS");
    eventually("the workers have exited", SOON, || workers(&node) == 0);
    assert!(!node.says("handshake timed out"));
    long_test!();
    node.wait_for("handshake timed out");
}

#[test]
fn large_values_and_commands_work_in_a_crowd() {
    let node = start(&[]);
    let (_crowd, mut client) = (crowd(&node), connect(&node));
    let value = "x".repeat(3_000_000);
    let keys = Vec::from_iter((0..3_000).map(|number| number.to_string())).join(" ");
    let replies = client.pipeline(&[
        "INCR n",
        &format!("SET k {value}"),
        "APPEND k y",
        "GET k",
        &format!("MSET {keys}"),
        &format!("EXISTS {keys}"),
        "DBSIZE",
    ]);
    assert_eq!(replies[..3], [":1", "+OK", ":3000001"]);
    assert!(replies[3] == format!("\"{value}y"));
    assert_eq!(replies[4..], ["+OK", ":1500", ":1502"]);
}
