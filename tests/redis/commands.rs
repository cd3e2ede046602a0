//! Tests the Redis behaviour that `differential` cannot compare with a single Redis server, such as calls to
//! several nodes, concurrent transactions and unsupported commands.

use std::thread;

use crate::common::http::{HTTP, get, http_of, metric};
use crate::common::stores::Stores;
use crate::common::{SOON, eventually, run};
use crate::{REDIS, connect, start};

/// The store reserves the prefix of the second key.
const REFUSED_WATCH: &str = "WATCH a @db-k7q2x9vw4m/1/b";

#[test]
fn every_node_answers_for_every_key_with_its_exact_expiry() {
    let stores = Stores::start(3, &REDIS);
    let mut clients: Vec<_> = stores.nodes.iter().map(connect).collect();
    for number in 0..9 {
        let [one, other] = [number % 3, (number + 1) % 3];
        let key = format!("key{number}");
        let set = format!("SET {key} a PXAT 4000000000123");
        assert_eq!(clients[one].call(&set), "+OK");
        assert_eq!(clients[other].call(&format!("APPEND {key} b")), ":2");
        let expiry = clients[one].call(&format!("PEXPIRETIME {key}"));
        assert_eq!(expiry, ":4000000000123");
    }
    let read = run("storeget", &["-h", stores.nodes[0].at(), "key0"]);
    assert_eq!(read.stdout.trim_ascii(), b"ab");
    assert_eq!(clients[0].call("WAIT 2 0"), ":2");
    assert_eq!(clients[0].call("PEXPIRE key0 1"), ":1");
    eventually("it expires", SOON, || clients[1].call("GET key0") == "$-1");
    assert_eq!(clients[2].call("DBSIZE"), ":8");
}

#[test]
fn concurrent_transactions_on_one_key_lose_nothing() {
    let stores = Stores::start(2, &REDIS);
    thread::scope(|scope| {
        for node in stores.nodes.iter().cycle().take(4) {
            scope.spawn(|| {
                let mut client = connect(node);
                for _ in 0..25 {
                    let replies = client.pipeline(&["MULTI", "INCR n", "EXPIRE n 600", "EXEC"]);
                    assert!(replies[3].ends_with(", :1]"), "{replies:?}");
                    assert!(client.call("INCR n").starts_with(':'));
                }
            });
        }
    });
    assert_eq!(connect(&stores.nodes[0]).call("GET n"), "\"200");
}

#[test]
fn a_watched_key_that_was_created_and_deleted_again_has_changed() {
    let node = start(&[]);
    let (mut watcher, mut other) = (connect(&node), connect(&node));
    assert_eq!(watcher.call("WATCH k"), "+OK");
    assert_eq!([other.call("SET k v"), other.call("DEL k")], ["+OK", ":1"]);
    let transaction = ["MULTI", "SET k w", "EXEC"];
    assert_eq!(watcher.pipeline(&transaction)[2], "*-1");
    assert_eq!(watcher.pipeline(&transaction)[2], "[+OK]");
}

#[test]
fn a_transaction_after_a_refused_watch_is_not_executed() {
    let node = start(&[]);
    let mut client = connect(&node);
    let replies = client.pipeline(&[REFUSED_WATCH, "MULTI", "SET a 1", "EXEC", "GET a"]);
    assert!(replies[3].starts_with("-EXECABORT"), "{replies:?}");
    assert_eq!(replies[4], "$-1");
    assert_eq!(client.pipeline(&["MULTI", "SET a 1", "EXEC"])[2], "[+OK]");
}

#[test]
fn a_refused_watch_that_the_client_has_seen_leaves_the_connection_usable() {
    let node = start(&[]);
    let mut client = connect(&node);
    assert!(client.call(REFUSED_WATCH).starts_with("-ERR"));
    assert_eq!(client.pipeline(&["MULTI", "SET a 1", "EXEC"])[2], "[+OK]");
}

#[test]
fn a_transaction_is_atomic_with_every_value_of_the_options_that_have_no_effect() {
    for option in [
        "--redis-transactions=atomic",
        "--redis-transactions=per-key",
        "--redis-transactions=single-key",
        "--redis-pipelines=by-kind",
        "--redis-pipelines=ordered",
        "--on-split=stop",
    ] {
        let node = start(&[option, "--max-key", "3"]);
        let mut client = connect(&node);
        let reply = &client.pipeline(&["MULTI", "INCR a", "INCR long", "EXEC"])[3];
        assert!(reply.starts_with("-ERR the key has 4"), "{option}: {reply}");
        let replies = client.pipeline(&["WATCH a b", "MULTI", "INCR a", "INCR b", "EXEC"]);
        assert_eq!(replies[4], "[:1, :1]", "{option}");
    }
}

#[test]
fn a_command_with_a_small_reply_may_read_any_amount_of_data() {
    long_test!();
    let node = start(&[]);
    let mut client = connect(&node);
    let keys: Vec<String> = (0..900).map(|number| format!("k{number}")).collect();
    for key in &keys {
        assert_eq!(client.call(&format!("SETRANGE {key} 999999 x")), ":1000000");
    }
    assert_eq!(client.call(&format!("EXISTS {}", keys.join(" "))), ":900");
    // Each reply is short, but keeps its whole value in memory.
    let mut reads = Vec::from_iter(keys.iter().map(|key| format!("GETRANGE {key} -1 -1")));
    reads.extend(["SET small x".into(), "GET small".into()]);
    let replies = client.pipeline(&reads);
    assert_eq!(
        (&replies[..900], &*replies[901]),
        (&vec!["\"x".to_owned(); 900][..], "\"x")
    );
    let replies = client.pipeline(&[&format!("MGET {}", keys.join(" ")), "GET small"]);
    assert!(replies[0].contains("512 MiB") && replies[1] == "\"x");
}

#[test]
fn what_the_store_cannot_do_is_refused_by_name() {
    let node = start(&["--max-value=10"]);
    let mut client = connect(&node);
    for (command, expected) in [
        ("HTTL h FIELDS 1 f", "fields that expire are not supported"),
        ("FCALL f 0", "functions are not supported"),
        ("SETRANGE a 99999999999 x", "maximum allowed size"),
        ("MSET a 1 b 12345678901", "maximum allowed size"),
        ("EXISTS a b", ":0"),
    ] {
        let reply = client.call(command);
        assert!(reply.contains(expected), "{command}: {reply}");
    }
}

#[test]
fn commands_appear_in_the_metrics() {
    let node = start(&HTTP);
    let mut client = connect(&node);
    client.pipeline(&["SET k v", "GET k", "GET k", "INCR k", "NONSENSE"]);
    eventually("the commands are counted", SOON, || {
        let text = get(&http_of(&node), "/metrics").body;
        text.contains("thrifty_redis_command_duration_seconds_count{command=\"get\"} 2\n")
            && metric(&text, "thrifty_redis_failed_commands_total") == 2.0
            && metric(&text, "thrifty_redis_connections") == 1.0
    });
}
