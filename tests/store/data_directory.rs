//! Tests how a node handles a data directory that is damaged or is not its own.
//!
//! With `STORE_LONG=1` many more bits are flipped.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::common::load::rounds;
use crate::common::network::free_port;
use crate::common::stores::settle;
use crate::common::{NodeProcess, SOON, command_path, ended, eventually, run};
use crate::durable::{Durable, put, value};
use parking_lot::Mutex;
use thrifty_p2p::protocol::placement::Key;
use thrifty_p2p::store::{Directory, Entry, SyncMode};
use thrifty_p2p::testing::durable::engine::{Engine, Fjall};
use thrifty_p2p::testing::durable::row::{RowWrite, Stored};

/// Runs a node that must end at once, with status 4. Returns what it says.
fn refused(data: &Path, options: &[&str]) -> String {
    let data = data.to_str().unwrap();
    let mut arguments = vec!["--advertise", "127.0.0.1", "--port", "0", "--data", data];
    arguments.extend(options);
    let (status, stderr) = ended(&run("storeserver", &arguments));
    assert_eq!(status, Some(4), "{stderr}");
    stderr
}

/// All files of a directory with their contents.
fn files(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => files.extend(self::files(&path)),
            false => files.push((path.clone(), fs::read(&path).unwrap())),
        }
    }
    files.sort();
    files
}

#[test]
fn a_directory_that_is_not_this_nodes_to_use_is_left_as_it_is() {
    let mut stores = Durable::start(1);
    put(&stores.client(0), "key", "value");
    let data = stores.data(0);
    assert!(refused(&data, &["--bootstrap"]).contains("is in use by another process"));
    let other = Durable::start(1);
    stores.kill(0);
    let before = files(&data);
    let unchanged = |why: &str| assert!(files(&data) == before, "{why}");
    let why = refused(&data, &["--network", "other"]);
    assert!(why.contains("belongs to the cluster"), "{why}");
    unchanged(&why);
    let why = refused(&data, &["--host", other.node(0).at()]);
    assert!(why.contains("belongs to the cluster"), "{why}");
    let state = data.join("node.json");
    let text = fs::read_to_string(&state).unwrap();
    fs::write(&state, text.replace("\"format\": 1", "\"format\": 5")).unwrap();
    let why = refused(&data, &[]);
    assert!(
        why.contains("has format 5") && why.contains("use a newer version"),
        "{why}"
    );
    fs::write(&state, text.replace("\"replicas\": 3", "\"replicas\": 1")).unwrap();
    let why = refused(&data, &[]);
    assert!(why.contains("node.json is damaged"), "{why}");
    // The file is not read without the lock, whose holder may still replace it.
    let lock = fs::File::open(data.join("lock")).unwrap();
    lock.try_lock().unwrap();
    let why = refused(&data, &[]);
    assert!(why.contains("is in use by another process"), "{why}");
    lock.unlock().unwrap();
    fs::write(&state, text).unwrap();
    stores.spawn(0, &[]);
    assert_eq!(value(&stores.client(0), "key").as_deref(), Some("value"));
}

/// Changes one bit of a file.
fn flip(path: &Path, bit: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[bit / 8] ^= 1 << (bit % 8);
    fs::write(path, bytes).unwrap();
}

/// All keys and versions in a database.
fn load(rows: &Path, memtable: u64) -> Result<Vec<(Vec<u8>, Entry)>, String> {
    let fjall = Fjall::open(rows, SyncMode::Always, memtable).map_err(|e| e.to_string())?;
    let found = Mutex::new(Vec::new());
    let on_stored = |stored: Stored<'_>| {
        found.lock().push((stored.key.bytes.to_vec(), stored.entry));
    };
    fjall.load(&on_stored).map_err(|e| e.to_string())?;
    let mut found = found.into_inner();
    found.sort_by(|one, other| one.0.cmp(&other.0));
    Ok(found)
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let (path, target) = (
            entry.as_ref().unwrap().path(),
            to.join(entry.unwrap().file_name()),
        );
        match path.is_dir() {
            true => copy(&path, &target),
            false => drop(fs::copy(&path, &target).unwrap()),
        }
    }
}

