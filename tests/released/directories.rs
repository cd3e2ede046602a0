//! Tests that the data directories of each release open with all their keys.
//!
//! Each archive was written by the commands of the commit that it is named after, and has an
//! `expected.tsv` for each cluster: a dump taken just before the nodes stopped. The directories name fixed
//! ports, so the nodes run in a network namespace.

use std::fs;
use std::process::Command;
use std::time::UNIX_EPOCH;

use crate::common::namespace::Namespace;
use crate::common::stores::SETTLE_TIMEOUT;
use crate::common::{NodeProcess, eventually, skip};

/// The data directories that a release left behind.
struct Release {
    commit: &'static str,
    /// When the last node stopped, in seconds since 1970.
    stopped_at: i64,
    /// The path of each cluster in the archive, and its nodes.
    clusters: &'static [(&'static str, &'static [Node])],
}

/// The directory of a node, and its options.
type Node = (&'static str, &'static str);

const RELEASES: [Release; 7] = [
    Release {
        commit: "659c03a",
        stopped_at: 1_797_720_060,
        clusters: &[(".", WITH_ZONES), ("plain", PLAIN)],
    },
    Release {
        commit: "a2023ba",
        stopped_at: 1_798_236_460,
        clusters: &[(".", WITH_CONSENSUS)],
    },
    Release {
        commit: "b845df0",
        stopped_at: 1_798_280_580,
        clusters: &[(".", WITH_CONSENSUS)],
    },
    Release {
        commit: "a4b07b1",
        stopped_at: 1_798_513_279,
        clusters: &[(".", WITH_CONSENSUS)],
    },
    Release {
        commit: "e285748",
        stopped_at: 1_798_793_806,
        clusters: &[(".", WITH_CONSENSUS)],
    },
    // Format 3, with a receipt and with the intents of a committed and of an undecided round. Its `expected.tsv` has
    // the pairs that those rounds must leave.
    Release {
        commit: "74690698",
        stopped_at: 1_799_066_717,
        clusters: &[(".", WITH_PROVENANCE)],
    },
    // Format 4, with a large value of each type, each as a snapshot and its patches.
    Release {
        commit: "65850adb",
        stopped_at: 1_799_118_640,
        clusters: &[(".", WITH_PROVENANCE)],
    },
];

/// These nodes were killed at the same time.
const WITH_ZONES: &[Node] = &[
    ("one", "--port=29100 --tag=zone=a"),
    ("two", "--port=29101 --tag=zone=b"),
    ("three", "--port=29102 --tag=zone=c"),
];

/// These nodes left one after the other, `one` last.
const PLAIN: &[Node] = &[("two", "--port=29201"), ("one", "--port=29200")];

/// These nodes ran with `--on-split stop`, and were killed at the same time.
const WITH_CONSENSUS: &[Node] = &[
    ("one", "--port=29400"),
    ("two", "--port=29401"),
    ("three", "--port=29402"),
];

/// The same, but these directories know that they are copies, and therefore need to be told their peers.
const WITH_PROVENANCE: &[Node] = &[
    ("one", "--port=29400 --host=127.0.0.1:29401"),
    ("two", "--port=29401 --host=127.0.0.1:29400"),
    ("three", "--port=29402 --host=127.0.0.1:29400"),
];

fn sorted(dump: &[u8]) -> Vec<&[u8]> {
    let mut lines: Vec<_> = dump.split(|byte| *byte == b'\n').collect();
    lines.sort_unstable();
    lines
}

/// Starts the clusters of a release this many seconds after they stopped, and compares their dumps.
fn open_after(release: &Release, seconds: i64) {
    let preload = Command::new("faketime")
        .args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"])
        .output();
    let xz = Command::new("xz").arg("--version").output();
    let (Ok(preload), Ok(_), Ok(host)) = (preload, xz, Namespace::new("released")) else {
        return skip("it needs faketime, xz, and root for a network namespace");
    };
    let preload = String::from_utf8(preload.stdout).unwrap();
    let ahead = release.stopped_at + seconds - UNIX_EPOCH.elapsed().unwrap().as_secs() as i64;
    let unpacked = tempfile::tempdir().unwrap();
    let root = env!("CARGO_MANIFEST_DIR");
    let archive = format!("{root}/tests/data/released/{}.tar.xz", release.commit);
    let tar = Command::new("tar")
        .args(["xf", &archive])
        .current_dir(&unpacked)
        .status();
    assert!(tar.unwrap().success());
    for (directory, nodes) in release.clusters {
        let directory = unpacked.path().join(directory);
        let start = |(data, options): &Node| {
            let mut command = host.command("storeserver");
            command.args(["--advertise=127.0.0.1", "--data", data]);
            command.args(options.split(' ')).current_dir(&directory);
            command.env("LD_PRELOAD", preload.trim());
            command.env("FAKETIME", format!("{ahead:+}"));
            command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
            let mut node = NodeProcess::spawn_command(command, (*data).to_owned());
            node.wait_until_it_serves();
            node
        };
        let nodes: Vec<NodeProcess> = nodes.iter().map(start).collect();
        let ask = |name, options: &[&str]| {
            let output = host
                .command(name)
                .args(["-h", nodes[0].at()])
                .args(options)
                .output();
            output.unwrap().stdout
        };
        eventually("all nodes are settled", SETTLE_TIMEOUT, || {
            let table = String::from_utf8(ask("storestatus", &[])).unwrap();
            table.matches(" settled ").count() == nodes.len()
        });
        let expected = fs::read(directory.join("expected.tsv")).unwrap();
        assert!(
            sorted(&ask("storedump", &["--no-end"])) == sorted(&expected),
            "{directory:?}"
        );
    }
}

#[test]
fn the_directories_open_a_minute_later() {
    long_test!();
    for release in &RELEASES {
        open_after(release, 60);
    }
}

#[test]
fn the_directories_open_forty_days_later() {
    for release in &RELEASES {
        open_after(release, 40 * 24 * 3_600);
    }
}
