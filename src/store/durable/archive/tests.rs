//! Tests that a large value can be loaded after any prefix of the batches, and that its rows go when it does.

use std::sync::atomic::AtomicUsize;

use super::*;
use crate::protocol::collections::{Collection, Contents, Kind, to_flat};
use crate::protocol::versions::Value;
use crate::store::durable::committer::PATIENCE;
use crate::store::durable::engine::SyncMode;
use crate::store::durable::row::decode;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// Keeps every batch, so that the power can be cut after any of them.
#[derive(Default)]
struct Journal {
    earlier: Rows,
    batches: Mutex<Vec<Vec<RowWrite>>>,
    bytes: AtomicUsize,
}

impl Journal {
    fn rows_after(&self, batches: usize) -> Rows {
        let mut rows = self.earlier.clone();
        for RowWrite { key, row, .. } in self.batches.lock().iter().take(batches).flatten().cloned()
        {
            match row {
                Some(row) => rows.insert(key, row),
                None => rows.remove(&key),
            };
        }
        rows
    }

    fn rows(&self) -> Rows {
        self.rows_after(usize::MAX)
    }
}

impl Engine for Journal {
    fn append(&self, row_writes: Vec<RowWrite>) -> io::Result<()> {
        self.bytes
            .fetch_add(row_writes.iter().map(RowWrite::size).sum(), SeqCst);
        self.batches.lock().push(row_writes);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn load(&self, on_stored: &OnStored<'_>) -> io::Result<()> {
        self.rows()
            .iter()
            .for_each(|(key, row)| on_stored(decode(key, row).unwrap()));
        Ok(())
    }
}

struct Node {
    journal: Arc<Journal>,
    archive: Arc<Archive>,
    disk: Disk,
    entries: BTreeMap<Vec<u8>, Entry>,
    version: i64,
}

impl Node {
    fn start(earlier: Rows) -> io::Result<Node> {
        let journal = Arc::new(Journal {
            earlier,
            ..Journal::default()
        });
        let (engine, entries): (Arc<dyn Engine>, _) =
            (journal.clone(), Mutex::new(BTreeMap::new()));
        let (archive, inheritance) = Archive::open(&engine, &|it| {
            _ = entries.lock().insert(it.key.bytes.to_vec(), it.entry)
        })?;
        let mut entries = entries.into_inner();
        for (key, entry) in &mut entries {
            *entry = archive.attach(Key::new(key), entry.clone(), &inheritance)?;
        }
        let disk = Disk::start(
            archive.clone(),
            "test".as_ref(),
            SyncMode::Always,
            PATIENCE,
            Box::new(|_| 0),
        )?;
        let version = entries
            .values()
            .map(|entry| entry.version)
            .max()
            .unwrap_or(0);
        Ok(Node {
            journal,
            archive,
            disk,
            entries,
            version,
        })
    }

    fn write(&mut self, key: &[u8], value: Value) {
        self.version += 1;
        let mut entry = Entry {
            version: self.version,
            value: Some(value),
        };
        assert!(
            self.disk.wait(
                self.disk
                    .append([RowWrite::write(Key::new(key), &entry, None)])
            )
        );
        entry.value = entry.value.map(Value::without_patch);
        self.entries.insert(key.into(), entry);
    }

    fn remove(&mut self, key: &[u8]) {
        self.entries.remove(key);
        assert!(
            self.disk
                .wait(self.disk.append([RowWrite::remove(Key::new(key))]))
        );
    }

    fn value(&self, key: &[u8]) -> Option<Value> {
        self.entries.get(key)?.value.clone()
    }

    /// Pushes an element onto a list, and keeps its last `length` elements.
    fn push(&mut self, key: &[u8], count: usize, length: usize) {
        let mut list = match self.value(key).map(Contents::of) {
            Some(Contents::Collection(list)) => list,
            _ => Collection::empty(Kind::List),
        };
        for nth in 0..count {
            list.insert(
                list.len(),
                format!("element {} {nth}", self.version).as_bytes(),
            )
            .unwrap();
        }
        list.remove_range(0..list.len().saturating_sub(length))
            .unwrap();
        self.write(key, list.into_value(key, true, usize::MAX));
    }