#[test]
fn a_copy_does_not_join_through_an_exported_peer_or_a_reused_cluster_name() {
    let directory = tempfile::tempdir().unwrap();
    let [original, backup] = ["original", "backup"].map(|name| directory.path().join(name));
    let first = NodeProcess::start("storeserver", &["--bootstrap", "--network", "prod"]);
    let mut second = NodeProcess::start(
        "storeserver",
        &["-h", first.at(), "--data", original.to_str().unwrap()],
    );
    settle([&first, &second]);
    second.kill();
    copy(&original, &backup);

    let start_copy = |options: &[&str]| {
        let mut command = Command::new(command_path("storeserver"));
        command.env("THRIFTY_PEER", first.at());
        command
            .args([
                "--port",
                &free_port().to_string(),
                "--data",
                backup.to_str().unwrap(),
            ])
            .args(options);
        NodeProcess::spawn_command(command, "the copy".into())
    };
    for (options, advice) in [
        (&[][..], "only if -h names a member"),
        (&["--restore-as", "prod"][..], "a different name"),
    ] {
        let mut refused = start_copy(options);
        assert_eq!(refused.wait().code(), Some(2));
        refused.wait_for(advice);
    }
    let mut replacement = start_copy(&["-h", first.at()]);
    replacement.wait_until_it_serves();
    settle([&first, &replacement]);
}

#[test]
fn an_original_directory_becomes_a_separate_cluster_only_on_request() {
    let directory = tempfile::tempdir().unwrap();
    let data = ["--data", directory.path().to_str().unwrap()];
    let mut node = NodeProcess::start("storeserver", &[&data[..], &["--bootstrap"]].concat());
    assert!(
        run("storeput", &["-h", node.at(), "a", "1"])
            .status
            .success()
    );
    node.kill();
    let before = files(directory.path());

    // Opening the directory would save the new sync mode.
    let restore = [&data[..], &["--restore-as", "drill", "--sync", "interval"]].concat();
    let options = [&restore[..], &["--bind", "127.0.0.1", "--port", "0"]].concat();
    let mut refused = NodeProcess::spawn("storeserver", &options);
    refused.wait_for("--restore-in-place");
    assert_eq!(refused.wait().code(), Some(2));
    assert!(files(directory.path()) == before);

    for consent in [&["--restore-in-place"][..], &[]] {
        let mut node = NodeProcess::start("storeserver", &[&restore, consent].concat());
        assert_eq!(run("storeget", &["-h", node.at(), "a"]).stdout, b"1\n");
        assert!(node.interrupt().success());
    }
    Directory::open(directory.path(), SyncMode::Interval, Some("drill")).unwrap();
}

#[test]
fn a_flipped_bit_is_an_error_or_has_no_effect_or_cuts_the_last_batch() {
    long_test!();
    let memory = tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .unwrap();
    let (whole, flipped) = (memory.path().join("whole"), memory.path().join("flipped"));
    const MEMTABLE: u64 = 16 * 1024;
    let fjall = Fjall::open(&whole, SyncMode::Always, MEMTABLE).unwrap();
    for number in 0..300_i64 {
        let key = format!("key {}", number % 200);
        let value = format!("value {number} ").repeat(12).into_bytes();
        let entry = Entry {
            version: number + 1,
            value: Some(value.into()),
        };
        fjall
            .append(vec![RowWrite::write(
                Key::new(key.as_bytes()),
                &entry,
                None,
            )])
            .unwrap();
        fjall.sync().unwrap();
    }
    drop(fjall);
    // Without the zeros at the ends of journals, in which a bit matters like any other.
    let all = load(&whole, MEMTABLE).unwrap();
    let last = all.iter().map(|(_, entry)| entry.version).max();
    let files = files(&whole);
    let named = |path: &Path| path.strip_prefix(&whole).unwrap().to_owned();
    let (mut errors, mut harmless, mut cut) = (0, 0, 0);
    for round in 0..rounds(300, 5_000) {
        let (path, bytes) = &files[round % files.len()];
        if bytes.is_empty() {
            continue;
        }
        let _ = fs::remove_dir_all(&flipped);
        copy(&whole, &flipped);
        let bit = round.wrapping_mul(0x9e37_79b9) % (bytes.len() * 8);
        flip(&flipped.join(named(path)), bit);
        let loading = std::panic::catch_unwind(|| load(&flipped, MEMTABLE));
        match loading {
            Err(_) | Ok(Err(_)) => errors += 1,
            Ok(Ok(found)) if found == all => harmless += 1,
            Ok(Ok(found)) => {
                cut += 1;
                let is_cut = found
                    .iter()
                    .all(|row| all.contains(row) || row.1.version < last.unwrap());
                let lacks = all.iter().filter(|row| !found.contains(row)).count();
                assert!(
                    is_cut && lacks <= 1,
                    "{lacks} rows: bit {bit} of {}",
                    path.display()
                );
            }
        }
    }
    eprintln!("{errors} errors, {harmless} without effect, {cut} cut the last batch");
}

