//! Tests that large values and streams reach a released node only in their flat form.

use std::io::Write;
use std::process::Command;

use crate::commands::{E285748, released, today};
use crate::common::network::free_port;
use crate::common::stores::settle;
use crate::common::{NodeProcess, SOON, ended, eventually, pipe};
use crate::transactions::{connect, start_with};

fn push(node: &NodeProcess, count: usize) -> String {
    connect(node).call(&format!(
        "RPUSH list{}",
        format!(" {}", "x".repeat(100_000)).repeat(count)
    ))
}

#[test]
fn a_released_node_joins_only_while_all_collections_fit_into_a_message() {
    let Some(old) = released(E285748) else { return };
    for on_split in ["--on-split=continue", "--on-split=stop"] {
        let mut new = start_with(today(), &["--port=0", "--bootstrap", on_split]);
        assert_eq!([push(&new, 100), push(&new, 100)], [":100", ":200"]);
        let joining = ["--port=0", "-h", new.at(), on_split];
        let mut command = Command::new(old.join("storeserver"));
        command.arg("--advertise=127.0.0.1").args(joining);
        let mut refused = NodeProcess::spawn_command(command, "released".into());
        new.wait_for("cannot join while list has");
        assert_eq!(push(&new, 1), ":201");
        refused.kill();

        assert_eq!(connect(&new).call("LTRIM list 0 9"), "+OK");
        let released = start_with(&old, &joining);
        settle([&new, &released]);
        assert_eq!([push(&new, 1), push(&released, 1)], [":11", ":12"]);
        let refusal = push(&new, 160);
        assert!(
            refusal.contains("exceeds maximum allowed size (16777216 bytes, until all nodes run"),
            "{refusal}"
        );
        assert!(new.interrupt().success());
        eventually("the released node is alone", SOON, || {
            connect(&released).call("LLEN list") == ":12"
        });
    }
}

#[test]
fn a_released_node_keeps_a_stream_whole_and_pushes_to_the_waiters_of_a_new_one() {
    let Some(old) = released(E285748) else { return };
    let mut first = start_with(today(), &["--port=0", "--bootstrap"]);
    let add = format!("XADD s * f {}", "x".repeat(10_000));
    connect(&first).pipeline(&[&add; 3]);
    let released = start_with(&old, &["--port=0", "-h", first.at()]);
    settle([&first, &released]);
    let mut waiter = connect(&first);
    assert!(waiter.call(&add).starts_with('"') && waiter.call("XADD new * f v").contains("0.1.3"));
    for key in 0..4 {
        waiter
            .0
            .get_mut()
            .write_all(format!("BLPOP q{key} 0\n").as_bytes())
            .unwrap();
        eventually("the client waits", SOON, || {
            connect(&first).call("INFO").contains("blocked_clients:1")
        });
        connect(&released).call(&format!("RPUSH q{key} x"));
        assert_eq!(waiter.receive().unwrap(), format!("[\"q{key}, \"x]"));
    }
    assert!(first.interrupt().success());
    assert!(connect(&released).call("GET s").contains("later release"));
    let second = start_with(today(), &["--port=0", "-h", released.at()]);
    settle([&released, &second]);
    assert_eq!(connect(&second).call("XLEN s"), ":4");
}

#[test]
fn a_released_node_refuses_a_directory_with_large_values_and_leaves_it_whole() {
    let Some(old) = released(E285748) else { return };
    let directory = tempfile::tempdir().unwrap();
    let (port, data) = (
        format!("--port={}", free_port()),
        format!("--data={}", directory.path().display()),
    );
    let mut node = start_with(&old, &[&port, &data, "--bootstrap"]);
    assert_eq!(push(&node, 10), ":10");
    assert!(node.interrupt().success());

    let mut node = start_with(today(), &[&port, &data]);
    settle([&node]);
    assert_eq!(push(&node, 1), ":11");
    assert!(node.interrupt().success());
    let (status, why) = ended(&pipe(
        Command::new(old.join("storeserver")).args([&port, &data]),
        b"",
    ));
    assert!(status != Some(0) && why.contains("format 4"), "{why}");

    let node = start_with(today(), &[&port, &data]);
    settle([&node]);
    assert_eq!(push(&node, 1), ":12");
}
