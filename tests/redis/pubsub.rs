//! Tests pub/sub between real nodes.

use crate::common::stores::Stores;
use crate::common::{SOON, eventually};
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
