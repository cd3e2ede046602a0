//! Tests collections that exceed a message, with the usual sizes of chunks: in restarts, moves, dumps and the status.

use std::net::TcpStream;

use thrifty_p2p::client::StoreClient;

use crate::common::network::free_port;
use crate::common::stores::{Stores, settle};
use crate::common::{
    NodeProcess, SOON, anonymous_kilobytes, ended, eventually, run, run_with_input,
};
use crate::resp::Resp;
use crate::{REDIS, connect, start};

/// So many fields of a kilobyte make a hash of more than 16 MiB.
pub const FIELDS: usize = 17_000;

fn value_of(field: usize) -> String {
    format!("{field:01000}")
}

pub fn fill(redis: &mut Resp<TcpStream>, key: &str, fields: usize) {
    for first in (0..fields).step_by(500) {
        let pairs = (first..first + 500).map(|field| format!(" {field} {}", value_of(field)));
        assert_eq!(
            redis.call(&format!("HSET {key}{}", String::from_iter(pairs))),
            ":500"
        );
    }
}

#[track_caller]
fn assert_whole(node: &NodeProcess, key: &str) {
    let values = Vec::from_iter((0..FIELDS).map(|field| format!("\"{}", value_of(field))));
    assert!(connect(node).call(&format!("HVALS {key}")) == format!("[{}]", values.join(", ")));
}

#[test]
fn a_hash_that_exceeds_a_message_survives_a_join_a_leave_and_a_failover() {
    let mut stores = Stores::start(2, &[&REDIS[..], &["--replicas=2"]].concat());
    fill(&mut connect(&stores.nodes[0]), "h", FIELDS);
    for _ in 0..2 {
        stores.admit(stores.spawn_joiner());
    }
    stores.settle();
    stores.nodes.iter().for_each(|node| assert_whole(node, "h"));
    assert_eq!(connect(&stores.nodes[3]).call("RENAME h moved"), "+OK");
    assert!(stores.interrupt(0).wait().success());
    stores.settle();
    stores.kill(0);
    stores.settle();
    stores.kill(0);
    stores.settle();
    assert_whole(&stores.nodes[0], "moved");
}

#[test]
fn a_hash_that_exceeds_a_message_survives_a_dump_and_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let (data, port) = (
        format!("--data={}", directory.path().display()),
        free_port().to_string(),
    );
    let options = [&REDIS[..], &["--port", &port, &data]].concat();
    let mut node =
        NodeProcess::start_exactly("storeserver", &[&options[..], &["--bootstrap"]].concat());
    let mut redis = connect(&node);
    fill(&mut redis, "h", FIELDS);
    let refusal = StoreClient::new(node.location.clone())
        .get(b"h")
        .unwrap_err();
    assert!(refusal.to_string().contains("storedump"), "{refusal}");
    for format in [&["--format=tsv"][..], &["--format=json", "--snapshot"]] {
        let dump = run("storedump", &[&["-h", node.at()], format].concat()).stdout;
        assert_eq!(redis.call("DEL h"), ":1");
        let loaded = run_with_input("storeload", &["-h", node.at(), "-"], &dump);
        assert!(loaded.status.success(), "{:?}", ended(&loaded));
    }
    assert_eq!(redis.pipeline(&["HSET h more 1", "HDEL h more"]), [":1"; 2]);
    node.kill();
    let node = NodeProcess::start_exactly("storeserver", &options);
    settle([&node]);
    assert_whole(&node, "h");
}

#[test]
fn a_native_client_reads_and_copies_a_large_collection_as_bytes() {
    let node = start(&[]);
    let (mut redis, native) = (connect(&node), StoreClient::new(node.location.clone()));
    fill(&mut redis, "h", 1_000);
    let bytes = native.get(b"h").unwrap().unwrap();
    native.put(b"copy", &bytes).unwrap();
    assert_eq!(
        redis.pipeline(&["HSET copy more 1", "HDEL copy more"]),
        [":1"; 2]
    );
    assert!(redis.call("HGETALL copy") == redis.call("HGETALL h"));
    assert!(native.get(b"copy").unwrap() == Some(bytes));
}

#[test]
fn the_status_names_a_collection_that_is_near_its_limit() {
    let node = start(&["--max-value=1200000"]);
    fill(&mut connect(&node), "players", 1_000);
    let status = String::from_utf8(run("storestatus", &["-h", node.at()]).stdout).unwrap();
    assert!(
        status.contains("the key players") && status.contains("--max-value"),
        "{status}"
    );
}

#[test]
fn a_large_cache_key_is_evicted_and_frees_its_memory() {
    let node = start(&["--max-memory=8mb", "--evict-prefix=cache:"]);
    let mut redis = connect(&node);
    fill(&mut redis, "cache:h", 5_000);
    fill(&mut redis, "h", 5_000);
    eventually("the cache key is evicted", SOON, || {
        redis.call("EXISTS cache:h") == ":0"
    });
    assert_eq!(redis.call("HLEN h"), ":5000");
}

#[test]
fn a_field_whose_name_fills_a_whole_value_is_refused() {
    let node = start(&[]);
    let mut redis = connect(&node);
    // The value of the field is empty.
    let reply = redis.call(&format!("HSET h {} ", "x".repeat(16 << 20)));
    assert!(
        reply.contains("item exceeds maximum allowed size"),
        "{reply}"
    );
    assert_eq!(redis.call("EXISTS h"), ":0");
}

#[test]
fn the_memory_of_a_deleted_collection_returns_to_the_system() {
    let node = start(&[]);
    let (mut redis, empty) = (connect(&node), anonymous_kilobytes(&node));
    fill(&mut redis, "h", 60_000);
    // This lies behind the hash in the allocator's memory.
    fill(&mut redis, "kept", 500);
    assert!(anonymous_kilobytes(&node) > empty + 60_000);
    assert_eq!(redis.call("DEL h"), ":1");
    eventually("the memory has returned", SOON, || {
        anonymous_kilobytes(&node) < empty + 20_000
    });
}
