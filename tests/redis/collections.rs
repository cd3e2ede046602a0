//! Tests what `differential` cannot compare about collections: large sizes, limits, chance, and the other commands.

use std::collections::BTreeSet;
use std::io::Write;

use thrifty_p2p::client::StoreClient;

use crate::common::http::{HTTP, get_json, http_of};
use crate::common::{run, run_with_input};
use crate::resp::eval;
use crate::{connect, start};

const FOUR_TYPES: [&str; 4] = [
    "HSET h b 1 a é\n",
    "SADD s b a",
    "ZADD z inf b 0.5 a",
    "RPUSH l b a b",
];
const FOUR_READS: [&str; 4] = [
    "HGETALL h",
    "SMEMBERS s",
    "ZRANGE z 0 -1 WITHSCORES",
    "LRANGE l 0 -1",
];

/// Returns the strings in a reply.
fn strings(reply: &str) -> Vec<String> {
    reply
        .split('"')
        .skip(1)
        .map(|word| word.trim_end_matches([',', ' ', '[', ']']).into())
        .collect()
}

fn numbered(prefix: &str, count: usize) -> String {
    Vec::from_iter((0..count).map(|number| format!("{prefix}{number}"))).join(" ")
}

#[test]
fn collections_survive_a_dump_in_each_format_and_are_shown_readably() {
    let node = start(&HTTP);
    let mut client = connect(&node);
    client.pipeline(&FOUR_TYPES);
    client.call("PEXPIREAT h 4000000000123");
    let expected = client.pipeline(&FOUR_READS);
    for format in ["tsv", "csv", "json"] {
        let dump = run("storedump", &["-h", node.at(), "--format", format]).stdout;
        assert_eq!(client.call("DEL h s z l"), ":4");
        assert!(
            run_with_input("storeload", &["-h", node.at(), "-"], &dump)
                .status
                .success()
        );
        assert_eq!(client.pipeline(&FOUR_READS), expected, "{format}");
        assert!(client.call("PEXPIRETIME h").starts_with(":40000000"));
    }
    let get = |more: &[&str]| {
        String::from_utf8(run("storeget", &[&["-h", node.at()], more].concat()).stdout).unwrap()
    };
    let lines = [
        r#"hash {"b": "1", "a": "é\n"}"#,
        r#"set {"b", "a"}"#,
        r#"zset {"a": 0.5, "b": inf}"#,
        r#"list ["b", "a", "b"]"#,
    ];
    assert_eq!(Vec::from_iter(get(&["h", "s", "z", "l"]).lines()), lines);
    assert!(get(&["--json", "z"]).contains(r#""items":[["a","0.5"],["b","inf"]]"#));
    assert_eq!(
        get_json(&http_of(&node), "/key.json?h")["copies"][0]["collection"],
        "hash of 2 fields"
    );
}

#[test]
fn the_bytes_of_a_collection_are_a_string_for_redis_and_a_copy_for_thrift() {
    let node = start(&[]);
    let (mut client, native) = (connect(&node), StoreClient::new(node.location.clone()));
    client.call("RPUSH l a b");
    let mut bytes = native.get(b"l").unwrap().unwrap();
    let escaped: String = bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect();
    let (first, rest) = escaped.split_at(4);
    write!(
        client.0.get_mut(),
        "SET set \"{escaped}\"\nSET appended \"{first}\"\nAPPEND appended \"{rest}\"\n"
    )
    .unwrap();
    (0..3).for_each(|_| drop(client.receive()));
    for key in ["set", "appended"] {
        assert_eq!(client.call(&format!("TYPE {key}")), "+string");
        assert_eq!(
            client.call(&format!("GET {key}")),
            format!("\"{}", String::from_utf8_lossy(&bytes))
        );
    }
    native.put(b"copy", &bytes).unwrap();
    assert_eq!(client.call("LRANGE copy 0 -1"), "[\"a, \"b]");
    // This is the end of the first element.
    bytes[24] = 9;
    native.put(b"copy", &bytes).unwrap();
    for reply in client.pipeline(&["LRANGE copy 0 -1", "RPUSH copy c", "LPOP copy"]) {
        assert!(reply.contains("damaged"), "{reply}");
    }
    assert_eq!(native.get(b"copy").unwrap(), Some(bytes));
}

#[test]
fn scan_finds_the_keys_of_one_type() {
    let node = start(&[]);
    let mut client = connect(&node);
    client.pipeline(&FOUR_TYPES);
    client.pipeline(&["SET k v", &format!("RPUSH l {}", "x".repeat(100_000))]);
    for (kind, key) in [
        ("hash", "h"),
        ("set", "s"),
        ("ZSET", "z"),
        ("list", "l"),
        ("string", "k"),
    ] {
        assert_eq!(
            strings(&client.call(&format!("SCAN 0 TYPE {kind}"))),
            ["0", key]
        );
    }
}

#[test]
fn a_scan_returns_each_lasting_member_once_while_others_come_and_go() {
    let node = start(&[]);
    let mut client = connect(&node);
    client.call(&format!(
        "SADD s {} {}",
        numbered("old", 300),
        numbered("lasting", 300)
    ));
    let (mut cursor, mut seen) = ("0".to_owned(), Vec::new());
    for turn in 0.. {
        let mut page = strings(&client.call(&format!("SSCAN s {cursor} MATCH l*")));
        cursor = page.remove(0);
        assert!(page.len() <= 10);
        seen.extend(page);
        client.pipeline(&[
            format!("SREM s old{turn} old1{turn}"),
            format!("SADD s new{turn}"),
        ]);
        if cursor == "0" {
            break;
        }
    }
    assert_eq!((seen.len(), BTreeSet::from_iter(&seen).len()), (300, 300));
}

#[test]
fn random_picks_reach_every_member_and_repeat_only_if_asked_to() {
    let node = start(&[]);
    let mut client = connect(&node);
    client.call(&format!("SADD s {}", numbered("m", 10)));
    let mut count = |command: &str, times: usize| {
        let picked = strings(&client.pipeline(&vec![command; times]).concat());
        (picked.len(), BTreeSet::from_iter(picked).len())
    };
    assert_eq!(count("SRANDMEMBER s", 500), (500, 10));
    assert_eq!(count("SRANDMEMBER s -500", 1), (500, 10));
    assert_eq!(count("SRANDMEMBER s 9", 1), (9, 9));
    assert_eq!(count("SPOP s 3", 5), (10, 10));
    assert_eq!(client.call("EXISTS s"), ":0");
}

#[test]
fn a_command_beyond_a_limit_is_refused_and_changes_nothing() {
    let node = start(&["--max-value=1000"]);
    let mut client = connect(&node);
    let fill = |length| format!("HSET h a 2 b {}", "x".repeat(length));
    let replies = client.pipeline(&[
        &fill(961),
        "EXISTS h",
        "HSET h a 1",
        &fill(961),
        "HGETALL h",
        &fill(960),
    ]);
    let refusal = "-ERR hash exceeds maximum allowed size (1000 bytes, see --max-value)";
    assert_eq!(replies, [refusal, ":0", ":1", refusal, "[\"a, \"1]", ":1"]);
    assert_eq!(
        client.pipeline(&["HINCRBY h a 8", "HINCRBY h a 7"]),
        [refusal, ":9"]
    );
    assert!(
        client
            .call("HRANDFIELD h -9999999999999")
            .contains("512 MiB")
    );
}

#[test]
fn scripts_of_one_round_get_distinct_times_and_can_pass_long_batches() {
    let node = start(&[]);
    let mut client = connect(&node);
    let window = eval(
        "redis.call('sadd', KEYS[1], table.concat(redis.call('time'), '.'))",
        "1 times",
    );
    client.pipeline(&[&window; 100]);
    assert_eq!(client.call("SCARD times"), ":100");
    let batch = eval(
        "return redis.call('rpush', KEYS[1], unpack(ARGV))",
        &format!("1 l {}", numbered("e", 7_000)),
    );
    assert_eq!(client.call(&batch), ":7000");
}
