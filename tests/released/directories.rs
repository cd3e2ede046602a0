//! Do the data directories of a release open, with all their keys?
//!
//! `659c03a.tar.xz` was written by the programs of that commit. `one`, `two` and `three` are of nodes
//! with zones that were killed at once. Those in `plain` were stopped in order, `one` last. Each
//! `expected.tsv` is a dump from just before. The directories name fixed ports, so the nodes run in a
//! network namespace.

use std::fs;
use std::process::Command;
use std::time::UNIX_EPOCH;

use crate::common::namespace::Namespace;
use crate::common::stores::SETTLE_TIMEOUT;
use crate::common::{NodeProcess, eventually};

const ARCHIVE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/data/released/659c03a.tar.xz"
);

/// When the last node ended, in seconds since 1970.
const ENDED_AT: i64 = 1_797_720_060;

/// A node: its directory, and its options.
type Node = (&'static str, &'static str);

const WITH_ZONES: &[Node] = &[
    ("one", "--port=29100 --tag=zone=a"),
    ("two", "--port=29101 --tag=zone=b"),
    ("three", "--port=29102 --tag=zone=c"),
];
const PLAIN: &[Node] = &[("two", "--port=29201"), ("one", "--port=29200")];

fn sorted(dump: &[u8]) -> Vec<&[u8]> {
    let mut lines: Vec<_> = dump.split(|byte| *byte == b'\n').collect();
    lines.sort_unstable();
    lines
}

/// Starts both networks so many seconds after their end, and compares their dumps.
fn open_after(seconds: i64) {
    let preload = Command::new("faketime")
        .args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"])
        .output();
    let xz = Command::new("xz").arg("--version").output();
    let (Ok(preload), Ok(_), Ok(host)) = (preload, xz, Namespace::new("released")) else {
        return println!("skipped: it needs faketime, xz, and root for a network namespace");
    };
    let preload = String::from_utf8(preload.stdout).unwrap();
    let ahead = ENDED_AT + seconds - UNIX_EPOCH.elapsed().unwrap().as_secs() as i64;
    let unpacked = tempfile::tempdir().unwrap();
    let tar = Command::new("tar")
        .args(["xf", ARCHIVE])
        .current_dir(&unpacked)
        .status();
    assert!(tar.unwrap().success());
    for (folder, nodes) in [(".", WITH_ZONES), ("plain", PLAIN)] {
        let folder = unpacked.path().join(folder);
        let start = |(data, options): &Node| {
            let mut command = host.command("storeserver");
            command.args(["--advertise=127.0.0.1", "--data", data]);
            command.args(options.split(' ')).current_dir(&folder);
            command.env("LD_PRELOAD", preload.trim());
            command.env("FAKETIME", format!("{ahead:+}"));
            command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
            let mut node = NodeProcess::spawn_command(command, (*data).to_owned());
            node.wait_until_it_serves();
            node
        };
        let nodes: Vec<NodeProcess> = nodes.iter().map(start).collect();
        let ask = |program| {
            let output = host.command(program).args(["-h", nodes[0].at()]).output();
            output.unwrap().stdout
        };
        eventually("all nodes are settled", SETTLE_TIMEOUT, || {
            let table = String::from_utf8(ask("storestatus")).unwrap();
            table.matches(" settled ").count() == nodes.len()
        });
        let expected = fs::read(folder.join("expected.tsv")).unwrap();
        assert!(sorted(&ask("storedump")) == sorted(&expected), "{folder:?}");
    }
}

#[test]
fn the_directories_open_a_minute_later() {
    long_test!();
    open_after(60);
}

#[test]
fn the_directories_open_forty_days_later() {
    open_after(40 * 24 * 3_600);
}
