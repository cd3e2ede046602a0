//! Tests that transactions on several keys begin after an upgrade, and that nothing of them reaches a released node.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use thrifty_p2p::client::{StoreClient, Transaction};
use thrifty_p2p::membership::Rng;

use crate::commands::{E285748, released, start, today};
use crate::common::http::{HTTP, get, http_of, metric};
use crate::common::network::free_port;
use crate::common::stores::{SETTLE_TIMEOUT, Stores, redis_port, settle};
use crate::common::{NodeProcess, SOON, SetOnDrop, ended, eventually, pipe};
use crate::resp::{Resp, eval};
use crate::transaction_workload::Ledger;

pub fn connect(node: &NodeProcess) -> Resp<TcpStream> {
    let stream = TcpStream::connect(("127.0.0.1", redis_port(node))).unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    Resp::new(stream)
}

pub fn start_with(commands: &Path, options: &[&str]) -> NodeProcess {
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

    let mut node = start_with(today(), &[&[&*port, &*data], &HTTP[..]].concat());
    settle([&node]);
    // This is the first step of a downgrade. A node that stops deletes only the commit records of its own process.
    eventually("the killed process's record is gone", SOON, || {
        let metrics = get(&http_of(&node), "/metrics").body;
        metric(&metrics, "thrifty_store_transaction_entries") == 0.0
    });
    assert_eq!(connect(&node).call("RENAME b c"), "+OK");
    assert!(node.interrupt().success());
    let node = start_with(&old, &[&port, &data]);
    settle([&node]);
    assert_eq!(connect(&node).call("KEYS *"), "[\"c]");
}

#[test]
fn a_released_node_is_kept_out_while_it_could_see_a_receipt() {
    let Some(old) = released(E285748) else { return };
    let node = start_with(today(), &["--port=0", "--bootstrap"]);
    let mut transaction = Transaction::new();
    transaction.put(b"a", b"1");
    StoreClient::new(node.location.clone())
        .write_atomically(&transaction)
        .unwrap();
    let mut command = Command::new(old.join("storeserver"));
    command.args(["--advertise=127.0.0.1", "--port=0", "-h", node.at()]);
    let _joining = NodeProcess::spawn_command(command, "released".into());
    node.wait_for("is refused until their traces are gone");
}

#[test]
fn per_key_transactions_beside_a_released_node_take_scripts_that_declare_several_keys() {
    let Some(old) = released(E285748) else { return };
    let first = start_with(
        today(),
        &["--port=0", "--bootstrap", "--redis-transactions=per-key"],
    );
    let second = start_with(&old, &["--port=0", "-h", first.at()]);
    settle([&first, &second]);
    let script = eval("return redis.call('incr', KEYS[1])", "2 a unused");
    let replies = connect(&first).pipeline(&["MULTI", &script, "INCR b", "EXEC", &script]);
    assert_eq!(replies[3..], ["[:1, :1]", ":2"]);
}

#[test]
fn transactions_are_serializable_during_a_rolling_upgrade() {
    long_test!();
    let Some(old) = released(E285748) else { return };
    for on_split in ["--on-split=continue", "--on-split=stop"] {
        let mut stores = Stores::default();
        let add = |stores: &mut Stores, commands: &Path| {
            let peer = stores
                .nodes
                .last()
                .map(|peer| format!("--host={}", peer.at()));
            let peer = peer.as_deref().unwrap_or("--bootstrap");
            stores.admit(start_with(commands, &["--port=0", peer, on_split]));
            stores.settle();
        };
        (0..3).for_each(|_| add(&mut stores, &old));
        let mut ledger = Ledger::open(&stores.clients()[0]);
        ledger.is_for_upgrade = true;
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            let _end = SetOnDrop(&is_over);
            let load = |node: &NodeProcess, seed| {
                let (mut redis, ledger, is_over) = (connect(node), &ledger, &is_over);
                scope.spawn(move || {
                    let mut random = Rng::new(seed);
                    while !is_over.load(Relaxed) && ledger.step(&mut redis, &mut random).is_ok() {}
                });
            };
            load(&stores.nodes[2], 3);
            for seed in 0..3 {
                assert!(stores.interrupt(0).wait().success());
                add(&mut stores, today());
                load(&stores.nodes[2], seed);
            }
            let mut client = connect(&stores.nodes[0]);
            eventually("transactions are on", SETTLE_TIMEOUT, || {
                client.call("MSETNX a 1 b 1") == ":1"
            });
            let before = ledger.done();
            eventually("the clients go on", SETTLE_TIMEOUT, || {
                ledger.done() > before + 300
            });
        });
        ledger.finish(&stores.clients()[0]);
    }
}
