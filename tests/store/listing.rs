//! Tests that a listing contains each key exactly once and in order, even while a node hangs.

use std::collections::BTreeMap;
use std::io::Read;
use std::process::{Command, Stdio};

use crate::common::stores::Stores;
use crate::common::{NodeProcess, SOON, command_path, ended, eventually, run, run_with_input};
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::client::ring::RingClient;
use thrifty_p2p::diststore::{KeyPage, ListedKey};
use thrifty_p2p::error::Error;
use thrifty_p2p::protocol::placement::Key;
use thrifty_p2p::store::limits::MAX_KEY;
use thrifty_p2p::testing::bulk::tsv::{decode_key, encode};

/// Keys with the sizes of their values.
type Model = BTreeMap<Vec<u8>, i64>;

/// A sequence of pseudorandom numbers (xorshift).
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 as usize % limit
    }

    /// Some bytes of a few, so that many keys have the same prefix.
    fn bytes(&mut self, max_length: usize) -> Vec<u8> {
        const BYTES: [u8; 6] = [0, 0xff, b'a', b'b', b'\n', 0xc3];
        let length = self.below(max_length + 1);
        (0..length)
            .map(|_| BYTES[self.below(BYTES.len())])
            .collect()
    }
}

/// Writes or deletes keys, in the store and in the model.
fn write(client: &RingClient, model: &mut Model, changes: Vec<(Vec<u8>, Option<usize>)>) {
    let values: Vec<Option<Vec<u8>>> = changes
        .iter()
        .map(|(_, size)| size.map(|size| vec![b'v'; size]))
        .collect();
    let writes = changes.iter().zip(&values);
    let writes: Vec<_> = writes
        .map(|((key, _), value)| (Key::new(key), value.as_deref().map(Into::into)))
        .collect();
    client.write_many(&writes).unwrap();
    for (key, size) in changes {
        match size {
            Some(size) => drop(model.insert(key, size as i64)),
            None => drop(model.remove(&key)),
        }
    }
}

/// The pages of a listing, one after another.
fn pages(list: impl Fn(&[u8]) -> Result<KeyPage, Error>) -> Vec<ListedKey> {
    let (mut keys, mut cursor) = (Vec::new(), Some(Vec::new()));
    while let Some(from) = cursor {
        let page = list(&from).unwrap();
        assert!(
            page.cursor.is_none() || !page.keys.is_empty(),
            "no progress"
        );
        keys.extend(page.keys);
        cursor = page.cursor;
    }
    keys
}

/// The keys of some lines of `storelist`.
fn keys_of(lines: &[u8]) -> Vec<Vec<u8>> {
    let lines = lines.split_inclusive(|byte| *byte == b'\n');
    let key = |line: &[u8]| decode_key(&line[..line.len() - 1]).unwrap().into_owned();
    lines.map(key).collect()
}

#[test]
fn a_listing_has_the_keys_with_a_prefix_in_order_and_no_deleted_ones() {
    let stores = Stores::start(3, &["--replicas", "2"]);
    let ring = RingClient::connect(&stores.nodes[0].location).unwrap();
    let node = StoreClient::new(stores.nodes[1].location.clone());
    let host = ["-h", stores.nodes[2].at()];
    let (mut model, mut random) = (Model::new(), Random(0x9e37_79b9_7f4a_7c15));
    let new = (0..3000).map(|_| (random.bytes(9), Some(random.below(50))));
    let mut new: Vec<_> = new.collect();
    new.push((Vec::new(), Some(0)));
    new.push((vec![0xff; MAX_KEY], Some(1)));
    write(&ring, &mut model, new);
    let deleted: Vec<Vec<u8>> = model.keys().step_by(3).cloned().collect();
    let deleted = deleted.into_iter().map(|key| (key, None)).collect();
    write(&ring, &mut model, deleted);
    assert!(model.len() > 500);

    for round in 0..crate::long::amount(8, 40) {
        let prefix = random.bytes(round % 4);
        let has_prefix = |(key, _): &(&Vec<u8>, &i64)| key.starts_with(&prefix);
        let expected: Vec<(&Vec<u8>, &i64)> = model.iter().filter(has_prefix).collect();
        let is_expected = |keys: &[ListedKey]| {
            let keys = keys.iter().map(|listed| (&listed.key, &listed.bytes));
            keys.eq(expected.iter().copied())
        };
        let size = 1 + expected.len() / (1 + random.below(9));
        let shown = prefix.escape_ascii();
        let by_ring = pages(|cursor| ring.list(&prefix, cursor, size));
        assert!(
            is_expected(&by_ring),
            "{shown} by {size}, with a ring client"
        );
        let by_node = pages(|cursor| node.list(&prefix, cursor, size));
        assert!(is_expected(&by_node), "{shown} by {size}, by one node");
        assert!(by_node.iter().all(|listed| listed.version > 0));
        assert_eq!(ring.count(&prefix).unwrap(), expected.len() as u64);
    }
    let printed = run("storelist", &host);
    assert_eq!(ended(&printed), (Some(0), String::new()));
    assert!(keys_of(&printed.stdout).iter().eq(model.keys()));
    let count = run("storelist", &[&host[..], &["--count"]].concat());
    assert_eq!(count.stdout, format!("{}\n", model.len()).into_bytes());
}

