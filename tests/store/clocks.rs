//! Tests that a store of real processes keeps its values when wall clocks are wrong or jump, or a machine sleeps.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::testing::sys::unix_time;

use crate::common::network::free_port;
use crate::common::stores::{SETTLE_TIMEOUT, Stores, settle};
use crate::common::{NodeProcess, SOON, command_path, eventually, pipe, run};

const DAY: i64 = 86_400;
const TTL: Duration = Duration::from_mins(30);

/// A host with clocks of its own (see `clocks.c`), a port and a disk.
struct Host {
    directory: TempDir,
    offsets: File,
    port: String,
}

impl Host {
    /// A host whose wall clock is so many seconds ahead.
    fn new(ahead: i64) -> Host {
        let directory = tempfile::tempdir().unwrap();
        let source = directory.path().join("clocks.c");
        fs::write(&source, include_str!("clocks.c")).unwrap();
        let mut compiler = Command::new("cc");
        compiler
            .args(["-shared", "-fPIC", "-o", "clocks.so"])
            .arg(source);
        assert!(compiler.current_dir(&directory).status().unwrap().success());
        let offsets = File::create(directory.path().join("offsets")).unwrap();
        offsets.set_len(16).unwrap();
        let host = Host {
            directory,
            offsets,
            port: free_port().to_string(),
        };
        host.set_wall_clock(ahead);
        host
    }

    fn set_wall_clock(&self, ahead: i64) {
        self.offsets.write_all_at(&ahead.to_ne_bytes(), 0).unwrap();
    }

    /// CLOCK_MONOTONIC has stood still for that time, as in a suspend.
    fn has_slept(&self, time: Duration) {
        let ahead = -(time.as_secs() as i64);
        self.offsets.write_all_at(&ahead.to_ne_bytes(), 8).unwrap();
    }

    fn command(&self, name: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(command_path(name));
        command.args(arguments).current_dir(&self.directory);
        command.env("LD_PRELOAD", self.directory.path().join("clocks.so"));
        command.env("CLOCK_OFFSETS", "offsets");
        command
    }

    fn start(&self, arguments: &[&str]) -> NodeProcess {
        let mut command = self.command("storeserver", arguments);
        command.args(["--port", &self.port]);
        let mut node = NodeProcess::spawn_command(command, format!("the node at {}", self.port));
        node.wait_until_it_serves();
        node
    }
}

/// A settled network of these hosts.
fn start(hosts: &[Host], options: &[&str]) -> Vec<NodeProcess> {
    let mut nodes = vec![hosts[0].start(&[&["--bootstrap"], options].concat())];
    for host in &hosts[1..] {
        nodes.push(host.start(&[&["-h", nodes[0].at()], options].concat()));
    }
    settle(&nodes);
    nodes
}

fn client(node: &NodeProcess) -> StoreClient {
    StoreClient::new(node.location.clone())
}

fn keys() -> impl Iterator<Item = Vec<u8>> {
    (0..30).map(|number| format!("k{number}").into_bytes())
}

/// Writes all keys, with a time to live that outlasts the test.
fn write(node: &NodeProcess, value: &[u8]) {
    let client = client(node);
    for key in keys() {
        client.put_expiring(&key, value, TTL, None).unwrap();
    }
}

fn check(nodes: &[NodeProcess], value: &[u8]) {
    for client in nodes.iter().map(client) {
        for key in keys() {
            assert_eq!(client.get(&key).unwrap().as_deref(), Some(value));
        }
    }
}

/// Waits until the node tells the true date of expiry.
fn check_date(node: &NodeProcess) {
    eventually("the date of expiry is right", 3 * SOON, || {
        let date = client(node).read(b"k0").unwrap().expires_at.unwrap();
        date.abs_diff((unix_time() + TTL).as_millis() as i64) < 300_000
    });
}

#[test]
fn a_first_node_whose_clock_is_two_days_ahead_says_so_and_hands_its_keys_over() {
    let hosts = [2 * DAY, 0, 0].map(Host::new);
    let mut first = hosts[0].start(&["--bootstrap"]);
    write(&first, b"value");
    let others = [1, 2].map(|index| hosts[index].start(&["-h", first.at()]));
    settle(others.iter().chain([&first]));
    first.wait_for("your clock is 2 days ahead of ");
    assert!(first.interrupt().success());
    check(&others, b"value");
    check_date(&others[0]);
}

#[test]
fn a_client_with_a_wrong_clock_loads_values_with_their_dates_of_expiry() {
    let stores = Stores::start(2, &[]);
    let node = &stores.nodes[0];
    write(node, b"dumped");
    let dump = run("storedump", &["-h", node.at()]).stdout;
    for host in [2 * DAY, -2 * DAY].map(Host::new) {
        write(node, b"other");
        assert!(
            pipe(&mut host.command("storeload", &["-h", node.at()]), &dump)
                .status
                .success()
        );
        check(&stores.nodes, b"dumped");
        check_date(node);
    }
}

#[test]
fn a_machine_that_slept_answers_with_no_old_value_and_nobody_reports_a_split() {
    let hosts = [0; 3].map(Host::new);
    let nodes = start(&hosts, &[]);
    let sleeper = &nodes[2];
    write(&nodes[0], b"old");
    let readers: Vec<_> = keys().map(|key| (client(sleeper), key)).collect();
    for (reader, key) in &readers {
        reader.get(key).unwrap();
    }
    sleeper.signal("STOP");
    let stopped = Instant::now();
    eventually("the others go on", SETTLE_TIMEOUT, || {
        client(&nodes[0]).put(b"k0", b"new").is_ok()
    });
    write(&nodes[0], b"new");
    thread::scope(|scope| {
        for (reader, key) in readers {
            // It may refuse.
            scope.spawn(move || {
                assert!(
                    reader
                        .get(&key)
                        .map_or(true, |read| read.unwrap() == b"new")
                )
            });
        }
        // Meanwhile the reads arrive in its sockets.
        check(&nodes[..2], b"new");
        hosts[2].has_slept(stopped.elapsed());
        sleeper.signal("CONT");
    });
    // The kernel's timers go by the true clock.
    hosts[2].has_slept(Duration::ZERO);
    settle(&nodes);
    check(&nodes, b"new");
}
