//! Tests that the clients of both ports together stay within a node's memory for work in progress.

use std::io::Write;
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use thrifty_p2p::client::{RingClient, StoreClient};

use thrifty_p2p::diststore::{StoreSyncClient, TStoreSyncClient};
use thrifty_p2p::rpc::dialer::call;

use crate::common::stores::{Stores, settle};
use crate::common::{NodeProcess, SOON, ended, eventually, peak_kilobytes, run, ticks};
use crate::resp::{Resp, encode, eval};
use crate::{REDIS, connect};

const MIB: usize = 1024 * 1024;
const LARGEST: usize = 16 * MIB;

/// The options of a node with 32 MiB for data and the default budget, and the MiB of both together.
const DEFAULT: [&str; 1] = ["--max-memory=33554432"];
const DEFAULT_MIB: u64 = 32 + 324;

/// The options of a node with the least budget, and its MiB. One connection may have 28 of them.
const TIGHT: [&str; 2] = ["--max-work-memory=67108864", "--max-value=2097152"];
const TIGHT_MIB: u64 = 64;

fn start_with(options: &[&str]) -> NodeProcess {
    NodeProcess::start("storeserver", &[&REDIS, options].concat())
}

fn start(options: &[&str]) -> NodeProcess {
    start_with(&[options, &["--bootstrap"]].concat())
}

/// Runs `load`, and checks that it raises the peak memory of no node by more than `mebibytes`.
#[track_caller]
fn assert_within<'a>(
    nodes: impl IntoIterator<Item = &'a NodeProcess>,
    mebibytes: u64,
    load: impl FnOnce(),
) {
    let before = Vec::from_iter(nodes.into_iter().map(|node| (node, peak_kilobytes(node))));
    load();
    let growth = Vec::from_iter(
        before
            .iter()
            .map(|(node, before)| peak_kilobytes(node).saturating_sub(*before) / 1024),
    );
    println!("the peaks have grown by {growth:?} MiB");
    assert!(growth.iter().all(|growth| *growth <= mebibytes));
}

fn in_parallel(count: usize, client: impl Fn(usize) + Sync) {
    let client = &client;
    thread::scope(|scope| {
        for number in 0..count {
            scope.spawn(move || client(number));
        }
    });
}

/// Connects a client that waits for its turn for as long as the node lets it.
fn patient(node: &NodeProcess) -> Resp<TcpStream> {
    let client = connect(node);
    client.0.get_ref().set_read_timeout(Some(6 * SOON)).unwrap();
    client
        .0
        .get_ref()
        .set_write_timeout(Some(6 * SOON))
        .unwrap();
    client
}

fn send(client: &mut Resp<TcpStream>, bytes: &[u8]) {
    client.0.get_mut().write_all(bytes).unwrap();
}

/// Returns a connection whose open transaction has `count` values of 256 KiB.
fn hog(node: &NodeProcess, count: usize) -> Resp<TcpStream> {
    let (mut client, set) = (connect(node), format!("SET hog {}", "x".repeat(MIB / 4)));
    client.call("MULTI");
    for _ in 0..count {
        assert_eq!(client.call(&set), "+QUEUED");
    }
    client
}

#[test]
fn short_commands_that_compute_the_largest_values_stay_within_the_budget() {
    let node = start(&DEFAULT);
    assert_within([&node], DEFAULT_MIB, || {
        in_parallel(9, |number| {
            let commands = (0..3).flat_map(|key| {
                let key = format!("k{number}.{key}");
                let plain = format!("SETRANGE {key} 16777215 x");
                let script = "return redis.call('SETRANGE', KEYS[1], 16777215, 'x')";
                match number % 3 {
                    0 => vec![plain],
                    1 => vec!["MULTI".into(), plain, "EXEC".into()],
                    _ => vec![eval(script, &format!("1 {key}"))],
                }
            });
            for reply in patient(&node).pipeline(&Vec::from_iter(commands)) {
                assert!(
                    ["+", ":16777216", "-OOM"]
                        .iter()
                        .any(|it| reply.contains(it)),
                    "{reply}"
                );
            }
        });
    });
}

