//! Tests what a directory gives back after tears, damage and snapshots.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use super::blocks::BlockWriter;
use super::snapshot::{self, Header};
use super::space::Space;
use super::{Checkpoint, Disk, Record, Standing, Start, recovery};
use crate::base::rng::Rng;
use crate::protocol::collections::{Collection, Contents, Kind, to_flat};
use crate::protocol::placement::Key;
use crate::protocol::ranges::Ranges;
use crate::protocol::versions::Value;
use crate::store::durable::engine::SyncMode;
use crate::store::local::{Databases, Frame, Index};
use crate::store::table::Table;

const KEYS: [&[u8]; 3] = [b"a", b"b", b"c"];

/// Returns random frames, and the table that they leave. Most of them patch large lists.
fn frames(count: Index, random: &mut Rng) -> (Vec<Arc<Frame>>, Table) {
    let table = Table::default();
    let next = |index: Index| {
        let (key, version) = (Key::new(KEYS[random.below(3)]), index as i64);
        let (mut frame, before) = (Frame::new(index, version), table.read(key));
        let before = before.and_then(|entry| entry.value);
        match random.below(12) {
            0 => frame.flushed = Databases::ALL,
            1 => frame.delete(key, version),
            2 => frame.put(key, version, &Value::of(b"", b"text").until(Some(9))),
            _ => {
                let mut list = match before.clone().map(Contents::of) {
                    Some(Contents::Collection(list)) => list,
                    _ => Collection::empty(Kind::List),
                };
                list.insert(0, &index.to_le_bytes()).unwrap();
                let value = list.into_value(key.bytes, true, usize::MAX);
                frame.put_large(key, version, &value, before.as_ref().and_then(Value::large));
            }
        }
        frame.apply(&table, &Ranges::all());
        Arc::new(frame)
    };
    ((1..=count).map(next).collect(), table)
}

fn contents(table: &Table) -> [Option<(i64, Value)>; 3] {
    KEYS.map(|key| {
        let entry = table.read(Key::new(key))?;
        Some((entry.version, to_flat(entry.value?, usize::MAX).unwrap()))
    })
}

/// Writes a journal with a block for each record, and returns where the blocks end.
fn write_journal(path: &Path, number: u64, records: impl Iterator<Item = Record>) -> Vec<usize> {
    let mut journal = BlockWriter::create_journal(&recovery::journal(path, number)).unwrap();
    let sizes = records.map(|record| {
        let size = journal.append(&vec![record]).unwrap() as usize;
        journal.sync().unwrap();
        size
    });
    let ends = sizes.scan(0, |end, size| {
        *end += size;
        Some(*end)
    });
    ends.collect()
}

fn standing() -> Standing {
    Standing {
        held: Ranges::all(),
        is_sure: true,
        ..Standing::default()
    }
}

fn start(cut: Index) -> Record {
    Record::Start(Box::new(Start {
        standing: standing(),
        keep: cut,
        cut,
        version: cut as i64,
        emptied: Ranges::NONE,
    }))
}

fn stored(frames: &[Arc<Frame>]) -> impl Iterator<Item = Record> {
    frames.iter().map(|frame| Record::Frame {
        frame: frame.clone(),
        committed: frame.index - 1,
    })
}

#[test]
fn a_snapshot_that_shows_each_key_at_another_instant_is_repaired_by_the_journal() {
    for seed in 0..100 {
        let (directory, mut random) = (tempfile::tempdir().unwrap(), Rng::new(seed));
        let ((frames, expected), shown) = (frames(40, &mut random), Table::default());
        for key in KEYS.map(Key::new) {
            let (table, instant) = (Table::default(), 10 + random.below(21));
            frames[..instant]
                .iter()
                .for_each(|it| _ = it.apply(&table, &Ranges::all()));
            table.read(key).map(|entry| shown.apply(key, entry));
        }
        let header = Header {
            first_journal: 2,
            checkpoint: Checkpoint {
                standing: standing(),
                committed: 10,
                version: 10,
                ..Checkpoint::default()
            },
        };
        snapshot::write(
            (directory.path(), &Space::new(directory.path())),
            &shown,
            header,
            || Ok(30),
        )
        .unwrap();
        write_journal(
            directory.path(),
            2,
            stored(&frames[10..]).chain([start(40)]),
        );
        let table = Table::default();
        let (_, recovered) = Disk::open(directory.path(), SyncMode::Always, &table, 0).unwrap();
        assert_eq!((recovered.committed, recovered.version), (40, 40));
        assert_eq!(contents(&table), contents(&expected), "seed {seed}");
    }
}

