//! Tests that a node stays within the memory limit of its cgroup.
//!
//! The node reads the limit from files in a mount namespace of its own. The kernel does not enforce it, so the tests
//! compare it with the peak of the resident memory.

use std::process::Command;

use crate::common::load::machine;
use crate::common::stores::settle;
use crate::common::{NodeProcess, SOON, command_path, eventually, peak_kilobytes};
use crate::resp::eval;
use crate::{connect, is_installed, start};

/// Takes the limit in bytes, and a command.
const IN_CGROUP: &str = r#"mount -t tmpfs none /sys/fs/cgroup && mkdir /sys/fs/cgroup/memory &&
    echo "$0" | tee /sys/fs/cgroup/memory.max >/sys/fs/cgroup/memory/memory.limit_in_bytes && exec "$@""#;

fn start_within(mebibytes: u64, options: &str) -> Option<NodeProcess> {
    let limited = |program: &str| {
        let mut command = Command::new("unshare");
        command.args([
            "--mount",
            "sh",
            "-c",
            IN_CGROUP,
            &(mebibytes << 20).to_string(),
            program,
        ]);
        command
    };
    if !is_installed("an unshare that may mount", &mut limited("true")) {
        return None;
    }
    let mut command = limited(command_path("storeserver"));
    command.args([
        "--bootstrap",
        "--advertise=127.0.0.1",
        "--port=0",
        "--redis=0",
        "--max-connections=100",
    ]);
    command.args(options.split_whitespace());
    let mut node = NodeProcess::spawn_command(command, format!("a node in {mebibytes} MiB"));
    node.wait_until_it_serves();
    Some(node)
}

/// Writes up to 300 MB, and returns the first error.
fn fill(node: &NodeProcess) -> Option<String> {
    let mut client = connect(node);
    (0..300).find_map(|round| {
        let commands = Vec::from_iter((0..50).map(|key| format!("SETRANGE {round}:{key} 19999 x")));
        client
            .pipeline(&commands)
            .into_iter()
            .find(|reply| reply != ":20000")
    })
}

#[track_caller]
fn assert_has_fitted(node: &NodeProcess, mebibytes: u64) {
    let peak = peak_kilobytes(node) / 1024;
    assert!(peak < mebibytes, "the node took {peak} MiB");
}

#[test]
fn a_node_without_options_fills_up_restarts_in_less_memory_and_can_be_emptied() {
    long_test!();
    let (_machine, directory) = (machine(), tempfile::tempdir().unwrap());
    let data = format!("--data={}", directory.path().display());
    let Some(mut node) = start_within(200, &data) else {
        return;
    };
    assert!(fill(&node).unwrap().contains("in a container of 200 MiB"));
    let keys = connect(&node).call("DBSIZE");
    assert_has_fitted(&node, 200);
    node.kill();

    let node = start_within(170, &data).unwrap();
    let mut client = connect(&node);
    assert_eq!(client.call("DBSIZE"), keys);
    assert!(client.call("SET k v").starts_with("-OOM"));
    assert_eq!(client.call("FLUSHALL"), "+OK");
    eventually("there is room", SOON, || client.call("SET k v") == "+OK");
    assert_has_fitted(&node, 170);
}

#[test]
fn a_limit_beyond_the_container_gives_way_to_the_measured_memory() {
    long_test!();
    let _machine = machine();
    for (options, is_refused) in [
        ("--max-memory=2gb", true),
        ("--max-memory=2gb --evict-db=0", false),
    ] {
        let Some(node) = start_within(200, options) else {
            return;
        };
        assert!(node.says("more than the 200 MiB of the container"));
        assert_eq!(
            fill(&node).map(|error| error.starts_with("-OOM")),
            is_refused.then_some(true)
        );
        assert_has_fitted(&node, 200);
    }
}