#[test]
fn the_largest_value_can_be_written_and_read_in_every_way_with_the_least_budget() {
    let node = start(&["--max-work-memory=335544320"]);
    let (mut client, value) = (patient(&node), "x".repeat(LARGEST));
    let set = format!("SET k {value} EX 600");
    assert_eq!(client.call(&set), "+OK");
    assert_eq!(client.pipeline(&["MULTI", &set, "EXEC"])[2], "[+OK]");
    let script = eval(
        "return redis.call('SET', KEYS[1], ARGV[1])",
        &format!("1 k {value}"),
    );
    assert_eq!(client.call(&script), "+OK");
    for read in [
        "GET k",
        &format!("GETSET k {value}"),
        &eval("return redis.call('GET', KEYS[1])", "1 k"),
    ] {
        assert_eq!(client.call(read).len(), 1 + LARGEST);
    }
    let ring = RingClient::connect(&node.location).unwrap();
    ring.put(b"k", value.as_bytes()).unwrap();
    assert_eq!(ring.get(b"k").unwrap().unwrap().len(), LARGEST);
}

#[test]
fn a_budget_without_room_for_the_longest_value_is_refused() {
    let (status, message) = ended(&run("storeserver", &["--bootstrap", "--port=0", TIGHT[0]]));
    assert_eq!(status, Some(2));
    assert!(message.contains("at least 335544320"), "{message}");
}

#[test]
fn many_clients_of_both_ports_take_turns_with_large_values_in_a_cluster() {
    long_test!();
    let first = start(&[&TIGHT[..], &["--replicas=2"]].concat());
    let [second, third] = [(); 2].map(|()| start_with(&[TIGHT, ["--host", first.at()]].concat()));
    let nodes = [first, second, third];
    settle(&nodes);
    let value = "x".repeat(2 * MIB);
    let set = |key: usize| encode(&format!("SET k{key} {value}"));
    let sets = Vec::from_iter((0..6).map(set));
    for set in &sets {
        let mut client = connect(&nodes[0]);
        send(&mut client, set);
        assert_eq!(client.receive().unwrap(), "+OK");
    }
    assert_within(&nodes, TIGHT_MIB, || {
        in_parallel(60, |number| {
            let (node, key) = (&nodes[number / 30], format!("k{}", number % 6));
            let (key, bytes) = (key.as_bytes(), value.as_bytes());
            if number % 5 == 0 {
                let client = RingClient::connect(&node.location).unwrap();
                client.put(key, bytes).unwrap();
            } else if number % 5 == 1 {
                let client = StoreClient::new(node.location.clone());
                client.put(key, bytes).unwrap();
                assert!(client.get(key).unwrap().unwrap() == bytes);
            } else {
                let mut client = patient(node);
                send(&mut client, &sets[number % 6]);
                assert_eq!(client.receive().unwrap(), "+OK");
                assert_eq!(
                    client.call("MGET k0 k1 k2 k3 k4 k5").len(),
                    6 * (2 * MIB + 3)
                );
            }
        });
    });
}

#[test]
fn a_request_that_can_never_fit_is_refused_and_changes_nothing() {
    let node = start(&TIGHT);
    let mut client = connect(&node);
    client.call("SETRANGE k 1999999 x");
    let is_refusal = |reply: &str| reply.starts_with("-ERR") && reply.contains("--max-work-memory");
    assert!(is_refusal(
        &client.call(&format!("MGET{}", " k".repeat(20)))
    ));
    // The same values fit if they can be sent one after another.
    assert!(
        client
            .pipeline(&["GET k"; 20])
            .iter()
            .all(|reply| reply.len() == 2_000_001)
    );
    client.call("MULTI");
    client.pipeline(&["APPEND k x", "GET k"].repeat(20));
    assert!(is_refusal(&client.call("EXEC")));
    client.call("MULTI");
    let replies = client.pipeline(&vec![format!("SET k {}", "x".repeat(MIB)); 20]);
    assert!(replies.iter().any(|reply| is_refusal(reply)));
    assert!(client.call("EXEC").starts_with("-EXECABORT"));
    assert_eq!(client.call("STRLEN k"), ":2000000");
    send(&mut client, b"*2\r\n$4\r\nECHO\r\n$100000000\r\n");
    send(&mut client, &[0; 20_000]);
    assert!(is_refusal(&client.receive().unwrap()));

    let thrift = StoreClient::new(node.location.clone());
    let error = thrift.put(b"k", &vec![0; LARGEST]).unwrap_err();
    assert!(
        error.refusal_kind().is_some() && error.to_string().contains("--max-work-memory"),
        "{error}"
    );
    assert_eq!(thrift.get(b"k").unwrap().unwrap().len(), 2_000_000);
}

