//! A review frees disk space, and keeps every row wherever a crash interrupts it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::super::journal::journals;
use super::*;
use crate::protocol::placement::Key;
use crate::protocol::versions::Entry;
use crate::sys::thread;

/// The size of a value. Twenty values are more waste than a quiet node tolerates.
const VALUE: usize = 256 << 10;

fn open(path: &Path, mode: SyncMode) -> Fjall {
    let engine = Fjall::open(path, mode, MEMTABLE).unwrap().synced(mode);
    engine.track_live_bytes(Box::new(|| 0));
    engine
}

fn write(engine: &Fjall, key: u8, version: i64) {
    let value = Some(vec![key; VALUE].into());
    let row_write = RowWrite::write(Key::new(&[key]), &Entry { version, value }, None);
    engine.append(vec![row_write]).unwrap();
}

fn remove(engine: &Fjall, key: u8) {
    engine
        .append(vec![RowWrite::remove(Key::new(&[key]))])
        .unwrap();
}

/// Returns the key and the version of every row.
fn rows(engine: &Fjall) -> Vec<(u8, i64)> {
    let rows = Mutex::new(BTreeMap::new());
    let add = |row: Stored<'_>| _ = rows.lock().insert(row.key.bytes[0], row.entry.version);
    engine.load(&add).unwrap();
    rows.lock().clone().into_iter().collect()
}

fn bytes_in(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(files) => files.flatten().map(|file| bytes_in(&file.path())).sum(),
        Err(_) => path.metadata().map_or(0, |file| file.len()),
    }
}

/// Reviews the files until they take less than a MiB.
fn shrink(engine: &Fjall) {
    let deadline = Instant::now() + Duration::from_mins(1);
    while bytes_in(&engine.path) >= 1 << 20 || engine.state.lock().reclaimer.is_running() {
        assert!(Instant::now() < deadline, "the space does not come back");
        let room = engine.room().unwrap();
        if !engine.state.lock().reclaimer.is_running() {
            engine.review(Activity::Quiet, room).unwrap();
        }
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn writes_before_and_after_a_review_survive_even_if_it_leaves_no_row() {
    for (mode, kept) in [(SyncMode::Always, 0), (SyncMode::Interval, 1)] {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("rows");
        let engine = open(&path, mode);
        (0..20).for_each(|key| write(&engine, key, 1));
        assert!(
            engine
                .state
                .lock()
                .database()
                .unwrap()
                .checkpoint(u64::MAX)
                .unwrap()
        );
        (kept..20).for_each(|key| remove(&engine, key));
        shrink(&engine);
        drop(engine);

        let engine = open(&path, mode);
        assert_eq!(rows(&engine).len(), usize::from(kept));
        (0..2).for_each(|key| write(&engine, key, 2));
        engine.sync().unwrap();
        drop(engine);
        assert_eq!(rows(&open(&path, mode)), [(0, 2), (1, 2)]);
    }
}

#[test]
fn a_crash_before_the_old_journal_is_removed_changes_no_row() {
    let directory = tempfile::tempdir().unwrap();
    let (path, saved) = (
        directory.path().join("rows"),
        directory.path().join("saved"),
    );
    let engine = open(&path, SyncMode::Always);
    (0..3).for_each(|key| write(&engine, key, 1));
    remove(&engine, 1);
    let (_, old) = journals(&path).unwrap().remove(0);
    fs::hard_link(&old, &saved).unwrap();
    engine.replace_journals(Room::UNLIMITED).unwrap();
    assert_eq!(journal_bytes(&path), 0);
    drop(engine);
    fs::rename(&saved, &old).unwrap();

    let engine = open(&path, SyncMode::Always);
    assert_eq!(rows(&engine), [(0, 1), (2, 1)]);
    write(&engine, 0, 2);
    drop(engine);
    assert_eq!(rows(&open(&path, SyncMode::Always)), [(0, 2), (2, 1)]);
}
