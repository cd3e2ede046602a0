//! Tests what tools read about a server, its commands and its keys.

use std::collections::BTreeMap;
use std::process::Command;

use crate::common::{SOON, eventually, resident_kilobytes};
use crate::{connect, is_installed, port_of, start};

fn fields(text: &str, separator: char) -> BTreeMap<String, String> {
    let pairs = text
        .split_whitespace()
        .filter_map(|word| word.split_once(separator));
    pairs
        .map(|(name, value)| (name.into(), value.into()))
        .collect()
}

#[test]
fn info_follows_the_memory_and_the_work_of_the_node() {
    let node = start(&["--max-memory=1.5gb"]);
    let (mut client, info) = (connect(&node), || fields(&connect(&node).call("INFO"), ':'));
    client.call(&format!("SET k {}", "x".repeat(3 << 20)));
    assert_eq!(info()["used_memory_human"], "3.00M");
    client.call("DEL k");
    let number = |name: &str| info()[name].parse::<f64>().unwrap();
    assert!(number("used_memory") < 1e3 && number("used_memory_peak") > 3e6);
    assert_eq!(info()["maxmemory_human"], "1.50G");
    eventually("the figures are measured", SOON, || {
        client.pipeline(&["PING"; 100]);
        (number("used_memory_rss") - 1024.0 * resident_kilobytes(&node) as f64).abs() < 1e6
            && number("instantaneous_ops_per_sec") > 10.0
            && number("used_cpu_user") > 0.0
    });
    let other = fields(&connect(&start(&[])).call("INFO"), ':');
    assert!(other["run_id"].len() == 40 && other["run_id"] != info()["run_id"]);
}

#[test]
fn a_connection_shows_its_transaction_and_its_latest_settings() {
    let node = start(&[]);
    let mut client = connect(&node);
    client.pipeline(&["CLIENT SETNAME me", "MULTI", "SELECT 2", "CLIENT INFO"]);
    let listed = fields(&connect(&node).call("CLIENT LIST NAME me"), '=');
    assert!(
        listed["multi"] == "2" && listed["multi-mem"] != "0",
        "{listed:?}"
    );
    client.call("EXEC");
    let own = fields(&client.call("CLIENT INFO"), '=');
    assert_eq!(
        ["db", "multi", "flags", "cmd"].map(|name| &own[name]),
        ["2", "-1", "N", "client|info"]
    );
}

#[test]
fn object_names_the_encodings_of_redis() {
    let node = start(&[]);
    let (mut client, long) = (connect(&node), "x".repeat(9000));
    for (command, encoding) in [
        ("SET k 7", "int"),
        ("SET k a", "embstr"),
        ("SET k LONG", "raw"),
        ("SADD k 7", "intset"),
        ("SADD k a", "listpack"),
        ("HSET k a LONG", "hashtable"),
        ("ZADD k 1 LONG", "skiplist"),
        ("RPUSH k LONG", "quicklist"),
    ] {
        client.call(&command.replace("LONG", &long));
        let replies = client.pipeline(&[
            "OBJECT ENCODING k",
            "OBJECT REFCOUNT k",
            "DEL k",
            "OBJECT ENCODING k",
        ]);
        assert_eq!(replies, [&format!("\"{encoding}"), ":1", ":1", "$-1"]);
    }
}

#[test]
fn the_help_of_redis_cli_finds_commands_by_their_group() {
    if !is_installed("redis-cli", Command::new("redis-cli").arg("--version")) {
        return;
    }
    let node = start(&[]);
    for (group, command) in [
        ("@hash", "HGETALL"),
        ("@geo", "GEOADD"),
        ("@transactions", "DISCARD"),
    ] {
        let arguments = ["-p", &port_of(&node).to_string(), "help", group];
        let help = String::from_utf8(
            Command::new("redis-cli")
                .args(arguments)
                .output()
                .unwrap()
                .stdout,
        )
        .unwrap();
        assert!(help.contains(command) && !help.contains("LPUSH"), "{help}");
    }
}