#[test]
fn a_commit_on_its_own_leaves_no_tail() {
    let (directory, (frames, _)) = (tempfile::tempdir().unwrap(), frames(5, &mut Rng::new(1)));
    let records = [start(0)].into_iter().chain(stored(&frames));
    write_journal(directory.path(), 1, records.chain([Record::Commit(5)]));
    let (_, recovered) =
        Disk::open(directory.path(), SyncMode::Always, &Table::default(), 0).unwrap();
    assert_eq!((recovered.committed, recovered.tail.len()), (5, 0));
}

#[test]
fn a_start_drops_the_frames_after_its_cut() {
    let (directory, (frames, _)) = (tempfile::tempdir().unwrap(), frames(5, &mut Rng::new(1)));
    write_journal(
        directory.path(),
        1,
        [start(0)].into_iter().chain(stored(&frames)),
    );
    write_journal(directory.path(), 2, [start(4)].into_iter());
    let (_, recovered) =
        Disk::open(directory.path(), SyncMode::Always, &Table::default(), 0).unwrap();
    assert_eq!((recovered.committed, recovered.tail.len()), (4, 0));
}

#[test]
fn a_changed_byte_is_a_tear_in_the_last_block_and_damage_anywhere_else() {
    let (directory, (frames, _)) = (tempfile::tempdir().unwrap(), frames(2, &mut Rng::new(1)));
    let (path, records) = (directory.path(), [start(0)].into_iter());
    let ends = write_journal(path, 1, records.chain(stored(&frames)));
    let whole = fs::read(recovery::journal(path, 1)).unwrap();
    for position in 0..ends[2] {
        let mut bytes = whole.clone();
        bytes[position] ^= 1;
        fs::write(recovery::journal(path, 1), bytes).unwrap();
        let opened = Disk::open(path, SyncMode::Always, &Table::default(), 0);
        let last =
            opened.map(|(_, it)| (it.committed + it.tail.len() as Index, it.standing.is_sure));
        assert_eq!(
            last.ok(),
            (position >= ends[1]).then_some((1, false)),
            "{position}"
        );
    }
}

#[test]
fn a_directory_with_a_missing_journal_or_a_foreign_file_is_refused() {
    for name in ["journal-2", "node.json"] {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join(name), "").unwrap();
        assert!(Disk::open(directory.path(), SyncMode::Always, &Table::default(), 0).is_err());
    }
}

#[test]
fn a_bad_block_is_a_tear_if_no_later_one_has_followed_a_sync() {
    let (directory, (frames, _)) = (tempfile::tempdir().unwrap(), frames(3, &mut Rng::new(1)));
    let path = recovery::journal(directory.path(), 1);
    let mut journal = BlockWriter::create_journal(&path).unwrap();
    let synced = journal.append(&vec![Record::Interval, start(0)]).unwrap();
    journal.sync().unwrap();
    stored(&frames).for_each(|record| _ = journal.append(&vec![record]).unwrap());
    let reopen = || {
        let (_, end) =
            Disk::open(directory.path(), SyncMode::Always, &Table::default(), 0).unwrap();
        (
            end.committed + end.tail.len() as Index,
            end.standing.is_sure,
        )
    };
    assert_eq!(reopen(), (3, false));
    let mut bytes = fs::read(&path).unwrap();
    bytes[synced as usize] ^= 1;
    fs::write(&path, bytes).unwrap();
    assert_eq!(reopen(), (0, false));
}

#[test]
fn a_journal_that_has_been_truncated_or_removed_is_damage() {
    let (directory, (frames, _)) = (tempfile::tempdir().unwrap(), frames(3, &mut Rng::new(1)));
    let (path, journal) = (directory.path(), recovery::journal(directory.path(), 1));
    let ends = write_journal(path, 1, [start(0)].into_iter().chain(stored(&frames)));
    let opens = || Disk::open(path, SyncMode::Always, &Table::default(), 1).is_ok();
    assert!(opens());
    let whole = fs::read(&journal).unwrap();
    for length in [0, ends[1], ends[2] - 1] {
        fs::write(&journal, &whole[..length]).unwrap();
        assert!(!opens(), "{length}");
    }
    fs::remove_file(journal).unwrap();
    assert!(!opens());
}

#[test]
fn an_interrupted_snapshot_takes_no_space_after_a_restart() {
    let directory = tempfile::tempdir().unwrap();
    let unfinished = directory.path().join(snapshot::UNFINISHED);
    fs::write(&unfinished, "half").unwrap();
    Disk::open(directory.path(), SyncMode::Always, &Table::default(), 0).unwrap();
    assert!(!unfinished.exists());
}