#[test]
fn short_requests_that_multiply_their_data_stay_within_the_budget() {
    let node = start(&TIGHT);
    let mut client = patient(&node);
    client.call(&format!("XADD large 1-1 field {}", "x".repeat(1_000_000)));
    client.call(&format!("XADD small 1-1 field {}", "x".repeat(3_000)));
    client.call("XGROUP CREATE large group 0");
    client.call("XREADGROUP GROUP group me STREAMS large >");
    let streams = |key: &str, count| {
        format!(
            "STREAMS{}{}",
            format!(" {key}").repeat(count),
            " 0".repeat(count)
        )
    };
    let name = "n".repeat(60_000);
    assert_within([&node], TIGHT_MIB, || {
        for command in [
            format!("XREAD {}", streams("large", 300)),
            format!("XREAD {}", streams("small", 25_000)),
            format!("XREADGROUP GROUP group me {}", streams("large", 300)),
            format!("XREADGROUP GROUP {name} {name} {}", streams("large", 3_000)),
            eval(
                "return redis.call('xread', unpack(ARGV))",
                &format!("0 {}", streams("large", 300)),
            ),
        ] {
            let reply = client.call(&command);
            assert!(reply.starts_with('-'), "{command:.40}: {reply:.80}");
        }
        client.call("MULTI");
        client.pipeline(&["COMMAND DOCS"; 300]);
        assert!(client.call("EXEC").contains("no memory for its reply"));
    });
    assert!(client.call(&format!("XREAD {}", streams("large", 5))).len() > 5_000_000);
}

#[test]
fn small_requests_and_replication_go_on_while_a_large_request_waits_for_its_turn() {
    let stores = Stores::start(
        2,
        &[&REDIS[..], &TIGHT, &["--message-timeout=600"]].concat(),
    );
    let node = &stores.nodes[0];
    let hogs = [hog(node, 55), hog(node, 13)];
    let (mut large, mut small) = (connect(node), connect(node));
    send(&mut large, &encode("SETRANGE large 1999999 x"));
    let replies = small.pipeline(&["SET k 1", "APPEND k 2", "GET k", &eval("return 3", "0")]);
    assert_eq!(replies, ["+OK", ":2", "\"12", ":3"]);
    assert_eq!(small.pipeline(&["INCR n"; 5_000])[4_999], ":5000");
    stores.clients()[0].put(b"k", b"v").unwrap();
    for key in 0..8 {
        assert_eq!(
            connect(&stores.nodes[1]).call(&format!("SETRANGE {key} 1999999 x")),
            ":2000000"
        );
    }
    assert_eq!(small.call("EXISTS large"), ":0");
    drop(hogs);
    assert_eq!(large.receive().unwrap(), ":2000000");
}

