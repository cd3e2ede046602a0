//! Tests transactions on several keys with real processes: under kills, at their limits, and as an operator sees them.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use thrifty_p2p::client::{StoreClient, Transaction};
use thrifty_p2p::membership::Rng;

use crate::common::http::{HTTP, get, http_of, metric};
use crate::common::stores::{SETTLE_TIMEOUT, Stores};
use crate::common::{NodeProcess, SOON, SetOnDrop, eventually, peak_kilobytes, run};
use crate::resp::eval;
use crate::transaction_workload::Ledger;
use crate::{REDIS, connect, connect_to, port_of, start};

fn printed(command: &str, node: &NodeProcess, options: &[&str]) -> String {
    let output = run(command, &[&["-h", node.at()], options].concat());
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs `events` while two clients of each node make transactions, and then checks their history. `events` gets a
/// function that waits for some more transactions.
fn under_load(mut stores: Stores, events: impl FnOnce(&mut Stores, &dyn Fn())) {
    let (ledger, is_over) = (Ledger::open(&stores.clients()[0]), AtomicBool::new(false));
    let nodes = Vec::from_iter(
        stores
            .nodes
            .iter()
            .map(|node| (port_of(node), node.location.clone())),
    );
    thread::scope(|scope| {
        let _end = SetOnDrop(&is_over);
        for (seed, (port, location)) in nodes.iter().chain(&nodes).enumerate() {
            let (ledger, is_over) = (&ledger, &is_over);
            scope.spawn(move || {
                let (mut redis, native) = (
                    connect_to(*port).unwrap(),
                    StoreClient::new(location.clone()),
                );
                let mut random = Rng::new(seed as u64);
                while !is_over.load(Relaxed) && ledger.step(&mut redis, &mut random).is_ok() {
                    ledger.step_natively(&native, &mut random);
                }
            });
        }
        let go_on = || {
            let before = ledger.done();
            eventually("the clients go on", SETTLE_TIMEOUT, || {
                ledger.done() > before + 150
            });
        };
        go_on();
        events(&mut stores, &go_on);
    });
    stores.settle();
    ledger.finish(&stores.clients()[0]);
}

#[test]
fn transactions_are_serializable_while_nodes_are_killed_and_join() {
    long_test!();
    let stores = Stores::start(4, &REDIS);
    under_load(stores, |stores, go_on| {
        let killed = stores.kill(1);
        go_on();
        stores.restart(&killed);
        stores.settle();
        go_on();
        assert!(stores.interrupt(0).wait().success());
        go_on();
    });
}

#[test]
fn a_snapshot_is_consistent_while_clients_write() {
    under_load(Stores::start(3, &REDIS), |stores, go_on| {
        for node in &stores.nodes {
            Ledger::audit_dump(&printed("storedump", node, &["--no-end"]));
            go_on();
        }
    });
}

#[test]
fn only_the_metrics_show_what_a_transaction_has_stored() {
    let node = start(&HTTP);
    let mut client = connect(&node);
    let replies = client.pipeline(&["MULTI", "SET a 1", "SET b 2", "EXEC", "RENAME b c"]);
    assert_eq!(replies[3..], ["[+OK, +OK]", "+OK"]);
    assert_eq!(
        client.pipeline(&["DBSIZE", "DEL c", "KEYS *"]),
        [":2", ":1", "[\"a]"]
    );
    assert!(
        client
            .call("INFO keyspace")
            .contains("db0:keys=1,expires=0")
    );
    assert_eq!(printed("storelist", &node, &[]), "a\n");
    assert!(!printed("storedump", &node, &[]).contains("@db"));
    let metrics = get(&http_of(&node), "/metrics").body;
    assert_eq!(
        metric(&metrics, "thrifty_store_transaction_commits_total"),
        2.0
    );
    assert_eq!(
        metric(&metrics, "thrifty_store_transaction_conflicts_total"),
        0.0
    );
    assert_eq!(
        metric(&metrics, "thrifty_store_transaction_waits_total"),
        0.0
    );
    assert_eq!(metric(&metrics, "thrifty_store_transaction_entries"), 1.0);
}

#[test]
fn a_full_store_refuses_a_whole_transaction_and_can_still_delete() {
    let node = start(&["--max-memory=300000"]);
    let (mut client, mut keys) = (connect(&node), 0);
    for length in [10_000, 100, 1] {
        while client.call(&format!("SET key{keys} {}", "x".repeat(length))) == "+OK" {
            keys += 1;
        }
    }
    let large = format!("SET new {}", "x".repeat(50_000));
    let replies = client.pipeline(&["MULTI", "DEL key0", &large, "EXEC"]);
    assert!(replies[3].starts_with("-OOM"), "{replies:?}");
    assert_eq!(client.call("EXISTS key0 new"), ":1");
    assert_eq!(client.call("DEL key0 key1"), ":2");
    assert_eq!(
        client.pipeline(&["MULTI", "DEL key2", "DEL key3", "EXEC"])[3],
        "[:1, :1]"
    );
}

#[test]
fn a_command_on_very_many_keys_changes_all_of_them_or_none() {
    let node = start(&[]);
    let mut client = connect(&node);
    let keys = Vec::from_iter((0..66_000).map(|number| format!("k{number}")));
    let pairs = keys.join(" v ") + " v";
    for command in ["MSETNX", "MSET"] {
        let reply = client.call(&format!("{command} {pairs}"));
        assert!(reply.contains("at most 65536 keys"), "{reply}");
        assert_eq!(client.call("DBSIZE"), ":0");
    }
    for half in keys.chunks(33_000) {
        client.call(&format!("MSET {} v", half.join(" v ")));
    }
    let reply = client.call(&format!("DEL {}", keys.join(" ")));
    assert!(reply.contains("at most 65536 keys"), "{reply}");
    assert_eq!(client.call("DBSIZE"), ":66000");
}

#[test]
fn a_request_that_reaches_a_limit_of_the_server_changes_nothing() {
    let node = start(&["--max-value=100000"]);
    let mut client = connect(&node);
    let long_key = "k".repeat(70_000);
    let script = |body: &str| eval(&format!("redis.call('set', 'b', 1) {body}"), "1 b");
    let excessive = [
        script("while true do end"),
        script("local t = {} for i = 1, 100 do t[i] = ('x'):rep(2^20) .. i end"),
        script("redis.call('setrange', 'c', 200000, 'x')"),
        script("redis.pcall('setrange', 'c', 200000, 'x')"),
        script("local t = {} for i = 1, 7500 do t[i] = i end redis.call('rpush', 'c', unpack(t))"),
        script(
            "local t = {} for i = 1, 7990 do t[i] = 'x' end redis.call('rpush', 'c', unpack(t))",
        ),
        "SETRANGE c 200000 x".into(),
        format!("MSET b 1 {long_key} 1"),
        format!("PUBLISH {long_key} message"),
    ];
    for command in &excessive {
        let alone = client.call(command);
        let replies = client.pipeline(&["MULTI", "SET a 1", command, "SET d 1", "EXEC"]);
        for reply in [&alone, &replies[4]] {
            assert!(reply.starts_with('-'), "{command:.80}: {reply}");
        }
        assert_eq!(client.call("DBSIZE"), ":0", "{command:.80}");
    }
}

#[test]
fn an_error_that_a_script_returns_leaves_its_transaction_in_place() {
    let node = start(&[]);
    let script = eval("return redis.error_reply('UNAVAILABLE sold out')", "0");
    let replies = connect(&node).pipeline(&["MULTI", "SET a 1", &script, "EXEC", "GET a"]);
    assert_eq!(replies[3..], ["[+OK, -UNAVAILABLE sold out]", "\"1"]);
}

#[test]
fn a_counter_keeps_its_expiry_in_a_pipeline_that_mixes_kinds() {
    let stores = Stores::start(3, &REDIS);
    let (mut client, mut windows) = (connect(&stores.nodes[0]), 0);
    eventually("the counter has expired many times", SOON, || {
        for _ in 0..20 {
            let replies = client.pipeline(&["SET hits 0 PX 3 NX", "GET limit", "INCR hits"]);
            windows += usize::from(replies[0] == "+OK");
        }
        assert_ne!(client.call("PTTL hits"), ":-1");
        windows > 50
    });
}

#[test]
fn a_listing_in_a_script_sees_the_changes_of_that_script() {
    let stores = Stores::start(2, &REDIS);
    let mut client = connect(&stores.nodes[0]);
    client.call("MSET a:1 v a:2 v b v");
    let script = "redis.call('del', 'a:1') redis.call('set', 'a:3', 'v') local keys = redis.call('keys', 'a:*') \
                  table.sort(keys) return {keys, redis.call('dbsize')}";
    assert_eq!(client.call(&eval(script, "0")), "[[\"a:2, \"a:3], :3]");
}

#[test]
fn a_script_that_keeps_naming_keys_takes_no_memory_for_them() {
    let node = start(&[]);
    let script = "local key = ('x'):rep(60000) while true do redis.call('exists', key, key) end";
    let reply = connect(&node).call(&eval(script, "2 a b"));
    assert!(reply.contains("time limit"), "{reply}");
    assert!(peak_kilobytes(&node) < 150_000);
}

#[test]
fn a_script_that_keeps_listing_keys_is_stopped() {
    long_test!();
    let stores = Stores::start(2, &REDIS);
    let mut client = connect(&stores.nodes[0]);
    client.pipeline(&Vec::from_iter(
        (0..20_000).map(|number| format!("SET key{number} v")),
    ));
    let reply = client.call(&eval(
        "redis.call('set', 'a', 1) while true do redis.call('keys', '*x') end",
        "1 a",
    ));
    assert!(reply.contains("ten seconds"), "{reply}");
    assert_eq!(client.call("EXISTS a"), ":0");
}

#[test]
fn the_receipts_of_transactions_do_not_fill_a_store() {
    let node = start(&["--max-memory=50000"]);
    let (store, mut transaction) = (StoreClient::new(node.location.clone()), Transaction::new());
    transaction.put(b"a", b"1").put(b"b", b"2");
    for _ in 0..1_000 {
        store.write_atomically(&transaction).unwrap();
    }
    assert_eq!(connect(&node).call("SET c 3"), "+OK");
}
