//! Tests the commands that show what the clients do.

use std::net::TcpStream;
use std::process::Command;

use crate::common::stores::Stores;
use crate::resp::{Resp, eval};
use crate::{REDIS, connect, is_installed, port_of, start};

fn address(client: &Resp<TcpStream>) -> String {
    client.0.get_ref().local_addr().unwrap().to_string()
}

#[track_caller]
fn assert_fields(list: &str, fields: &str) {
    assert_eq!(list.lines().count(), 1, "{list}");
    for field in fields.split(' ') {
        assert!(
            list.split_whitespace().any(|other| other == field),
            "{field}: {list}"
        );
    }
}

/// Returns the microseconds and the words of each entry in the slow log, with the oldest first.
fn slow_log(client: &mut Resp<TcpStream>) -> Vec<(u64, String)> {
    let (reply, mut entries) = (client.call("SLOWLOG GET -1"), Vec::new());
    for entry in reply.split("[:").skip(1) {
        let (numbers, rest) = entry.split_once(", [\"").unwrap();
        let micros = numbers.rsplit(':').next().unwrap().parse().unwrap();
        entries.insert(
            0,
            (
                micros,
                rest.split_once("], ").unwrap().0.replace(", \"", " "),
            ),
        );
    }
    entries
}

#[test]
fn client_list_shows_what_each_connection_has_done() {
    let node = start(&[]);
    let [mut busy, mut listener, mut operator] = [(); 3].map(|()| connect(&node));
    busy.pipeline(&[
        "CLIENT SETNAME busy",
        "CLIENT SETINFO lib-name mine",
        "SELECT 3",
    ]);
    busy.pipeline(&["INCR n"; 500]);
    listener.pipeline(&["SUBSCRIBE a", "PSUBSCRIBE b*"]);
    assert_eq!(operator.call("CLIENT LIST").lines().count(), 3);
    let fields = format!(
        "addr={} db=3 cmd=incr tot-cmds=503 lib-name=mine flags=N",
        address(&busy)
    );
    assert_fields(&operator.call("CLIENT LIST NAME busy"), &fields);
    assert_fields(
        &operator.call("CLIENT LIST TYPE pubsub"),
        "flags=P sub=1 psub=1 tot-net-in=55",
    );
    let id = operator.call("CLIENT ID");
    assert_fields(
        &operator.call(&format!("CLIENT LIST ID 999 {}", &id[1..])),
        "cmd=client|list user=default",
    );
}

#[test]
fn client_kill_closes_only_the_connections_that_pass_all_filters() {
    let node = start(&[]);
    let [mut one, mut two, mut listener, mut operator] = [(); 4].map(|()| connect(&node));
    one.call("PING");
    two.call("CLIENT SETNAME two");
    listener.call("SUBSCRIBE a");
    for filters in [
        "TYPE normal USER",
        "TYPE odd",
        "ID x",
        "ID 0",
        "MAXAGE 0",
        "SKIPME maybe",
        "COLOR red",
        "1.2.3.4:5",
    ] {
        assert!(
            operator
                .call(&format!("CLIENT KILL {filters}"))
                .starts_with("-ERR"),
            "{filters}"
        );
    }
    for filters in [
        "NAME two TYPE pubsub",
        "USER shop",
        "MAXAGE 9999",
        "IDLE 9999",
        "IP 127.0.0.9",
    ] {
        assert_eq!(operator.call(&format!("CLIENT KILL {filters}")), ":0");
    }
    assert_eq!(
        operator.call(&format!("CLIENT KILL {}", address(&one))),
        "+OK"
    );
    assert_eq!(two.call("PING"), "+PONG");
    assert_eq!(operator.call("CLIENT KILL USER default"), ":2");
    assert_eq!(operator.call("CLIENT KILL IP 127.0.0.1 SKIPME no"), ":1");
    for mut client in [one, two, listener, operator] {
        assert!(client.try_call("PING").is_err());
    }
    node.wait_for("closed 2 connections");
}

#[test]
fn without_a_threshold_the_slow_log_has_each_command_once_and_no_password() {
    let node = start(&[]);
    let mut client = connect(&node);
    assert!(
        client
            .call("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len -1")
            .starts_with("-ERR")
    );
    assert!(
        client
            .call("CONFIG GET slowlog-log-*")
            .ends_with("\"10000]")
    );
    client.pipeline(&[
        "CONFIG SET slowlog-log-slower-than 0",
        "SLOWLOG RESET",
        "GET a",
        &format!("SET a {}", "x".repeat(130)),
        &format!("MGET{}", " a".repeat(40)),
        "PUBLISH c m",
        "AUTH default secret",
        "AUHT secret",
        "MULTI",
        "INCR n",
        "CONFIG SET requirepass secret",
        "EXEC",
    ]);
    let commands = Vec::from_iter(slow_log(&mut client).into_iter().map(|(_, words)| words));
    let expected = [
        "SLOWLOG RESET",
        "GET a",
        &format!("SET a {}... (2 more bytes)", "x".repeat(128)),
        &format!("MGET{} ... (10 more arguments)", " a".repeat(30)),
        "PUBLISH c m",
        "AUTH (redacted) (redacted)",
        "INCR n",
        "CONFIG SET requirepass (redacted)",
    ];
    assert_eq!(commands, expected);
    assert_eq!(
        client.pipeline(&["CONFIG SET slowlog-max-len 2", "SLOWLOG LEN"])[1],
        ":2"
    );
    let turned_off = client.pipeline(&[
        "CONFIG SET slowlog-log-slower-than -1",
        "SLOWLOG RESET",
        "KEYS *",
        "SLOWLOG LEN",
    ]);
    assert_eq!(turned_off[3], ":0");
}