#[test]
fn pipelines_of_small_commands_run_while_the_whole_budget_is_taken() {
    let node = start(&[&TIGHT[..], &["--message-timeout=600"]].concat());
    let _hogs = [hog(&node, 55), hog(&node, 13)];
    let request = encode(&format!("SET k {}", "x".repeat(40_000)));
    let mut stalled = Vec::from_iter((0..200).map(|_| connect(&node)));
    for client in &mut stalled {
        send(client, &[b"PING\r\n", &request[..39_000]].concat());
        client.receive().unwrap();
    }
    let set = format!("SET k {}", "x".repeat(4_000));
    let commands = [
        [&set, "GET k"].repeat(40),
        vec!["MULTI", "APPEND k x", "EXEC"],
    ];
    let replies = connect(&node).pipeline(&commands.concat().repeat(5));
    assert!(replies.iter().all(|reply| !reply.starts_with('-')));
    // These commands use up the connection's allowance before the first value is read.
    let replies = connect(&node).pipeline(&["MGET k"; 100]);
    assert!(replies.iter().all(|reply| reply.len() == 4_004));
    let thrift = StoreClient::new(node.location.clone());
    assert_eq!(thrift.get(b"k").unwrap().unwrap().len(), 4_001);
}

#[test]
fn a_wait_for_memory_ends_with_an_error_and_without_an_effect() {
    long_test!();
    let node = start(&[&TIGHT[..], &["--message-timeout=600"]].concat());
    let (_hogs, mut client) = ([hog(&node, 55), hog(&node, 13)], patient(&node));
    // The two commands are joined, so the first waits together with the second.
    let replies = client.pipeline(&["SET k v EX 600", "SETRANGE k 1999999 x"]);
    assert!(
        replies
            .iter()
            .all(|reply| reply.starts_with("-UNAVAILABLE")),
        "{replies:?}"
    );
    assert_eq!(client.call("EXISTS k"), ":0");
}

#[test]
fn an_idle_transaction_gives_way_to_a_request_that_waits() {
    let node = start(&[&TIGHT[..], &["--message-timeout=2"]].concat());
    let hogs = [hog(&node, 55), hog(&node, 13)];
    assert_eq!(connect(&node).call("SETRANGE k 1999999 x"), ":2000000");
    assert!(
        hogs.map(|mut hog| hog.call("EXEC"))
            .concat()
            .contains("it was idle")
    );
}

#[test]
fn unfinished_requests_and_unread_replies_stay_within_the_budget() {
    long_test!();
    let node = start(&[&TIGHT[..], &["--message-timeout=1"]].concat());
    let set = encode(&format!("SET k {}", "x".repeat(2 * MIB)));
    let reads = [encode("SETRANGE k 1999999 x"), encode("GET k")]
        .concat()
        .repeat(20);
    let write = b"\x80\x01\0\x01\0\0\0\x05write\0\0\0\x01\x0b\0\x02\0\x20\0\0";
    let write = [write, &set[..2 * MIB - 1]].concat();
    assert_within([&node], TIGHT_MIB, || {
        in_parallel(36, |number| {
            let (mut stream, bytes) = match number % 3 {
                0 => (patient(&node).0.into_inner(), &set[..2 * MIB]),
                1 => (patient(&node).0.into_inner(), &reads[..]),
                _ => (
                    TcpStream::connect(("127.0.0.1", node.location.port())).unwrap(),
                    &write[..],
                ),
            };
            stream.write_all(bytes).unwrap();
            let address = stream.local_addr().unwrap().to_string();
            eventually("the node has closed the connection", 3 * SOON, || {
                node.says(&address)
            });
        });
    });
    assert_eq!(connect(&node).call("SETRANGE k 1999999 x"), ":2000000");
}

#[test]
fn subscribers_that_do_not_read_share_one_budget() {
    let node = start(&TIGHT);
    let subscribe = |channel: usize| {
        let mut client = connect(&node);
        client.call(&format!("SUBSCRIBE {channel}"));
        client
    };
    let (_deaf, mut reader) = (Vec::from_iter((0..10).map(subscribe)), subscribe(0));
    let (mut publisher, message) = (connect(&node), "x".repeat(MIB));
    assert_within([&node], TIGHT_MIB, || {
        for channel in (0..10).cycle().take(200) {
            publisher.call(&format!("PUBLISH {channel} {message}"));
            if channel == 0 {
                assert!(reader.receive().unwrap().len() > MIB);
            }
        }
    });
    let channels = String::from_iter((0..20_000).map(|number| format!(" c{number}")));
    assert!(
        reader
            .call(&format!("SUBSCRIBE{channels}"))
            .contains("--max-work-memory")
    );
}

