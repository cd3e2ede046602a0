//! Tests that a node survives a full disk, whichever process fills it, and recovers when space is freed.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use thrifty_p2p::client::StoreClient;
use thrifty_p2p::protocol::placement::Key;
use thrifty_p2p::store::{Entry, SyncMode};
use thrifty_p2p::testing::durable::engine::{Engine, Fjall};
use thrifty_p2p::testing::durable::row::RowWrite;

use crate::common::http::{HTTP, get, http_of};
use crate::common::stores::{ONE_LOG, Stores, settle, stats};
use crate::common::{NodeProcess, SOON, command_path, eventually, run, skip};

const MIB: usize = 1 << 20;

/// How long merges may take on a busy machine.
const MERGED: Duration = Duration::from_secs(90);

/// A file system in memory. It is mounted for one process, and ends with that.
struct SmallDisk {
    path: PathBuf,
    _holder: NodeProcess,
    _mount: tempfile::TempDir,
}

impl SmallDisk {
    /// None, with a word, if that is not permitted.
    fn new(mebibytes: usize) -> Option<SmallDisk> {
        SmallDisk::prepared(mebibytes, "true")
    }

    /// The same, after these commands have run in it.
    fn prepared(mebibytes: usize, commands: &str) -> Option<SmallDisk> {
        let mount = tempfile::tempdir().unwrap();
        let at = mount.path().display();
        let script = format!(
            "exec unshare --mount sh -c \
             'mount -t tmpfs -o size={mebibytes}m tmpfs {at} && cd {at} && {commands} && \
             echo ready >&2 && exec sleep 900'"
        );
        let mut command = Command::new("sh");
        command.args(["-c", &script]);
        let mut holder = NodeProcess::spawn_command(command, "a small disk".to_owned());
        eventually("it is mounted or not", SOON, || {
            holder.says("ready") || holder.try_wait().is_some()
        });
        if holder.try_wait().is_some() {
            skip("a file system cannot be mounted without root");
            return None;
        }
        Some(SmallDisk {
            path: format!("/proc/{}/root{at}", holder.id()).into(),
            _holder: holder,
            _mount: mount,
        })
    }

    fn node(&self, options: &[&str]) -> (NodeProcess, StoreClient) {
        let data = self.path.join("data");
        let own = ["--advertise", "127.0.0.1", "--data", data.to_str().unwrap()];
        let node = NodeProcess::start("storeserver", &[&own, &HTTP[..], options].concat());
        let client = StoreClient::new(node.location.clone());
        (node, client)
    }

    /// Starts a node for which the size of this disk is a quota (see `quota.c`).
    fn node_with_quota(&self, arguments: &[&str]) -> (NodeProcess, StoreClient) {
        let (source, library) = (self.path.join("quota.c"), self.path.join("quota.so"));
        if !library.exists() {
            fs::write(&source, include_str!("quota.c")).unwrap();
            let mut compiler = Command::new("cc");
            compiler
                .args(["-shared", "-fPIC", "-o"])
                .args([&library, &source]);
            assert!(compiler.status().unwrap().success());
        }
        let mut command = Command::new(command_path("storeserver"));
        command.args(["--port=0", "--advertise=127.0.0.1", "--data"]);
        command.arg(self.path.join("data")).args(arguments);
        command.env("LD_PRELOAD", library);
        let mut node = NodeProcess::spawn_command(command, "the node with a quota".to_owned());
        node.wait_until_it_serves();
        let client = StoreClient::new(node.location.clone());
        (node, client)
    }

    /// Takes all room but so many bytes, as another program may.
    fn fill(&self, left: usize) {
        let mut file = File::create(self.path.join("filler")).unwrap();
        let ended = io::copy(&mut File::open("/dev/zero").unwrap(), &mut file);
        assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::StorageFull);
        file.set_len(file.metadata().unwrap().len() - left as u64)
            .unwrap();
    }

    fn make_room(&self) {
        fs::remove_file(self.path.join("filler")).unwrap();
    }
}

fn key(number: usize) -> Vec<u8> {
    format!("large {number}").into_bytes()
}

fn large(number: usize) -> Vec<u8> {
    vec![number as u8; MIB]
}

/// The exit status of a command that calls the node, and what it prints.
fn ask(command: &str, node: &NodeProcess) -> (Option<i32>, String) {
    let output = run(command, &["-h", node.at()]);
    (
        output.status.code(),
        String::from_utf8(output.stdout).unwrap(),
    )
}

fn wait_for_room(node: &NodeProcess, client: &StoreClient) {
    eventually("a value is accepted", MERGED, || {
        client.put(b"small", b"value").is_ok()
    });
    node.wait_for("has room again");
}