#[test]
fn the_slow_log_blames_a_script_for_its_own_time_in_a_pipeline_and_in_a_transaction() {
    let node = start(&[]);
    let mut client = connect(&node);
    let [quick, slow] = [1, 10_000_000].map(|count| {
        eval(
            "for i = 1, tonumber(ARGV[1]) do end",
            &format!("1 k {count}"),
        )
    });
    for (first, last) in [("SET k 1", "GET k"), ("MULTI", "EXEC")] {
        client.pipeline(&["SLOWLOG RESET", first, &quick, &slow, &quick, last]);
        let log = slow_log(&mut client);
        let time_of = |end| {
            log.iter()
                .filter(|(_, words)| words.ends_with(end))
                .map(|(micros, _)| *micros)
                .max()
        };
        assert!(
            time_of("end 1 k 10000000") > time_of("end 1 k 1"),
            "{log:?}"
        );
    }
}

#[test]
fn a_monitor_sees_each_request_once_as_one_line_and_no_password() {
    let node = start(&[]);
    for version in ["HELLO 2", "HELLO 3"] {
        let (mut monitor, mut client) = (connect(&node), connect(&node));
        client.call("SELECT 2");
        assert_eq!(monitor.pipeline(&[version, "MONITOR"])[1], "+OK");
        client.pipeline(&[
            "set k a\r\n\"'\\é",
            "KEYS *",
            "AUTH secret",
            "HELLO 2 AUTH default secret",
            "ACL SETUSER u >secret",
            "CONFIG SET requirepass secret",
            "MULTI",
            "GET k",
            "EXEC",
        ]);
        let hello = format!("\"HELLO\"{}", " \"(redacted)\"".repeat(4));
        for words in [
            r#""set" "k" "a\r\n\"'\\\xc3\xa9""#,
            r#""KEYS" "*""#,
            r#""AUTH" "(redacted)""#,
            &hello,
            r#""MULTI""#,
            r#""GET" "k""#,
            r#""EXEC""#,
        ] {
            let line = monitor.receive().unwrap();
            let (time, rest) = line.split_once(' ').unwrap();
            assert!(time.parse::<f64>().unwrap() > 1e9);
            assert_eq!(rest, format!("[2 {}] {words}", address(&client)));
        }
        assert_fields(
            &client.call(&format!("CLIENT LIST ADDR {}", address(&monitor))),
            "flags=O",
        );
        assert_eq!(monitor.call("RESET"), "+RESET");
        client.call("GET k");
        assert_eq!(monitor.call("PING"), "+PONG");
    }
}

#[test]
fn a_monitor_that_does_not_read_is_disconnected_and_holds_up_nobody() {
    long_test!();
    let node = start(&[]);
    let (mut monitor, mut client) = (connect(&node), connect(&node));
    monitor.call("MONITOR");
    let request = format!("EXISTS{}", format!(" {}", "é".repeat(500)).repeat(100));
    for _ in 0..200 {
        assert_eq!(client.call(&request), ":0");
    }
    node.wait_for("has fallen behind");
}

#[test]
fn memory_usage_is_the_same_at_every_node_and_adds_up_to_the_used_memory() {
    let stores = Stores::start(2, &[&REDIS[..], &["--replicas=1"]].concat());
    let mut clients = [0, 1].map(|index| connect(&stores.nodes[index]));
    // A pipeline would run as a transaction, whose record takes memory too.
    clients[0].call("SET small 1");
    clients[0].call(&format!("HSET large f {}", "x".repeat(5_000)));
    let (mut used, mut sums) = (0, Vec::new());
    for client in &mut clients {
        let sizes = client.pipeline(&["MEMORY USAGE small", "memory usage large samples 0"]);
        sums.push(
            sizes
                .iter()
                .map(|size| size[1..].parse::<usize>().unwrap())
                .sum::<usize>(),
        );
        let info = client.call("INFO memory");
        used += info
            .lines()
            .find_map(|line| line.strip_prefix("used_memory:"))
            .unwrap()
            .parse::<usize>()
            .unwrap();
        assert_eq!(client.call("MEMORY USAGE missing"), "$-1");
    }
    assert_eq!(sums, [used; 2]);
    if is_installed("redis-cli", Command::new("redis-cli").arg("--version")) {
        let port = port_of(&stores.nodes[1]).to_string();
        let output = Command::new("redis-cli")
            .args(["-p", &port, "--memkeys"])
            .output()
            .unwrap();
        assert!(
            output.status.success()
                && String::from_utf8_lossy(&output.stdout).contains("\"large\""),
            "{output:?}"
        );
    }
}
