//! Tests databases, and the commands that list or count all keys.

use std::net::TcpStream;
use std::process::Command;

use crate::common::stores::Stores;
use crate::common::{SOON, command_path, eventually, pipe, run};
use crate::resp::Resp;
use crate::{REDIS, connect, start};

/// Returns the sorted keys and the size of the largest page. Each page comes from the next node.
fn scan(clients: &mut [Resp<TcpStream>], options: &str) -> (Vec<String>, usize) {
    let (mut cursor, mut keys, mut largest) = ("0".to_owned(), Vec::new(), 0);
    loop {
        clients.rotate_left(1);
        let reply = clients[0].call(&format!("SCAN {cursor} {options}"));
        let words = reply
            .split(['[', ']', '"', ',', ' '])
            .filter(|word| !word.is_empty());
        let mut page = Vec::from_iter(words.map(String::from));
        cursor = page.remove(0);
        assert!(cursor.parse::<u64>().unwrap() < 1 << 53);
        largest = page.len().max(largest);
        keys.extend(page);
        if cursor == "0" {
            keys.sort();
            return (keys, largest);
        }
    }
}

fn fill(client: &mut Resp<TcpStream>, keys: &[String]) {
    assert_eq!(client.call(&format!("MSET {} v", keys.join(" v "))), "+OK");
}

fn stdout(command: &str, arguments: &[&str]) -> String {
    String::from_utf8(run(command, arguments).stdout).unwrap()
}

#[test]
fn a_scan_that_changes_nodes_lists_every_key_once() {
    let stores = Stores::start(2, &REDIS);
    let mut clients: Vec<_> = stores.nodes.iter().map(connect).collect();
    // The keys are long, so that they need several pages whatever the count is.
    let keys = Vec::from_iter((0..300).map(|number| format!("k{number:03}{}", "x".repeat(10_000))));
    fill(&mut clients[0], &keys);
    clients[0].call("SET other v");
    let (listed, largest) = scan(&mut clients, "MATCH *x COUNT 1000");
    assert!(listed == keys && largest < 300);
    assert_eq!(clients[0].call("SCAN 0 MATCH oth*"), "[\"0, [\"other]]");
    assert_eq!(clients[0].call("SCAN 4294967296"), "[\"0, []]");
    assert_eq!(clients[1].pipeline(&["FLUSHALL", "DBSIZE"]), ["+OK", ":0"]);
}

#[test]
fn keys_at_one_point_are_scanned_in_small_pages_and_reported_as_uneven() {
    let stores = Stores::start(3, &REDIS);
    let mut clients: Vec<_> = stores.nodes.iter().map(connect).collect();
    let is_uneven = || stdout("storestatus", &["-h", stores.nodes[0].at()]).contains("uneven: ");
    let spread = Vec::from_iter((0..2_000).map(|number| format!("k{number:04}")));
    fill(&mut clients[0], &spread);
    assert!(!is_uneven());
    let alike = Vec::from_iter((0..6_000).map(|number| format!("019b0000{number:024x}")));
    fill(&mut clients[0], &alike);
    assert!(is_uneven());
    assert!(scan(&mut clients, "MATCH k* COUNT 50") == (spread.clone(), 50));
    assert!(scan(&mut clients, "COUNT 100") == ([alike, spread].concat(), 100));
}

#[test]
fn thrift_clients_see_database_0_and_a_dump_has_all_databases() {
    let (node, restored) = (start(&[]), start(&[]));
    let mut client = connect(&node);
    client.pipeline(&[
        "MSET 0 v k zero",
        "SELECT 15",
        "SET k fifteen",
        "SELECT 1",
        "SET k one EX 600",
        "RESET",
    ]);
    assert_eq!(stdout("storelist", &["-h", node.at()]), "0\nk\n");
    assert_eq!(stdout("storelist", &["-h", node.at(), "--count"]), "2\n");
    assert_eq!(
        stdout("storeget", &["-h", node.at(), "@db-k7q2x9vw4m/1/k"]).trim(),
        "one"
    );
    assert!(client.call("DEL @db-k7q2x9vw4m/1/k").contains("reserved"));
    assert_eq!(
        client.pipeline(&["KEYS @*", "KEYS @db-k7q2x9vw4m/*"]),
        ["[]", "[]"]
    );

    let mut load = Command::new(command_path("storeload"));
    let dump = run("storedump", &["-h", node.at()]).stdout;
    assert!(
        pipe(load.args(["-h", restored.at(), "-"]), &dump)
            .status
            .success()
    );
    let mut client = connect(&restored);
    let info = client.call("INFO");
    for line in [
        "db0:keys=2,expires=0,avg_ttl=0",
        "db1:keys=1,expires=1,avg_ttl=",
        "db15:keys=1,",
    ] {
        assert!(info.contains(line), "{info}");
    }
    let replies = client.pipeline(&["FLUSHDB", "SELECT 15", "GET k", "SCAN 0", "RANDOMKEY"]);
    assert_eq!(replies[2..], ["\"fifteen", "[\"0, [\"k]]", "\"k"]);
}

#[test]
fn info_counts_hits_misses_expiries_and_commands() {
    let node = start(&[]);
    let mut client = connect(&node);
    client.pipeline(&[
        "SET k v",
        "GET k",
        "MGET k other",
        "GETSET k v",
        "INCR k",
        "GET",
        "SET gone v PX 1",
    ]);
    eventually("the value expires", SOON, || client.call("DBSIZE") == ":1");
    let info = client.call("INFO ALL");
    for part in [
        "keyspace_hits:3\r",
        "keyspace_misses:1\r",
        "expired_keys:1\r",
        "cmdstat_get:calls=1,",
        "rejected_calls=1,failed_calls=0",
        "rejected_calls=0,failed_calls=1",
    ] {
        assert!(info.contains(part), "{part}: {info}");
    }
}