#[test]
fn a_large_request_may_use_the_memory_that_keys_leave_free() {
    long_test!();
    let _machine = machine();
    let Some(node) = start_within(256, "") else {
        return;
    };
    // It has no limits, and forwards some of its writes.
    let other = NodeProcess::start("storeserver", &["--redis=0", "-h", node.at()]);
    settle([&node, &other]);
    let (mut client, value) = (connect(&node), "x".repeat(16_000_000));
    assert_eq!(client.call(&format!("SET large {value}")), "+OK");
    assert_eq!(client.call("APPEND large x"), ":16000001");
    assert!(fill(&node).unwrap().starts_with("-OOM"));
    assert_eq!(client.call("GET large").len(), value.len() + 2);
    for key in 0..12 {
        let reply = connect(&other).call(&format!("SET {key} {value}"));
        assert!(reply.starts_with("-OOM"), "{reply}");
    }
    assert_eq!(client.call("DEL large"), ":1");
    assert_has_fitted(&node, 256);
}

#[test]
fn a_full_node_replaces_no_value_whose_copies_would_not_fit() {
    long_test!();
    let _machine = machine();
    let Some(node) = start_within(128, "") else {
        return;
    };
    let other = NodeProcess::start("storeserver", &["--redis=0", "-h", node.at()]);
    settle([&node, &other]);
    let (mut client, set) = (
        connect(&other),
        format!("SET large {}", "x".repeat(16_000_000)),
    );
    assert_eq!(client.call(&set), "+OK");
    assert!(fill(&node).unwrap().starts_with("-OOM"));
    let reply = client.call(&set);
    assert!(
        reply.starts_with("-OOM") && reply.contains("room to write only"),
        "{reply}"
    );
    assert_eq!(client.call("STRLEN large"), ":16000000");
    assert_eq!(client.call("SET large small"), "+OK");
}

#[test]
fn scripts_and_subscriptions_may_use_the_memory_that_keys_leave_free() {
    long_test!();
    let _machine = machine();
    let Some(node) = start_within(256, "") else {
        return;
    };
    let (mut client, mut subscriber) = (connect(&node), connect(&node));
    let channels = String::from_iter((0..60_000).map(|number| format!(" {number}")));
    assert!(
        subscriber
            .call(&format!("SUBSCRIBE{channels}"))
            .ends_with(":1]")
    );
    while !subscriber.receive().unwrap().ends_with(":60000]") {}

    let script =
        "local all, x = {}, ('x'):rep(1e5) for i = 1,ARGV[1] do all[i] = x..i end return #all";
    let mut take = |megabytes: u32| client.call(&eval(script, &format!("0 {megabytes}0")));
    assert_eq!(take(25), ":250");
    assert!(take(100).contains("memory limit"));
    assert_has_fitted(&node, 256);
}

#[test]
fn a_stored_value_that_is_too_large_for_the_container_can_change_and_grows_only_in_parts() {
    long_test!();
    let (_machine, directory) = (machine(), tempfile::tempdir().unwrap());
    let data = format!("--data={}", directory.path().display());
    let Some(mut node) = start_within(256, &data) else {
        return;
    };
    assert_eq!(connect(&node).call("SETRANGE k 8999999 x"), ":9000000");
    node.kill();

    let node = start_within(200, &data).unwrap();
    let mut client = connect(&node);
    assert_eq!(client.call("SETRANGE k 0 y"), ":9000000");
    assert_eq!(client.call("EXPIRE k 1000"), ":1");
    let longer = format!("SET k {}", "z".repeat(9_000_001));
    for write in [&longer, "SETRANGE other 8999999 x"] {
        assert!(client.call(write).contains("at most 8738133"));
    }
    assert_eq!(client.call("APPEND k z"), ":9000001");
    assert_eq!(client.call("DEL k"), ":1");
}

#[test]
fn only_a_limit_that_cannot_be_met_gets_a_warning() {
    for (options, limit) in [
        ("--evict-db=1", "131.20M"),
        ("--max-memory=128mb", "128.00M"),
        ("--max-memory=0", "0B"),
    ] {
        let Some(node) = start_within(256, options) else {
            return;
        };
        assert!(
            connect(&node)
                .call("INFO memory")
                .contains(&format!("maxmemory_human:{limit}"))
        );
        assert!(!node.says("WARN"));
    }
    assert!(start(&["--max-memory=1000tb"]).says("needs more than"));
}
