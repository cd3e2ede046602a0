//! `Rows`: keeps the rows of a data directory in memory. It replaces the database, which is slow to open.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard};

use thrifty_p2p::testing::durable::engine::{Engine, OnStored};
use thrifty_p2p::testing::durable::room::Room;
use thrifty_p2p::testing::durable::row::{RowWrite, decode};

use crate::kernel::{Disk, Health, below};

#[derive(Default)]
pub struct Rows {
    pub disk: Arc<Disk>,
    contents: Mutex<Contents>,
}

#[derive(Default, Clone)]
struct Contents {
    synced: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Batches in the kernel's cache.
    unsynced: Vec<Vec<RowWrite>>,
}

impl Contents {
    fn sync(&mut self, batches: usize) {
        for change in self.unsynced.drain(..batches).flatten() {
            match change.row {
                Some(row) => self.synced.insert(change.key, row),
                None => self.synced.remove(&change.key),
            };
        }
    }
}

impl Rows {
    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap()
    }

    /// Returns the same rows on a new disk.
    pub fn copy(&self) -> Rows {
        Rows {
            disk: Arc::default(),
            contents: Mutex::new(self.contents().clone()),
        }
    }

    /// Of the batches that were not synced, some of the first ones stay. A torn one counts as none.
    pub fn cut_power(&self) {
        let unsynced = &mut self.contents().unsynced;
        unsynced.truncate(below(2) * below(unsynced.len() + 1));
    }
}

impl Engine for Rows {
    fn append(&self, changes: Vec<RowWrite>) -> io::Result<()> {
        self.contents().unsynced.push(changes);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let batches = self.contents().unsynced.len();
        self.disk.wait_for_sync()?;
        if self.disk.health() != Health::Lying {
            self.contents().sync(batches);
        }
        Ok(())
    }

    fn has_newer(&self, change: &RowWrite) -> io::Result<bool> {
        let (contents, key) = (self.contents(), &change.key);
        let last = contents
            .unsynced
            .iter()
            .flatten()
            .rfind(|it| it.key == *key);
        let row = last.map_or(contents.synced.get(key), |last| last.row.as_ref());
        Ok(row.is_some_and(|row| change.is_older_than(row)))
    }

    fn room(&self) -> io::Result<Room> {
        let (free, reserve) = (self.disk.free_bytes(), 64 << 20);
        Ok(Room { free, reserve })
    }

    fn load_range(&self, points: RangeInclusive<u32>, on_stored: &OnStored<'_>) -> io::Result<()> {
        self.disk.wait_while_stalled();
        let is_wanted =
            |key: &[u8]| points.contains(&u32::from_be_bytes(*key.first_chunk().unwrap()));
        let contents = self.contents();
        let synced = contents
            .synced
            .range(points.start().to_be_bytes().to_vec()..);
        let mut rows: BTreeMap<_, _> = synced
            .take_while(|(key, _)| is_wanted(key))
            .map(|(key, row)| (key.clone(), Some(row.clone())))
            .collect();
        let unsynced = contents
            .unsynced
            .iter()
            .flatten()
            .filter(|it| is_wanted(&it.key));
        rows.extend(unsynced.map(|it| (it.key.clone(), it.row.clone())));
        drop(contents);
        for (key, row) in &rows {
            if let Some(row) = row {
                on_stored(decode(key, row).unwrap());
            }
        }
        Ok(())
    }

    /// Syncs what it has found, as the database does.
    fn load(&self, on_stored: &OnStored<'_>) -> io::Result<()> {
        self.disk.wait_while_stalled();
        let batches = self.contents().unsynced.len();
        self.contents().sync(batches);
        let rows = self.contents().synced.clone();
        rows.iter()
            .for_each(|(key, row)| on_stored(decode(key, row).unwrap()));
        Ok(())
    }
}