/// A directory of `--sync interval` with ten batches, of which the first five were synced. Returns its
/// journal too.
fn half_synced() -> (tempfile::TempDir, PathBuf) {
    let data = tempfile::tempdir().unwrap();
    let directory = Directory::open(data.path(), SyncMode::Interval, None).unwrap();
    for version in 1..=10 {
        let (key, value) = (format!("key {version}"), None);
        let change = RowWrite::write(Key::new(key.as_bytes()), &Entry { version, value }, None);
        directory.engine().append(vec![change]).unwrap();
        if version == 5 {
            directory.engine().sync().unwrap();
        }
    }
    drop(directory);
    wait_until_unlocked(data.path());
    let journal = data.path().join("rows/0.jnl");
    // Without most of its zeros.
    let file = fs::File::options().write(true).open(&journal).unwrap();
    file.set_len(4_096).unwrap();
    (data, journal)
}

/// A child that another test is starting shares the locks of this process until its `exec`.
fn wait_until_unlocked(data: &Path) {
    let lock = fs::File::open(data.join("lock")).unwrap();
    eventually("the lock is free", SOON, || lock.try_lock().is_ok());
    lock.unlock().unwrap();
}

fn flip_key(journal: &Path, key: &[u8]) {
    let bytes = fs::read(journal).unwrap();
    let at = bytes.windows(key.len()).position(|part| part == key);
    flip(journal, 8 * at.unwrap());
}

/// Checks that a node refuses the directory with these words, and changes nothing.
fn is_left_alone(data: &Path, words: &str) {
    let before = files(data);
    let opened = Directory::open(data, SyncMode::Interval, None);
    let why = opened.err().expect("it is refused").to_string();
    assert!(why.contains(words) && files(data) == before, "{why}");
    wait_until_unlocked(data);
}

#[test]
fn with_an_interval_only_what_was_not_synced_may_be_torn() {
    let (data, journal) = half_synced();
    flip_key(&journal, b"key 3");
    is_left_alone(data.path(), "0.jnl is damaged at byte");

    let (data, journal) = half_synced();
    flip_key(&journal, b"key 6");
    let directory = Directory::open(data.path(), SyncMode::Interval, None).unwrap();
    let rows = Mutex::new(0);
    directory.engine().load(&|_| *rows.lock() += 1).unwrap();
    assert_eq!(rows.into_inner(), 5);
}

#[test]
fn a_journal_of_an_unknown_format_is_not_cut() {
    let (data, journal) = half_synced();
    fs::write(journal, "batches of another kind").unwrap();
    let version = data.path().join("rows/version");
    fs::write(&version, b"FJL\x04").unwrap();
    is_left_alone(data.path(), "has format 4");
    fs::remove_file(version).unwrap();
    is_left_alone(data.path(), "version is damaged or missing");
}

#[test]
fn tables_without_their_list_are_not_removed() {
    let (data, _) = half_synced();
    fs::remove_file(data.path().join("rows/keyspaces/0/current")).unwrap();
    is_left_alone(data.path(), "current is damaged or missing");
}
