use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread;

use super::*;
use crate::protocol::versions::Entry;
use crate::store::durable::engine::{Fjall, MEMTABLE, OnStored};

/// An in-memory engine whose syncs wait for a gate and can be made to fail.
#[derive(Default)]
struct Slow {
    rows: Mutex<BTreeMap<Vec<u8>, i64>>,
    syncs: AtomicUsize,
    gate: Mutex<()>,
    fails: AtomicBool,
    is_full: AtomicBool,
}

impl Engine for Slow {
    fn append(&self, row_writes: Vec<RowWrite>) -> io::Result<()> {
        let mut rows = self.rows.lock();
        for row_write in row_writes {
            match row_write.row {
                Some(_) => rows.insert(row_write.key, row_write.version),
                None => rows.remove(&row_write.key),
            };
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.syncs.fetch_add(1, Relaxed);
        drop(self.gate.lock());
        match self.fails.load(Relaxed) {
            true => Err(io::Error::other("the disk is gone")),
            false => Ok(()),
        }
    }

    fn room(&self) -> io::Result<Room> {
        let free = if self.is_full.load(Relaxed) {
            0
        } else {
            u64::MAX
        };
        Ok(Room { free, reserve: 1 })
    }

    fn load(&self, _on_stored: &OnStored<'_>) -> io::Result<()> {
        Ok(())
    }
}

fn disk(engine: &Arc<Slow>, sync: SyncMode, newest: i64) -> Arc<Disk> {
    patient_disk(engine, sync, newest, PATIENCE)
}

fn patient_disk(engine: &Arc<Slow>, sync: SyncMode, newest: i64, patience: Duration) -> Arc<Disk> {
    let newest = Box::new(move |_: Key<'_>| newest);
    let path = std::env::temp_dir();
    Arc::new(Disk::start(engine.clone(), &path, sync, patience, newest).unwrap())
}

fn row_write(key: &str, version: i64) -> RowWrite {
    let value = Some(b"value".to_vec().into());
    RowWrite::write(Key::new(key.as_bytes()), &Entry { version, value }, None)
}

fn until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !condition() {
        assert!(Instant::now() < deadline);
        thread::yield_now();
    }
}

#[test]
fn what_waits_during_a_sync_shares_the_next_one() {
    let engine = Arc::new(Slow::default());
    let disk = disk(&engine, SyncMode::Always, 0);
    let gate = engine.gate.lock();
    let first = disk.append([row_write("first", 1)]);
    until(|| engine.syncs.load(Relaxed) == 1);
    let receipts: Vec<Receipt> = (0..100)
        .map(|n| disk.append([row_write(&n.to_string(), 1)]))
        .collect();
    drop(gate);
    assert!(disk.wait(first) && receipts.into_iter().all(|receipt| disk.wait(receipt)));
    assert_eq!(engine.syncs.load(Relaxed), 2);
    assert_eq!(engine.rows.lock().len(), 101);
}

#[test]
fn nobody_continues_before_the_sync_has_ended() {
    let engine = Arc::new(Slow::default());
    let disk = disk(&engine, SyncMode::Always, 0);
    let gate = engine.gate.lock();
    let receipt = disk.append([row_write("key", 1)]);
    let waits = disk.clone();
    let waiter = thread::spawn(move || waits.wait(receipt));
    until(|| engine.syncs.load(Relaxed) == 1);
    assert!(!waiter.is_finished());
    drop(gate);
    assert!(waiter.join().unwrap());
}

#[test]
fn a_failed_sync_ends_all_waits_and_is_not_repeated() {
    let engine = Arc::new(Slow::default());
    engine.fails.store(true, Relaxed);
    let disk = disk(&engine, SyncMode::Always, 0);
    assert!(!disk.wait(disk.append([row_write("key", 1)])));
    assert!(disk.failure().is_some());
    assert!(!disk.wait(disk.append([row_write("key", 2)])) && !disk.sync());
    disk.close();
    assert_eq!(engine.syncs.load(Relaxed), 1);
    assert_eq!(disk.failure().unwrap(), "the disk is gone");
}

#[test]
fn a_disk_that_does_not_answer_ends_all_waits_and_the_end_does_not_wait_for_it() {
    let engine = Arc::new(Slow::default());
    let patience = Duration::from_millis(50);
    let disk = patient_disk(&engine, SyncMode::Always, 0, patience);
    let gate = engine.gate.lock();
    let receipt = disk.append([row_write("key", 1)]);
    let waits = disk.clone();
    let other = thread::spawn(move || waits.wait(receipt));
    assert!(!disk.wait(receipt) && !other.join().unwrap());
    assert!(disk.failure().is_some());
    disk.close();
    let failure = disk.failure().unwrap();
    assert!(failure.ends_with("has not responded for 50ms"), "{failure}");
    drop(gate);
}

#[test]
fn a_batch_waits_for_room_but_not_for_ever() {
    let engine = Arc::new(Slow::default());
    engine.is_full.store(true, Relaxed);
    let patient = disk(&engine, SyncMode::Always, 0);
    let receipt = patient.append([row_write("key", 1)]);
    let hasty = patient_disk(&engine, SyncMode::Always, 0, Duration::from_millis(50));
    until(|| hasty.full().is_some());
    assert!(!hasty.wait(hasty.append([row_write("other", 1)])));
    assert!(hasty.failure().unwrap().contains("completely full"));
    assert!(engine.rows.lock().is_empty());
    engine.is_full.store(false, Relaxed);
    assert!(patient.wait(receipt) && patient.full().is_none());
}

#[test]
fn an_older_row_write_does_not_replace_a_newer_one() {
    let engine = Arc::new(Slow::default());
    let disk = disk(&engine, SyncMode::Always, 5);
    let key = Key::new(b"key");
    for row_writes in [
        vec![row_write("key", 6), row_write("key", 5)],
        vec![row_write("key", 4)],
        vec![RowWrite::remove(key)],
    ] {
        assert!(disk.wait(disk.append(row_writes)));
        assert_eq!(engine.rows.lock().values().collect::<Vec<_>>(), [&6]);
    }
}

#[test]
fn a_row_is_written_until_the_database_has_the_newer_entry_of_the_table() {
    let (directory, sync) = (tempfile::tempdir().unwrap(), SyncMode::Always);
    let engine = Arc::new(Fjall::open(&directory.path().join("rows"), sync, MEMTABLE).unwrap());
    let newest = Box::new(|_: Key<'_>| 5);
    let disk = Disk::start(engine.clone(), directory.path(), sync, PATIENCE, newest).unwrap();
    for (appended, expected) in [(2, 2), (3, 3), (5, 5), (4, 5)] {
        assert!(disk.wait(disk.append([row_write("key", appended)])));
        let found = Mutex::new(0);
        engine.load(&|it| *found.lock() = it.entry.version).unwrap();
        assert_eq!(found.into_inner(), expected);
    }
    disk.close();
}

#[test]
fn with_an_interval_nobody_waits_for_a_sync_and_the_end_does() {
    let engine = Arc::new(Slow::default());
    let disk = disk(&engine, SyncMode::Interval, 0);
    let gate = engine.gate.lock();
    assert!(disk.wait(disk.append([row_write("key", 1)])));
    drop(gate);
    until(|| engine.syncs.load(Relaxed) == 1);
    assert!(disk.wait(disk.append([row_write("key", 2)])));
    disk.close();
    assert_eq!(engine.syncs.load(Relaxed), 2);
}

#[test]
fn a_row_write_that_comes_after_the_end_is_not_acknowledged() {
    let disk = disk(&Arc::default(), SyncMode::Always, 0);
    let before = disk.append([row_write("key", 1)]);
    disk.close();
    assert!(disk.wait(before));
    assert!(!disk.wait(disk.append([row_write("key", 2)])));
    assert_eq!(disk.failure(), None);
}
