//! `Disk`: the rows of a data directory in memory, in the place of the database engine.
//!
//! The small files of a directory are real ones. What a power cut does to the bytes of files, torn
//! writes included, is tried with the real engine in `tests/store/power_cuts.rs`.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, MutexGuard};

use thrifty_p2p::store::durable::engine::{Engine, OnStored};
use thrifty_p2p::store::durable::room::Room;
use thrifty_p2p::store::durable::row::{Change, decode};

use crate::kernel::{below, ms, one_in, sleep, up_to};

#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub enum Health {
    #[default]
    Good,
    /// A sync or a read does not return.
    Stalled,
    /// A sync returns an error.
    Failing,
    /// A sync returns without having done anything. No store survives that.
    Lying,
    /// Less than the reserve is free.
    Full,
}

#[derive(Default)]
pub struct Disk(Mutex<Contents>);

#[derive(Default)]
struct Contents {
    synced: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Batches in the kernel's cache.
    unsynced: Vec<Vec<Change>>,
    health: Health,
}

fn apply(rows: &mut BTreeMap<Vec<u8>, Vec<u8>>, batches: Vec<Vec<Change>>) {
    for change in batches.into_iter().flatten() {
        match change.row {
            Some(row) => rows.insert(change.key, row),
            None => rows.remove(&change.key),
        };
    }
}

impl Disk {
    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap()
    }

    fn wait_while_stalled(&self) {
        while self.contents().health == Health::Stalled {
            sleep(ms(100));
        }
    }

    pub fn set_health(&self, health: Health) {
        self.contents().health = health;
    }

    /// Of the batches that were not synced, some of the first ones stay. A torn one counts as none.
    pub fn cut_power(&self) {
        let unsynced = &mut self.contents().unsynced;
        unsynced.truncate(below(2) * below(unsynced.len() + 1));
    }
}

impl Engine for Disk {
    fn append(&self, changes: Vec<Change>) -> io::Result<()> {
        self.contents().unsynced.push(changes);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        sleep(up_to(if one_in(10) { 30 } else { 3 }));
        self.wait_while_stalled();
        let contents = &mut *self.contents();
        match contents.health {
            Health::Failing => return Err(io::Error::other("Input/output error")),
            Health::Lying => (),
            _ => apply(&mut contents.synced, std::mem::take(&mut contents.unsynced)),
        }
        Ok(())
    }

    fn has_newer(&self, change: &Change) -> io::Result<bool> {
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
        let (free, reserve) = (32 << 20, 64 << 20);
        Ok(match self.contents().health {
            Health::Full => Room { free, reserve },
            _ => Room::UNLIMITED,
        })
    }

    /// Syncs what it has found, as the real engine does.
    fn load(&self, on_stored: &OnStored<'_>) -> io::Result<()> {
        self.wait_while_stalled();
        let rows = {
            let contents = &mut *self.contents();
            apply(&mut contents.synced, std::mem::take(&mut contents.unsynced));
            contents.synced.clone()
        };
        rows.iter()
            .for_each(|(key, row)| on_stored(decode(key, row).unwrap()));
        Ok(())
    }
}