    fn flat(&self) -> BTreeMap<Vec<u8>, Value> {
        let flat = |key: &Vec<u8>| {
            (
                key.clone(),
                to_flat(self.value(key).unwrap(), usize::MAX).unwrap(),
            )
        };
        self.entries.keys().map(flat).collect()
    }

    fn settle(&self) {
        for _ in 0..2 {
            self.archive.forget_unused();
            while self.archive.work(&self.disk) {}
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.disk.close();
    }
}

#[test]
fn a_power_cut_after_any_batch_leaves_each_key_at_its_last_write() {
    let (mut node, mut expected) = (Node::start(Rows::new()).unwrap(), Vec::new());
    node.push(b"list", 40, 40);
    for step in 0..150 {
        let before = node.value(b"list").unwrap();
        node.push(b"list", 1, if step < 100 { 40 } else { 5 });
        expected.resize(
            node.journal.batches.lock().len() - 1,
            expected.last().cloned().flatten(),
        );
        expected.push(Some(node.flat()));
        match step % 23 {
            // A rollback, a copy, a change of that copy, and a flat value.
            3 => node.write(b"list", before),
            5 => node.write(b"copy", before),
            9 => node.push(b"copy", 1, 50),
            20 => node.write(b"copy", Value::of(b"", b"flat")),
            _ => _ = node.archive.work(&node.disk),
        }
        expected.resize(node.journal.batches.lock().len(), Some(node.flat()));
        node.archive.forget_unused();
    }
    for (batches, expected) in (1..).zip(expected).skip(1) {
        let mut restarted = Node::start(node.journal.rows_after(batches)).unwrap();
        assert_eq!(Some(restarted.flat()), expected, "after {batches} batches");
        restarted.push(b"list", 1, 40);
        restarted.settle();
        assert_eq!(
            Node::start(restarted.journal.rows()).unwrap().flat(),
            restarted.flat()
        );
        restarted.remove(b"list");
        restarted.remove(b"copy");
        restarted.settle();
        assert!(restarted.journal.rows().is_empty() && restarted.archive.is_empty());
    }
}

#[test]
fn a_queue_writes_what_it_changes_and_keeps_its_size_on_disk() {
    let mut node = Node::start(Rows::new()).unwrap();
    node.push(b"queue", 5_000, 5_000);
    let size = |node: &Node| node.journal.rows().values().map(Vec::len).sum::<usize>();
    let (first_size, first_bytes) = (size(&node), node.journal.bytes.load(SeqCst));
    for _ in 0..2_000 {
        node.push(b"queue", 1, 5_000);
        node.settle();
    }
    assert!(
        size(&node) < 2 * first_size,
        "{} after {first_size}",
        size(&node)
    );
    let each = (node.journal.bytes.load(SeqCst) - first_bytes) / 2_000;
    assert!(each < first_size / 10, "{each} of {first_size}");
}

#[test]
fn a_missing_or_changed_row_is_an_error_or_has_no_effect() {
    let mut node = Node::start(Rows::new()).unwrap();
    (0..4).for_each(|_| node.push(b"list", 10, 100));
    let (rows, mut errors) = (node.journal.rows(), 0);
    for (key, row) in rows
        .iter()
        .filter(|(key, row)| Archive::owns(decode(key, row).unwrap().key))
    {
        let mut without = rows.clone();
        without.remove(key);
        assert!(Node::start(without).is_err());
        for at in 9..row.len() {
            let mut changed = rows.clone();
            changed.get_mut(key).unwrap()[at] ^= 0x40;
            match Node::start(changed) {
                Ok(started) => assert_eq!(started.flat(), node.flat()),
                Err(_) => errors += 1,
            }
        }
    }
    assert!(errors > 500, "{errors}");
}
