//! Tests the store on one log with real processes. `differential` compares its commands with a real server.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use thrifty_p2p::client::{Conditional, RingClient, StoreClient};

use crate::common::stores::Stores;
use crate::common::{NodeProcess, SOON, eventually};
use crate::resp::{Resp, encode, eval};
use crate::{REDIS, connect, start_on_log};

/// Sends a blocking command, and returns when the leader has it.
fn block(node: &NodeProcess, command: &str) -> Resp<TcpStream> {
    let mut waiter = connect(node);
    // The two share a request, so the first is answered when the second waits.
    let request = [encode("DEL nothing"), encode(command)].concat();
    waiter.0.get_mut().write_all(&request).unwrap();
    assert_eq!(waiter.receive().unwrap(), ":0");
    waiter
}

#[test]
fn waiters_at_all_members_get_short_lived_items_in_their_order() {
    let stores = Stores::start_on_log(3, &REDIS);
    let waiters = [2, 0, 1].map(|nth| block(&stores.nodes[nth], "BLPOP q 0"));
    let mut mover = block(&stores.nodes[1], "BLMOVE first q LEFT LEFT 0");
    let commands = ["RPUSH q a b", "DEL q", "RPUSH first c", "EXISTS first q"];
    let replies = connect(&stores.nodes[2]).pipeline(&commands);
    assert_eq!(replies, [":2", ":0", ":1", ":0"]);
    let items = waiters.map(|mut waiter| waiter.receive().unwrap());
    assert_eq!(items, ["[\"q, \"a]", "[\"q, \"b]", "[\"q, \"c]"]);
    assert_eq!(mover.receive().unwrap(), "\"c");
}

#[test]
fn a_wait_that_has_ended_takes_no_later_item() {
    let stores = Stores::start_on_log(3, &REDIS);
    let (mut client, mut other) = (connect(&stores.nodes[1]), connect(&stores.nodes[1]));
    assert_eq!(client.call("BLPOP q 0.01"), "*-1");
    let id = client.call("CLIENT ID");
    client.0.get_mut().write_all(&encode("BLPOP q 0")).unwrap();
    let unblock = format!("CLIENT UNBLOCK {} ERROR", &id[1..]);
    eventually("it waits", SOON, || other.call(&unblock) == ":1");
    assert!(client.receive().unwrap().starts_with("-UNBLOCKED"));
    assert_eq!(other.pipeline(&["RPUSH q a", "LLEN q"]), [":1", ":1"]);
}

#[test]
fn a_watch_notices_every_kind_of_change_at_any_member_and_nothing_else() {
    let stores = Stores::start_on_log(3, &REDIS);
    let (mut watcher, mut other) = (connect(&stores.nodes[1]), connect(&stores.nodes[2]));
    let mut commits_after = |before: &str, change: &mut dyn FnMut()| {
        watcher.pipeline(&["DEL k", before, "WATCH k"]);
        change();
        watcher.pipeline(&["MULTI", "INCR n", "EXEC"])[2] != "*-1"
    };
    for (before, change, commits) in [
        ("PING", "SET k v;DEL k", false),
        ("SET k v", "SET k v", false),
        ("SET k v", "FLUSHALL", false),
        ("PING", "FLUSHALL", true),
        ("SET k v", "SET other v;GET k;LPUSH k wrong;SETNX k v", true),
    ] {
        let mut run = || _ = other.pipeline(&Vec::from_iter(change.split(';')));
        assert_eq!(commits_after(before, &mut run), commits, "{change}");
    }
    let native = StoreClient::new(stores.nodes[0].location.clone());
    assert!(!commits_after("PING", &mut || _ = native.put(b"k", b"v")));
    let mut expire = || eventually("it expires", SOON, || other.call("EXISTS k") == ":0");
    assert!(!commits_after("SET k v PX 500", &mut expire));
}

#[test]
fn the_leader_counts_subscribers_until_they_leave_and_publishes_with_the_writes() {
    let stores = Stores::start_on_log(3, &REDIS);
    let [mut publisher, mut one, mut other] = [0, 1, 2].map(|nth| connect(&stores.nodes[nth]));
    one.call("SUBSCRIBE news");
    other.call("PSUBSCRIBE n*");
    let script = "redis.call('set','k',1) return redis.call('publish','news','m')";
    assert_eq!(publisher.call(&eval(script, "0")), ":2");
    assert_eq!(one.receive().unwrap(), "[\"message, \"news, \"m]");
    assert_eq!(other.receive().unwrap(), "[\"pmessage, \"n*, \"news, \"m]");
    assert_eq!(connect(&stores.nodes[1]).call("GET k"), "\"1");
    assert_eq!(one.call("RESET"), "+RESET");
    assert_eq!(publisher.call("PUBSUB NUMSUB news"), "[\"news, :0]");
    drop(other);
    eventually("it is forgotten", SOON, || {
        one.call("PUBSUB NUMPAT") == ":0"
    });
}