/// More keys than fit a message, of which a node may look at some in one call only.
#[test]
fn a_page_of_a_node_ends_before_it_is_too_large() {
    long_test!();
    let node = NodeProcess::start_bootstrap("storeserver");
    let ring = RingClient::connect(&node.location).unwrap();
    let client = StoreClient::new(node.location.clone());
    let (mut model, long) = (Model::new(), vec![b'l'; 60_000]);
    let short = (0..70_000).map(|number| (format!("s{number:06}").into(), Some(1)));
    write(&ring, &mut model, short.collect());
    let long = (0..100_u8).map(|number| ([&long[..], &[number]].concat(), Some(1)));
    write(&ring, &mut model, long.collect());
    let list = |prefix: &[u8]| client.list(prefix, b"", usize::MAX).unwrap();
    let short = list(b"s");
    assert_eq!(short.keys.len(), 65_536);
    assert_eq!(short.cursor.as_deref(), Some(&b"s065536"[..]));
    let long = list(b"l");
    assert!((60..100).contains(&long.keys.len()), "{}", long.keys.len());
    let all = pages(|cursor| client.list(b"", cursor, usize::MAX));
    assert!(all.iter().map(|listed| &listed.key).eq(model.keys()));
    let error = client.list(b"", b"", 0).unwrap_err().to_string();
    assert!(
        error.contains("the page limit is 0; it must be at least 1"),
        "{error}"
    );
}

#[test]
fn a_member_that_hangs_delays_a_listing_or_makes_it_fail_and_leaves_out_no_key() {
    long_test!();
    for (replicas, is_complete) in [("3", true), ("1", false)] {
        let stores = Stores::start(3, &["--replicas", replicas]);
        let host = ["-h", stores.nodes[0].at()];
        let pairs: String = (0..900)
            .map(|number| format!("key{number:03}\tv\n"))
            .collect();
        let loaded = run_with_input("storeload", &host, pairs.as_bytes());
        assert!(loaded.status.success());
        stores.nodes[2].signal("STOP");
        let soon = run("storelist", &[&host[..], &["--timeout", "1"]].concat());
        assert_eq!(ended(&soon), (Some(4), "timed out after 1s\n".into()));
        assert_eq!(soon.stdout, b"");
        let printed = run("storelist", &host);
        let (status, stderr) = ended(&printed);
        let client = StoreClient::new(stores.nodes[1].location.clone());
        if is_complete {
            assert_eq!(
                (status, keys_of(&printed.stdout).len()),
                (Some(0), 900),
                "{stderr}"
            );
            assert_eq!(client.list(b"", b"", 1000).unwrap().keys.len(), 900);
        } else {
            let reason = "all replicas of some keys may be unreachable";
            assert_eq!(
                (status, &printed.stdout[..]),
                (Some(4), &b""[..]),
                "{stderr}"
            );
            assert!(stderr.contains(reason), "{stderr}");
            let refused = client.list(b"", b"", 1000).unwrap_err().to_string();
            assert!(refused.contains(reason), "{refused}");
        }
        stores.nodes[2].signal("CONT");
        eventually("all keys are listed again", SOON, || {
            client
                .list(b"", b"", 1000)
                .is_ok_and(|page| page.keys.len() == 900)
        });
    }
}

#[test]
fn keys_are_escaped_and_printed_with_sizes_and_versions_or_as_json() {
    let node = NodeProcess::start_bootstrap("storeserver");
    let host = ["-h", node.at()];
    let mut lines = Vec::new();
    encode(b"a\tb", b"value", None, &mut lines);
    encode(b"a\xff", b"", None, &mut lines);
    encode("caf\u{e9}".as_bytes(), b"v", None, &mut lines);
    let load = run_with_input("storeload", &["-h", node.at(), "--format", "tsv"], &lines);
    assert!(load.status.success());
    let list = |arguments: &[&str]| {
        let printed = run("storelist", &[&host[..], arguments].concat());
        assert_eq!(ended(&printed), (Some(0), String::new()));
        String::from_utf8(printed.stdout).unwrap()
    };
    assert_eq!(list(&[]), "a\\tb\na\\xff\ncaf\u{e9}\n");
    assert_eq!(list(&["c"]), "caf\u{e9}\n");
    assert_eq!(
        (list(&["none"]), list(&["none", "--count"])),
        (String::new(), "0\n".into())
    );
    let long = list(&["a", "--long"]);
    let columns: Vec<Vec<&str>> = long
        .lines()
        .map(|line| line.split('\t').collect())
        .collect();
    assert_eq!(
        [&columns[0][..2], &columns[1][..2]],
        [["a\\tb", "5"], ["a\\xff", "0"]]
    );
    let version = columns[1][2];
    assert!(version.parse::<i64>().unwrap() > 0);
    let json = list(&["--json", "a"]);
    let expected = format!(r#"{{"bytes":0,"key":"a\\xff","version":"{version}"}}"#);
    assert_eq!(json.lines().nth(1), Some(&expected[..]));
    assert_eq!(
        run("storelist", &[&host[..], &["--count", "--long"]].concat())
            .status
            .code(),
        Some(2)
    );
}

#[test]
fn a_listing_into_a_pipe_that_is_closed_early_succeeds() {
    let node = NodeProcess::start_bootstrap("storeserver");
    // The keys are more than a pipe holds.
    let pairs: String = (0..1_000)
        .map(|number| format!("key{number:0200}\tv\n"))
        .collect();
    let loaded = run_with_input("storeload", &["-h", node.at()], pairs.as_bytes());
    assert!(loaded.status.success());
    let mut list = Command::new(command_path("storelist"));
    list.args(["-h", node.at()]);
    let list = list.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut list = list.spawn().unwrap();
    let mut first = [0; 9];
    list.stdout.take().unwrap().read_exact(&mut first).unwrap();
    assert_eq!(&first, b"key000000");
    assert_eq!(
        ended(&list.wait_with_output().unwrap()),
        (Some(0), String::new())
    );
}
