//! Tests where scripts differ from a real server: their keys, their limits and their cache.

use crate::crowds::crowd;
use crate::resp::eval;
use crate::{connect, start};

#[test]
fn a_script_that_is_stopped_changes_nothing_and_publishes_nothing() {
    let node = start(&[]);
    let (_crowd, mut client, mut subscriber) = (crowd(&node), connect(&node), connect(&node));
    subscriber.call("SUBSCRIBE c");
    for (end, error) in [
        (
            "redis.call('set', 'b', 1) redis.call('flushall') while true do end",
            "time limit",
        ),
        (
            "while true do pcall(string.find, ('a'):rep(3000), '.-.-.-.-b') end",
            "time limit",
        ),
        (
            "local s = 'x' while true do pcall(function() s = s .. s end) end",
            "memory limit",
        ),
    ] {
        let script =
            format!("redis.call('set', KEYS[1], 1) redis.call('publish', 'c', 'early') {end}");
        let replies = client.pipeline(&[&eval(&script, "1 a"), "DBSIZE"]);
        assert!(
            replies[0].contains(error) && replies[1] == ":0",
            "{end}: {replies:?}"
        );
    }
    assert_eq!(
        client.call(&eval("return redis.call('publish', 'c', 'late')", "0")),
        ":1"
    );
    assert_eq!(subscriber.receive().unwrap(), "[\"message, \"c, \"late]");
}

#[test]
fn a_script_that_computes_its_key_keeps_its_place_in_a_pipeline() {
    let node = start(&[]);
    let mut client = connect(&node);
    let derived = eval("return redis.call('incr', KEYS[1] .. ':1')", "1 k");
    let undeclared = eval("return redis.call('incr', 'k:1')", "0");
    let replies = client.pipeline(&["INCR k:1", &derived, &undeclared].repeat(3));
    assert_eq!(
        replies,
        Vec::from_iter((1..=9).map(|sum| format!(":{sum}")))
    );
    let replies = client.pipeline(&["MULTI", "SET k v", &derived, "EXEC", "MGET k k:1"]);
    assert_eq!(replies[3..], ["[+OK, :10]", "[\"v, \"10]"]);
}

#[test]
fn a_script_that_unexpectedly_uses_another_key_overwrites_no_later_write() {
    let node = start(&[]);
    let mut client = connect(&node);
    let set = |arguments: &str| eval("return redis.call('set', ARGV[1], ARGV[2])", arguments);
    client.call(&set("1 a a first"));
    let replies = client.pipeline(&[set("1 a b earlier"), set("1 b b later")]);
    assert_eq!(replies, ["+OK"; 2]);
    assert_eq!(client.call("GET b"), "\"later");
}

#[test]
fn a_flood_of_scripts_pushes_out_no_loaded_script() {
    let node = start(&[]);
    let mut client = connect(&node);
    let sha = client.call("SCRIPT LOAD return(-1)");
    client.pipeline(&Vec::from_iter(
        (0..2_000).map(|number| format!("EVAL return({number}) 0")),
    ));
    assert!(
        client
            .call("INFO memory")
            .contains("number_of_cached_scripts:501\r")
    );
    assert_eq!(client.call(&format!("EVALSHA {} 0", &sha[1..])), ":-1");
}

#[test]
fn scripts_and_transactions_change_a_large_value_without_copying_it_each_time() {
    let node = start(&[]);
    let mut client = connect(&node);
    client.call("SETRANGE k 12000000 x");
    let script = "for i = 1, 3000 do redis.call('setbit', KEYS[1], i, 1) end return redis.call('getbit', KEYS[1], 9)";
    assert_eq!(client.call(&eval(script, "1 k")), ":1");
    client.call("MULTI");
    client.pipeline(&["APPEND k x"].repeat(999));
    assert!(client.call("EXEC").ends_with(":12001000]"));
}

#[test]
fn a_script_sees_one_instant_and_can_ask_about_the_server() {
    let node = start(&[]);
    for script in [
        "local t = redis.call('time') while os.clock() < 0.01 do end return t[2] == redis.call('time')[2]",
        "return redis.call('pubsub', 'numsub', 'c')[2] == 0 and #redis.call('info') > 0",
    ] {
        assert_eq!(connect(&node).call(&eval(script, "0")), ":1");
    }
}