#[test]
fn deletions_make_room_on_a_disk_that_the_store_has_filled() {
    long_test!();
    let Some(disk) = SmallDisk::new(140) else {
        return;
    };
    let (mut node, client) = disk.node(&["--bootstrap"]);
    let refusal = |number| Some((number, client.put(&key(number), &large(number)).err()?));
    let (written, why) = (0..140).find_map(refusal).unwrap();
    assert!(
        why.to_string().contains("is full: writes are refused"),
        "{why}"
    );
    assert!(written > 15, "{written}");
    for number in 3..written {
        assert!(client.delete(&key(number)).unwrap());
    }
    wait_for_room(&node, &client);
    node.kill();
    let (_node, client) = disk.node(&[]);
    for number in 0..=written {
        assert!(client.get(&key(number)).unwrap() == (number < 3).then(|| large(number)));
    }
}

#[test]
fn an_exceeded_quota_counts_as_a_full_disk() {
    long_test!();
    let Some(disk) = SmallDisk::new(140) else {
        return;
    };
    let (mut node, client) = disk.node_with_quota(&["--bootstrap", "--replicas=1"]);
    // So that the filler does not take the ballast too.
    node.signal("STOP");
    disk.fill(4 * MIB);
    node.signal("CONT");
    let refusal = |number| Some((number, client.put(&key(number), &large(number)).err()?));
    let (written, why) = (0..20).find_map(refusal).unwrap();
    assert!(why.to_string().contains("is full"), "{why}");
    node.wait_for("check the disk quota");
    assert!(ask("storestatus", &node).1.contains("disk full at"));
    for number in 3..written {
        assert!(client.delete(&key(number)).unwrap());
    }
    disk.make_room();
    wait_for_room(&node, &client);
    node.kill();

    disk.fill(4 * MIB);
    let (node, client) = disk.node_with_quota(&[]);
    node.wait_for("data is full");
    for number in 0..=written {
        assert!(client.get(&key(number)).unwrap() == (number < 3).then(|| large(number)));
    }
    disk.make_room();
    wait_for_room(&node, &client);
}

#[test]
fn an_idle_node_gives_back_the_space_of_deleted_overwritten_and_expired_values() {
    long_test!();
    let Some(disk) = SmallDisk::new(400) else {
        return;
    };
    let (mut node, client) = disk.node(&["--bootstrap"]);
    for number in 0..3 {
        client.put(&key(0), &large(number)).unwrap();
        client.put(&key(1 + number), &large(number)).unwrap();
        let (expiring, ttl) = (key(20 + number), Duration::from_secs(2));
        client
            .put_expiring(&expiring, &large(number), ttl, None)
            .unwrap();
    }
    (1..=3).for_each(|number| assert!(client.delete(&key(number)).unwrap()));
    node.kill();
    let (mut node, _) = disk.node(&[]);
    let is_free = || {
        let disk = nix::sys::statvfs::statvfs(&disk.path).unwrap();
        disk.blocks_available() * disk.fragment_size() > 387 * MIB as u64
    };
    // The limit allows for 8 MiB of ballast. Until the node has allocated that, the disk looks as if it were free.
    eventually("the ballast is held", SOON, || !is_free());
    eventually("the space is free", MERGED, is_free);
    node.kill();
    let (node, client) = disk.node(&[]);
    assert!(client.get(&key(0)).unwrap() == Some(large(2)));
    assert_eq!(ask("storelist", &node).1, "large 0\n");
}

#[test]
fn a_disk_that_another_program_fills_is_named_and_values_still_expire() {
    fill_under_a_node(&[]);
}

#[test]
fn the_log_goes_on_when_another_program_fills_its_disk() {
    fill_under_a_node(&[ONE_LOG]);
}

fn fill_under_a_node(engine: &[&str]) {
    let Some(disk) = SmallDisk::new(100) else {
        return;
    };
    let (mut node, client) = disk.node(&[engine, &["--bootstrap", "--replicas", "1"]].concat());
    client.put(b"kept", b"value").unwrap();
    client.put(b"deleted", b"value").unwrap();
    client
        .put_expiring(b"soon", b"gone", Duration::from_secs(2), None)
        .unwrap();
    // So that the filler does not take the ballast too.
    node.signal("STOP");
    disk.fill(0);
    node.signal("CONT");
    node.wait_for("data is full");
    let ready = get(&http_of(&node), "/readyz");
    assert!(
        ready.status == 503 && ready.body.contains("data is full"),
        "{ready:?}"
    );
    let (status, table) = ask("storestatus", &node);
    let verdict = format!("disk full at {}: writes are refused\n", node.at());
    assert!(status == Some(1) && table.ends_with(&verdict), "{table}");
    assert!(client.put(b"refused", b"value").is_err());
    assert!(client.delete(b"deleted").unwrap());
    let only_kept = (Some(0), "kept\n".to_owned());
    eventually("the value expires", SOON, || {
        ask("storelist", &node) == only_kept
    });

    node.kill();
    let (node, client) = disk.node(engine);
    settle([&node]);
    assert_eq!(
        ask("storelist", &node),
        only_kept,
        "it starts on a full disk"
    );
    disk.make_room();
    wait_for_room(&node, &client);
    assert_eq!(get(&http_of(&node), "/readyz").status, 200);
    assert_eq!(ask("storestatus", &node).0, Some(0));
}