#[test]
fn a_flush_that_is_undone_leaves_every_key_and_one_that_is_not_leaves_only_later_writes() {
    let stores = Stores::start_on_log(3, &[&REDIS[..], &["--max-value=100"]].concat());
    let mut client = connect(&stores.nodes[1]);
    client.call("MSET a 1 b 2 c 3");
    let too_long = format!("SET big {}", "v".repeat(101));
    let commands = [
        "INCR a", "MULTI", "FLUSHDB", "INCR b", "GET c", &too_long, "EXEC",
    ];
    assert!(client.pipeline(&commands)[6].starts_with("-ERR"));
    assert_eq!(client.call("MGET a b c"), "[\"2, \"2, \"3]");
    let commands = ["INCR a", "FLUSHDB", "INCR b", "KEYS *", "DBSIZE", "GET c"];
    let replies = client.pipeline(&commands);
    assert_eq!(replies, [":3", "+OK", ":1", "[\"b]", ":1", "$-1"]);
    for node in &stores.nodes {
        assert_eq!(connect(node).call("MGET a b c"), "[$-1, \"1, $-1]");
    }
}

#[test]
fn an_undone_transaction_leaves_a_large_collection_with_the_earlier_changes_of_its_frame() {
    let stores = Stores::start_on_log(3, &[&REDIS[..], &["--max-value=100"]].concat());
    let mut client = connect(&stores.nodes[1]);
    let items = Vec::from_iter((0..20_000).map(|number| number.to_string())).join(" ");
    client.pipeline(&["kept", "undone"].map(|key| format!("RPUSH {key} {items}")));
    let too_long = format!("SET big {}", "v".repeat(101));
    for round in 0..3 {
        let change = |key: &str, nth: usize| match nth {
            0 => format!("LSET {key} {} before", 5_000 * round),
            1 => format!("LMOVE {key} {key} LEFT RIGHT"),
            _ => format!("LINSERT {key} BEFORE 9000 after{round}"),
        };
        let (kept, undone) = (
            [0, 1, 2].map(|nth| change("kept", nth)),
            [0, 1, 2].map(|nth| change("undone", nth)),
        );
        client.pipeline(&kept);
        let [first, second, third] = undone.each_ref().map(String::as_str);
        let commands = [
            first,
            second,
            "MULTI",
            second,
            "LTRIM undone 7 -9",
            &too_long,
            "EXEC",
            third,
        ];
        assert!(client.pipeline(&commands)[6].starts_with("-ERR"));
    }
    let expected = client.call("LRANGE kept 0 -1");
    for node in &stores.nodes {
        assert!(connect(node).call("LRANGE undone 0 -1") == expected);
    }
}

#[test]
fn a_pipeline_with_more_replies_than_a_frame_takes_is_answered_whole_and_in_order() {
    let stores = Stores::start_on_log(3, &REDIS);
    let mut commands = vec!["SETRANGE k 400000 v"];
    commands.extend(["GET k", "MULTI", "INCR n", "EXEC"].repeat(20));
    let replies = connect(&stores.nodes[2]).pipeline(&commands);
    for (nth, replies) in replies[1..].chunks(4).enumerate() {
        assert_eq!(replies[0].len(), 400_002);
        assert_eq!(replies[1..], ["+OK", "+QUEUED", &format!("[:{}]", nth + 1)]);
    }
}

#[test]
fn a_slow_script_ends_its_frame_and_the_scripts_of_a_transaction_share_a_time_limit() {
    let node = start_on_log(&[]);
    let mut client = connect(&node);
    client.call("SET clock v EX 1000");
    let endless = eval("while true do end", "0");
    let times = client.pipeline(&["TTL clock", &endless, "TTL clock"]);
    assert_ne!(times[0], times[2]);
    let slow = eval("for _ = 1, 1e6 do end", "0");
    let commands = [vec!["MULTI"], vec![&slow[..]; 5_000], vec!["EXEC"]].concat();
    let reply = client.pipeline(&commands).pop().unwrap();
    assert!(reply.contains("time limit"), "{reply}");
}

#[test]
fn a_request_that_turns_out_to_be_http_runs_no_command() {
    let node = start_on_log(&[]);
    let mut page = connect(&node);
    let request = b"SET a 1\r\nHost: localhost\r\n";
    page.0.get_mut().write_all(request).unwrap();
    assert!(page.receive().is_err());
    assert_eq!(connect(&node).call("DEL a"), ":0");
}

#[test]
fn a_script_that_never_ends_holds_up_no_read_and_changes_nothing() {
    let node = start_on_log(&[]);
    let (mut looping, mut reader) = (connect(&node), connect(&node));
    reader.call("SET k old");
    let script = eval("redis.call('set','k','new') while true do end", "0");
    looping.0.get_mut().write_all(&encode(&script)).unwrap();
    looping.0.get_ref().set_nonblocking(true).unwrap();
    let mut reads = 0;
    while looping.0.get_ref().peek(&mut [0]).is_err() {
        assert_eq!(reader.call("GET k"), "\"old");
        reads += 1;
    }
    assert!(reads > 20, "only {reads} reads were answered meanwhile");
    assert!(looping.receive().unwrap().contains("time limit"));
    assert_eq!(reader.call("GET k"), "\"old");
}

