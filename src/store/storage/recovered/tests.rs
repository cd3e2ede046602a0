//! Tests that the recovered entries stay the same while this process writes to their disk.

use super::*;
use crate::store::durable::directory::Directory;
use crate::store::durable::engine::SyncMode;
use crate::store::table::Cursor;

fn entry(version: i64) -> Entry {
    let value = Some(version.to_string().into_bytes().into());
    Entry { version, value }
}

fn key(name: &str) -> Key<'_> {
    Key::new(name.as_bytes())
}

/// Runs `check` on a node whose disk held version 5 of these keys when it started.
fn restarted_with(names: &[impl AsRef<str>], check: impl FnOnce(&Storage, &Recovered)) {
    let path = tempfile::tempdir().unwrap();
    let directory = Directory::open(path.path(), SyncMode::Interval, None).unwrap();
    let rows = names
        .iter()
        .map(|name| RowWrite::write(key(name.as_ref()), &entry(5), None));
    directory.engine().append(rows.collect()).unwrap();
    let recovered = Recovered::load(directory.engine(), &|_| ()).unwrap();
    let storage = Storage::default();
    storage.attach(&directory, recovered).unwrap();
    check(&storage, &storage.recovered.load_full().unwrap());
    storage.disk().close();
}

fn on_disk(storage: &Storage, recovered: &Recovered, name: &str) -> Option<Entry> {
    assert!(storage.disk().sync());
    let found = Mutex::new(None);
    recovered
        .archive
        .load_key(key(name), &|stored| *found.lock() = Some(stored.entry))
        .unwrap();
    found.into_inner()
}

#[test]
fn an_entry_can_be_restored_after_an_older_entry_has_overwritten_its_row() {
    restarted_with(&["older", "newer"], |storage, recovered| {
        storage.keep(key("older"), entry(4));
        storage.keep(key("newer"), entry(6));
        assert_eq!(on_disk(storage, recovered, "older"), Some(entry(4)));
        assert_eq!(recovered.displaced.keys(), 1);
        assert_eq!(recovered.restore(storage, |_, _| true).unwrap(), 1);
        for (name, version) in [("older", 5), ("newer", 6)] {
            assert_eq!(storage.table.read(key(name)), Some(entry(version)));
            assert_eq!(on_disk(storage, recovered, name), Some(entry(version)));
        }
    });
}

#[test]
fn an_uncommitted_write_on_the_disk_is_not_taken_for_a_recovered_entry() {
    restarted_with(&["key"], |storage, recovered| {
        storage
            .disk()
            .append([RowWrite::write(key("key"), &entry(6), None)]);
        assert!(storage.disk().sync());
        recovered.restore(storage, |_, _| true).unwrap();
        assert_eq!(storage.table.read(key("key")), Some(entry(5)));
    });
}

#[test]
fn only_the_stale_entries_leave_the_disk_and_none_of_them_comes_into_memory() {
    let names = ["confirmed", "moving", "stale"];
    restarted_with(&names, |storage, recovered| {
        let stored = || names.map(|name| on_disk(storage, recovered, name).is_some());
        storage.keep(key("confirmed"), entry(5));
        recovered
            .remove_unconfirmed(storage, |key| key.bytes != b"moving")
            .unwrap();
        assert_eq!(stored(), [true, true, false]);
        recovered.remove_unconfirmed(storage, |_| true).unwrap();
        assert_eq!(stored(), [true, false, false]);
        assert_eq!(recovered.displaced.keys(), 0);
    });
}

#[test]
fn a_comparison_restores_what_the_source_has_and_nothing_else() {
    // The hexadecimal keys make the first stripe too large for one request.
    let dense = (0..1_000).map(|number| format!("{:08x}{:024x}", number * 16_000, 0));
    let names: Vec<String> = dense
        .chain((0..1_000).map(|number| format!("key{number}")))
        .collect();
    restarted_with(&names, |storage, recovered| {
        let source = Table::default();
        for (number, name) in names.iter().enumerate() {
            // Some keys have been deleted, and some have changed. Half of the changes have been replicated here.
            match number % 100 {
                0 => continue,
                30 | 60 => source.apply(key(name), entry(6)),
                _ => source.apply(key(name), entry(5)),
            };
            if number % 100 == 60 {
                storage.keep(key(name), entry(6));
            }
        }
        let (mut next, mut sent) = (Some(Cursor::default()), 0);
        while let Some(cursor) = next {
            let buckets = cursor.bucket()..STRIPES * BUCKETS;
            let (theirs, digested) = recovered.digests(&storage.table, buckets, 300, |_| true);
            let own = source.digests(cursor.bucket()..theirs.end, |_| true);
            let same = BTreeSet::from_iter(own.matching(&theirs));
            let differs = |key: Key<'_>| !same.contains(&bucket_at(key.point));
            let page = source.page_until_bucket(&cursor, usize::MAX, own.end, |_| true, differs);
            recovered
                .restore_digested(storage, digested, &same)
                .unwrap();
            (next, sent) = (page.next, sent + page.entries.len());
            for (name, entry) in page.entries {
                storage.keep(Key::new(&name), entry);
            }
        }
        for name in &names {
            assert_eq!(
                storage.table.read(key(name)),
                source.read(key(name)),
                "{name}"
            );
        }
        assert!(sent < 100, "{sent} keys were sent");
    });
}