#[test]
fn a_call_that_names_many_keys_does_not_copy_all_their_values() {
    long_test!();
    let node = start(&TIGHT);
    let mut client = patient(&node);
    let keys = Vec::from_iter((0..600).map(|number| format!("k{number}")));
    for key in &keys {
        assert_eq!(client.call(&format!("SETRANGE {key} 249999 x")), ":250000");
    }
    assert_within([&node], TIGHT_MIB, || {
        let fetched = call(StoreSyncClient::new, &node.location, |node| {
            node.fetch_many(vec![b"k0".into(); 2_000])
        });
        assert_eq!(fetched.unwrap().len(), 4);
        in_parallel(400, |_| {
            let waited = call(StoreSyncClient::new, &node.location, |node| {
                let version = node.held_copy(b"k0".into())?.version.unwrap();
                node.wait_for_change(b"k0".into(), version, 1_000)
            });
            assert_eq!(waited.unwrap().value.unwrap().len(), 250_000);
        });
    });
    assert_within([&node], TIGHT_MIB / 2, || {
        assert_eq!(client.call(&format!("DEL {}", keys.join(" "))), ":600")
    });
}

#[test]
fn readers_of_whole_collections_stay_within_the_budget() {
    long_test!();
    let node = start(&TIGHT);
    for _ in 0..10 {
        connect(&node).call(&format!("RPUSH list{}", " x".repeat(10_000)));
    }
    let whole = format!("[{}]", vec!["\"x"; 100_000].join(", "));
    assert_within([&node], TIGHT_MIB, || {
        in_parallel(30, |_| {
            assert!(patient(&node).call("LRANGE list 0 -1") == whole)
        });
    });
}

#[test]
fn large_replies_do_not_pile_up_behind_an_addition_that_waits_for_them() {
    let node = start(&TIGHT);
    let mut client = patient(&node);
    for key in 0..40 {
        client.call(&format!("SETRANGE {key} {MIB} x"));
    }
    let commands =
        (0..40).flat_map(|key| [format!("GETEX {key} EX 600"), format!("RPUSH used {key}")]);
    let replies = client.pipeline(&Vec::from_iter(commands));
    assert_eq!(replies.iter().find(|reply| reply.starts_with('-')), None);
    assert_eq!(replies[79], ":40");
}

#[test]
fn a_full_node_refuses_additions_but_lets_a_collection_shrink() {
    let node = start(&["--max-memory=10000"]);
    let mut client = connect(&node);
    let push = format!("RPUSH l {}", "x".repeat(4_000));
    assert_eq!(client.pipeline(&[&push; 2]), [":1", ":2"]);
    assert!(
        client
            .pipeline(&[&push; 100])
            .iter()
            .all(|reply| reply.starts_with("-OOM"))
    );
    assert_eq!(
        client.pipeline(&[&push, "LTRIM l 0 0", "LLEN l", &push, &push])[1..3],
        ["+OK", ":1"]
    );
}

#[test]
fn readers_of_collections_take_no_processor_time_while_they_wait_for_memory() {
    long_test!();
    let node = start(&[&TIGHT[..], &["--message-timeout=600"]].concat());
    let element = "x".repeat(MIB + MIB / 2);
    connect(&node).call(&format!("RPUSH l {element}"));
    let mut readers = [(); 30].map(|()| patient(&node));
    for reader in &mut readers {
        send(reader, &encode("LINDEX l 0").repeat(8));
    }
    eventually("the node is idle", SOON, || {
        let before = ticks(&node);
        thread::sleep(Duration::from_millis(500));
        ticks(&node) <= before + 2
    });
    thread::scope(|scope| {
        for reader in &mut readers {
            scope.spawn(|| assert!((0..8).all(|_| reader.receive().unwrap()[1..] == element)));
        }
    });
}