#[test]
fn native_writes_counters_and_conditions_share_the_keys_of_the_redis_port() {
    let stores = Stores::start_on_log(3, &REDIS);
    let client = RingClient::connect(&stores.nodes[1].location).unwrap();
    let mut redis = connect(&stores.nodes[2]);
    client.put(b"k", b"1").unwrap();
    let version = client.read(b"k").unwrap().version;
    assert_eq!(redis.call("INCR k"), ":2");
    let stale = client.put_if(b"k", b"x", version).unwrap();
    assert!(matches!(stale, Conditional::Differs(newer) if newer > version));
    assert_eq!(client.increment(b"k", 5, None).unwrap(), 7);
    assert!(client.touch(b"k", Some(Duration::from_secs(100))).unwrap());
    assert_eq!(redis.pipeline(&["GET k", "TTL k"]), ["\"7", ":100"]);
    redis.call("SET text v");
    assert!(client.increment(b"text", 1, None).is_err());
    assert!(client.delete(b"k").unwrap());
    assert_eq!(client.get(b"k").unwrap(), None);
}

#[test]
fn a_directory_of_the_log_is_used_by_one_process_and_outlasts_a_kill() {
    let directory = tempfile::tempdir().unwrap();
    let data = format!("--data={}", directory.path().display());
    let mut node = start_on_log(&[&data]);
    let members = String::from_iter((0..5_000).map(|number| format!(" m{number}")));
    let commands = [&format!("SADD s{members}"), "SREM s m7", "RENAME s t"];
    for command in commands {
        connect(&node).call(command);
    }
    let mut rival = NodeProcess::spawn("storeserver", &[&data, "--one-log", "--bootstrap"]);
    assert!(!rival.wait().success());
    node.kill();
    let node = start_on_log(&[&data]);
    let replies = connect(&node).pipeline(&["SCARD t", "SISMEMBER t m7", "EXISTS s"]);
    assert_eq!(replies, [":4999", ":0", ":0"]);
}

#[test]
fn the_replies_to_the_waiters_of_one_write_stay_within_the_memory_limit() {
    let limits = ["--max-work-memory=67108864", "--max-value=2097152"];
    let stores = Stores::start_on_log(2, &[REDIS, limits].concat());
    let (node, value) = (&stores.nodes[1], "x".repeat(1_000_000));
    let mut readers = [(); 100].map(|()| block(node, "XREAD BLOCK 0 STREAMS s 0"));
    connect(node).call(&format!("XADD s * field {value}"));
    let replies = readers.each_mut().map(|it| it.receive().unwrap());
    let served = replies.iter().take_while(|it| it.contains(&value)).count();
    assert!((10..30).contains(&served), "{served} readers were served");
    for (reader, reply) in readers.iter_mut().zip(replies).skip(served) {
        assert!(reply.starts_with("-UNAVAILABLE") && reply.contains("--max-work-memory"));
        assert!(reader.call("XREAD BLOCK 0 STREAMS s 0").contains(&value));
    }
}

#[test]
fn a_command_with_a_large_reply_takes_effect_once_or_is_refused_under_a_memory_limit() {
    let limits = ["--max-work-memory=67108864", "--max-value=2097152"];
    let stores = Stores::start_on_log(2, &[REDIS, limits].concat());
    let (mut client, length) = (connect(&stores.nodes[1]), 2_000_000);
    let fill = format!("SETRANGE k {} x", length - 1);
    let script = eval("redis.call('incr', 'n') return redis.call('get', 'k')", "0");
    let commands = [
        &fill, "WATCH k", "MULTI", "INCR n", "GET k", "EXEC", &script, "GETDEL k", "INCR n",
    ];
    let replies = client.pipeline(&commands);
    assert!(replies[5].starts_with("[:1, ") && replies[5].len() > length);
    assert!(replies[6].len() > length && replies[7] == replies[6]);
    assert_eq!(replies[8], ":3");

    client.call(&fill);
    let many = format!("MGET{}", " k".repeat(20));
    assert!(client.call(&many).contains("--max-work-memory"));
    let replies = client.pipeline(&["MULTI", "INCR n", &many, "EXEC", "INCR n"]);
    assert!(replies[3].contains("--max-work-memory"));
    assert_eq!(replies[4], ":4");

    let digest = client.call("SCRIPT LOAD return(1)");
    let run = format!("EVALSHA {} 0", &digest[1..]);
    let replies = client.pipeline(&["MULTI", &run, "SCRIPT FLUSH", "GET k", "EXEC"]);
    assert!(replies[4].starts_with("[:1, +OK, "));
}