#[test]
fn a_rebalance_waits_for_room() {
    long_test!();
    let Some(disk) = SmallDisk::new(250) else {
        return;
    };
    let stores = Stores::start(1, &["--advertise", "127.0.0.1"]);
    let (first, client) = (&stores.nodes[0], &stores.clients()[0]);
    (0..30).for_each(|number| client.put(&key(number), &large(number)).unwrap());
    disk.fill(20 * MIB);
    let (node, _) = disk.node(&["--host", first.at()]);
    let keys = || stats(&node.location).and_then(|stats| stats.keys);
    eventually("it copies some", MERGED, || keys() > Some(3));
    // The first write that a full replica rejects in a rebalance cannot be rolled back.
    let put = |number| client.put(&key(number), b"small");
    eventually("all values are refused", SOON, || {
        (1..10).all(|number| put(number).is_err())
    });
    assert!(client.delete(&key(0)).unwrap());
    assert!(ask("storestatus", first).1.contains("disk full at"));
    assert!(keys() < Some(29));
    disk.make_room();
    settle([first, &node]);
    assert_eq!(keys(), Some(29));
    eventually("values are accepted", SOON, || {
        (1..10).all(|number| put(number).is_ok())
    });
}

#[test]
fn the_engine_goes_on_after_its_journal_or_its_worker_has_found_no_room() {
    // No room for the batch; room for the batch, and none for its flush.
    for left in [MIB / 2, 3 * MIB / 2] {
        let Some(disk) = SmallDisk::new(100) else {
            return;
        };
        let open = || Fjall::open(&disk.path.join("rows"), SyncMode::Always, 1_000).unwrap();
        let engine = open();
        let append = |number| {
            let (version, value) = (1, Some(large(number).into()));
            let change = RowWrite::write(Key::new(&key(number)), &Entry { version, value }, None);
            engine.append(vec![change]).unwrap();
            engine.sync().unwrap();
        };
        let tables = disk.path.join("rows/keyspaces/1/tables");
        let has_table = || fs::read_dir(&tables).unwrap().next().is_some();
        engine.room().unwrap();
        disk.fill(left);
        append(0);
        eventually("the failure has released the ballast", SOON, || {
            engine.sync().unwrap();
            let disk = nix::sys::statvfs::statvfs(&disk.path).unwrap();
            disk.blocks_available() * disk.fragment_size() > 4 * MIB as u64
        });
        append(1);
        assert!(!has_table());
        disk.make_room();
        engine.room().unwrap();
        append(2);
        eventually("the worker flushes again", SOON, has_table);
        drop(engine);
        let rows = parking_lot::Mutex::new(0);
        open().load(&|_| *rows.lock() += 1).unwrap();
        assert_eq!(rows.into_inner(), 3);
    }
}

/// A thin volume takes a write, and finds no room for it at the sync.
#[test]
fn a_sync_fails_after_one_of_the_worker_has_failed() {
    let volume = "mkfs.ext4 -q -b 4096 -N 64 -O ^has_journal image 24M && mkdir volume && \
                  mount -o loop,errors=continue image volume";
    let Some(disk) = SmallDisk::prepared(32, volume) else {
        return;
    };
    let engine = Fjall::open(&disk.path.join("volume/rows"), SyncMode::Always, 1_000).unwrap();
    let journal = File::open(disk.path.join("volume/rows/0.jnl")).unwrap();
    disk.fill(0);
    let (version, value) = (1, Some(large(0).into()));
    let change = RowWrite::write(Key::new(b"key"), &Entry { version, value }, None);
    engine.append(vec![change]).unwrap();
    // The worker syncs before it flushes. If it comes later, this test's sync is the first to fail.
    std::thread::sleep(Duration::from_secs(1));
    assert!(journal.sync_data().is_err(), "the batch is lost");
    disk.make_room();
    assert!(engine.sync().is_err());
}
