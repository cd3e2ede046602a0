//! Tests pub/sub between real nodes.

use crate::common::stores::Stores;
use crate::common::{SOON, eventually};
use crate::resp::eval;
use crate::{REDIS, connect, start};

#[test]
fn subscribers_of_both_protocols_are_reached_and_counted_from_any_node() {
    let stores = Stores::start(3, &REDIS);
    let [mut two, mut three, mut other] = [0, 1, 2].map(|index| connect(&stores.nodes[index]));
    three.call("HELLO 3");
    assert_eq!(two.call("SUBSCRIBE news"), "[\"subscribe, \"news, :1]");
    assert_eq!(two.call("PSUBSCRIBE n*"), "[\"psubscribe, \"n*, :2]");
    assert_eq!(three.call("PSUBSCRIBE n*"), ">[\"psubscribe, \"n*, :1]");
    assert_eq!(three.call("SSUBSCRIBE news"), ">[\"ssubscribe, \"news, :1]");
    let counts = other.pipeline(&[
        "PUBSUB NUMSUB news none",
        "PUBSUB NUMPAT",
        "PUBSUB CHANNELS",
        "PUBSUB SHARDCHANNELS x*",
    ]);
    assert_eq!(counts, ["[\"news, :1, \"none, :0]", ":1", "[\"news]", "[]"]);

    let replies = other.pipeline(&[
        "MULTI",
        "PUBLISH news 1",
        "SET k v",
        "EXEC",
        "SPUBLISH news 2",
    ]);
    assert_eq!(replies[3..], ["[:3, +OK]", ":1"]);
    assert_eq!(two.receive().unwrap(), "[\"message, \"news, \"1]");
    assert_eq!(two.receive().unwrap(), "[\"pmessage, \"n*, \"news, \"1]");
    assert_eq!(three.receive().unwrap(), ">[\"pmessage, \"n*, \"news, \"1]");
    assert_eq!(three.receive().unwrap(), ">[\"smessage, \"news, \"2]");

    assert_eq!(
        [two.call("PING"), three.call("GET k")],
        ["[\"pong, \"]", "\"v"]
    );
    assert!(two.call("GET k").starts_with("-ERR Can't execute 'get'"));
    assert_eq!(
        two.pipeline(&["UNSUBSCRIBE", "PUNSUBSCRIBE", "GET k"])[1..],
        ["[\"punsubscribe, \"n*, :0]", "\"v"]
    );
    drop(three);
    eventually("nobody listens", SOON, || {
        other.call("PUBLISH news 3") == ":0"
    });
}

#[test]
fn a_subscriber_that_does_not_read_is_disconnected_and_the_others_miss_nothing() {
    let node = start(&[]);
    let [mut deaf, mut reader, mut publisher] = [(); 3].map(|()| connect(&node));
    deaf.call("SUBSCRIBE c");
    reader.call("SUBSCRIBE c");
    let padding = "x".repeat(1_000_000);
    for number in 0..80 {
        publisher.call(&format!("PUBLISH c {padding}{number}"));
        assert!(reader.receive().unwrap().ends_with(&format!("x{number}]")));
    }
    node.wait_for("has fallen behind");
    eventually("one is left", SOON, || {
        publisher.call("PUBSUB NUMSUB c") == "[\"c, :1]"
    });
}

#[test]
fn a_message_takes_its_memory_once_however_many_subscribers_wait_for_it() {
    let node = start(&["--max-work-memory", "67108864", "--max-value", "1000000"]);
    let mut subscribers = Vec::from_iter((0..100).map(|_| connect(&node)));
    for subscriber in &mut subscribers {
        subscriber.pipeline(&["SUBSCRIBE 0", "SUBSCRIBE 1"]);
    }
    let burst = "for i = 1, 3000 do redis.call('publish', i % 2, i) end";
    connect(&node).call(&eval(burst, "0"));
    for subscriber in &mut subscribers {
        for number in 1..=3_000 {
            assert!(
                subscriber
                    .receive()
                    .unwrap()
                    .ends_with(&format!("\"{number}]"))
            );
        }
    }
}

#[test]
fn a_node_with_two_gigabytes_holds_100_000_subscriptions() {
    let node = start(&["--max-memory", "2000000000"]);
    let channels = String::from_iter((0..100_000).map(|number| format!(" {number:064}")));
    let reply = connect(&node).call(&format!("SUBSCRIBE{channels}"));
    assert!(reply.starts_with("[\"subscribe"), "{reply}");
}

#[test]
fn the_limits_on_connections_refuse_a_subscription_but_close_no_subscriber() {
    let node = start(&["--max-connections", "50", "--max-connections-per-ip", "10"]);
    let mut clients = Vec::new();
    for number in 0..80 {
        clients.push(connect(&node));
        let reply = clients[number].call("SUBSCRIBE c");
        assert_eq!(reply.contains("--max-connections"), number >= 45, "{reply}");
    }
    assert_eq!(connect(&node).call("PUBLISH c m"), ":45");
    clients[0].pipeline(&["UNSUBSCRIBE", "PING"]);
    assert_eq!(connect(&node).call("SUBSCRIBE c"), "[\"subscribe, \"c, :1]");
}
