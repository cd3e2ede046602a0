//! Tests that transactions on several keys begin after an upgrade, and that nothing of them reaches a released node.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use crate::commands::{E285748, released, start, today};
use crate::common::network::free_port;
use crate::common::stores::{redis_port, settle};
use crate::common::{NodeProcess, SOON, ended, eventually, pipe};
use crate::resp::Resp;

fn connect(node: &NodeProcess) -> Resp<TcpStream> {
    let stream = TcpStream::connect(("127.0.0.1", redis_port(node))).unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    Resp::new(stream)
}

fn start_with(commands: &Path, options: &[&str]) -> NodeProcess {
    start(
        commands.join("storeserver"),
        &[&["--redis=0"], options].concat(),
    )
}

#[test]
fn transactions_are_off_while_a_released_node_is_a_member() {
    let Some(old) = released(E285748) else { return };
    for on_split in ["--on-split=continue", "--on-split=stop"] {
        let first = start_with(today(), &["--port=0", "--bootstrap", on_split]);
        let joining = ["--port=0", "-h", first.at(), on_split];
        let second = start_with(today(), &joining);
        settle([&first, &second]);
        let mut client = connect(&first);
        assert_eq!(client.pipeline(&["SET a 1", "RENAME a b"]), ["+OK"; 2]);

        let mut released = start_with(&old, &joining);
        settle([&first, &second, &released]);
        let refusal = client.call("RENAME b c");
        assert!(refusal.contains("version 0.1.3"), "{refusal}");
        assert_eq!(
            client.pipeline(&["MSET d 1 e 1", "MGET b d", "DEL d e"]),
            ["+OK", "[\"1, \"1]", ":2"]
        );
        let dump = pipe(
            Command::new(old.join("storedump")).args(["-h", released.at()]),
            b"",
        );
        let dump = String::from_utf8(dump.stdout).unwrap();
        assert_eq!(
            Vec::from_iter(dump.lines().filter(|line| !line.starts_with('#'))),
            ["b\t1"]
        );

        assert!(released.interrupt().success());
        eventually("transactions are on again", SOON, || {
            client.call("RENAME b c") == "+OK"
        });
    }
}

#[test]
fn a_released_node_opens_a_directory_only_without_intents_and_commit_records() {
    let Some(old) = released(E285748) else { return };
    let directory = tempfile::tempdir().unwrap();
    let (port, data) = (
        format!("--port={}", free_port()),
        format!("--data={}", directory.path().display()),
    );
    let mut node = start_with(today(), &[&port, &data, "--bootstrap"]);
    assert_eq!(
        connect(&node).pipeline(&["SET a 1", "RENAME a b"]),
        ["+OK"; 2]
    );
    node.kill();
    let (status, why) = ended(&pipe(
        Command::new(old.join("storeserver")).args([&port, &data]),
        b"",
    ));
    assert!(status != Some(0) && why.contains("format 3"), "{why}");

    let mut node = start_with(today(), &[&port, &data]);
    settle([&node]);
    assert_eq!(connect(&node).call("RENAME b c"), "+OK");
    assert!(node.interrupt().success());
    let node = start_with(&old, &[&port, &data]);
    settle([&node]);
    assert_eq!(connect(&node).call("KEYS *"), "[\"c]");
}
