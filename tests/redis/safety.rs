//! Tests the Redis port's password, TLS and limits.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::common::{SOON, ended, eventually, run};
use crate::resp::{Resp, encode};
use crate::{connect, connect_to, long, start};

/// Sends bytes, and returns all that arrives until the node closes the connection.
fn last_words(mut client: Resp<TcpStream>, request: &[u8]) -> String {
    client.0.get_mut().write_all(request).unwrap();
    let mut reply = String::new();
    client.0.read_to_string(&mut reply).unwrap();
    reply
}

#[test]
fn without_the_password_a_client_can_do_nothing() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "secret\n").unwrap();
    let node = start(&["--redis-password-file", file.path().to_str().unwrap()]);
    let mut client = connect(&node);
    for (command, start) in [
        ("GET k", "-NOAUTH"),
        ("HELLO 3", "-NOAUTH"),
        ("GET", "-NOAUTH"),
        ("NONSENSE", "-NOAUTH"),
        ("AUTH secre", "-WRONGPASS"),
        ("AUTH root secret", "-WRONGPASS"),
        ("MULTI", "-NOAUTH"),
        ("HELLO 3 AUTH default secret", "%["),
        ("GET k", "_"),
        ("RESET", "+RESET"),
        ("SET k v", "-NOAUTH"),
        ("AUTH secret", "+OK"),
        ("GET k", "$-1"),
    ] {
        let reply = client.call(command);
        assert!(reply.starts_with(start), "{command}: {reply}");
    }
    let reply = last_words(connect(&node), b"*2\r\n$4\r\nAUTH\r\n$100000\r\n");
    assert!(reply.starts_with("-ERR Protocol error"), "{reply}");
}

#[test]
fn an_unprotected_port_for_other_hosts_is_refused() {
    let output = run("storeserver", &["--bootstrap", "--redis", "0.0.0.0:0"]);
    let (status, message) = ended(&output);
    assert_eq!(status, Some(2));
    assert!(message.contains("--redis-unprotected"), "{message}");
}

#[test]
fn the_body_of_a_post_is_not_executed() {
    let node = start(&[]);
    let post = b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET k v\r\n";
    assert_eq!(last_words(connect(&node), post), "");
    assert_eq!(
        last_words(connect(&node), b"GET k\nquit\n"),
        "$-1\r\n+OK\r\n"
    );
}

#[test]
fn a_redis_client_at_the_thrift_port_is_told_where_to_go() {
    let node = start(&[]);
    let reply = connect_to(node.location.port()).unwrap().call("PING");
    assert!(reply.contains("--redis"), "{reply}");
}

#[test]
fn a_pipeline_may_be_larger_than_the_buffers_of_its_connection() {
    let node = start(&[]);
    let message = "x".repeat(100_000);
    let replies = connect(&node).pipeline(&vec![
        format!("ECHO {message}");
        long::amount(300, 2_000) as usize
    ]);
    assert!(replies.iter().all(|reply| reply[1..] == message));
}

#[test]
fn a_command_may_be_larger_than_a_thrift_message() {
    long_test!();
    let node = start(&[]);
    let keys = format!(" {}", "k".repeat(100)).repeat(300_000);
    assert_eq!(connect(&node).call(&format!("EXISTS{keys}")), ":0");
    let reply = connect(&node).call(&format!("EXISTS {}", keys.replace(' ', "")));
    assert!(reply.starts_with("-ERR the key has"), "{reply}");
}

#[test]
fn a_transaction_cannot_keep_its_key_busy_without_end() {
    long_test!();
    let node = start(&[]);
    let mut client = connect(&node);
    client.call("MULTI");
    client.pipeline(&["DEL k", "SETRANGE k 100000 x"].repeat(40_000));
    assert!(client.call("EXEC").contains("too often"));
    assert_eq!(client.call("EXISTS k"), ":0");
}

#[test]
fn a_client_that_stalls_is_disconnected() {
    long_test!();
    let node = start(&["--message-timeout", "1"]);
    assert_eq!(last_words(connect(&node), b"*2\r\n$3\r\nGET"), "");
    let mut deaf = connect(&node);
    deaf.call(&format!("SET k {}", "x".repeat(1_000_000)));
    let gets = encode("GET k").repeat(1_000);
    deaf.0.get_mut().write_all(&gets).unwrap();
    eventually("it is closed", SOON, || {
        node.says("did not read its replies")
    });
    assert_eq!(connect(&node).call("STRLEN k"), ":1000000");
}

#[test]
fn a_contrived_pattern_is_refused_wherever_it_is_matched() {
    let node = start(&[]);
    let (mut client, mut subscriber) = (connect(&node), connect(&node));
    let (name, pattern) = ("a".repeat(60_000), format!("*{}b", "a".repeat(4_000)));
    client.call(&format!("SADD {name} {name}"));
    for command in [&format!("SSCAN {name} 0 MATCH"), "SCAN 0 MATCH", "KEYS"] {
        assert!(
            client
                .call(&format!("{command} {pattern}"))
                .contains("takes too long")
        );
    }
    subscriber.pipeline(&[
        format!("SUBSCRIBE {name}a"),
        format!("PSUBSCRIBE {pattern}"),
    ]);
    assert!(
        client
            .call(&format!("PUBSUB CHANNELS {pattern}"))
            .starts_with("-ERR")
    );
    assert_eq!(client.call(&format!("PUBLISH {name} m")), ":0");
    node.wait_for("a pattern that takes too long");
    assert!(subscriber.receive().is_err());
}
