//! `Space`: measures the room on a directory's file system, and makes some when a write has found none.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use log::warn;
use serde::Serialize;

use super::blocks::BlockWriter;
use crate::store::durable::ballast::Ballast;
use crate::store::durable::quota::Quota;
use crate::sys::{Mutex, free_bytes, is_out_of_space};

/// These files have a name only for a moment, but a crash can leave them behind.
pub(super) const FILES: [&str; 2] = ["space.ballast", "space.probe"];

/// A file system that reports this much room, but refuses a write, has a quota.
const PLENTY: u64 = 32 << 20;

/// A quota is forgotten once it leaves this much beyond the reserve.
const MARGIN: u64 = 32 << 20;

#[derive(Default)]
struct State {
    ballast: Ballast,
    quota: Option<Quota>,
}

pub(super) struct Space {
    directory: PathBuf,
    /// The lock is held during a measurement, which may take all the room for a moment.
    state: Mutex<State>,
    free: AtomicU64,
    /// The bytes that have been written since the last measurement.
    written: AtomicU64,
}

impl Space {
    /// Takes the ballast, if there is room for it.
    pub fn new(directory: &Path) -> Space {
        let space = Space {
            directory: directory.into(),
            state: Mutex::default(),
            free: AtomicU64::new(0),
            written: AtomicU64::new(0),
        };
        space.measure(0);
        space
    }

    /// Returns the free bytes at the last measurement.
    pub fn free(&self) -> u64 {
        self.free.load(Relaxed)
    }

    /// Looks at the file system again. `reserve` is the number of free bytes that the node needs.
    pub fn measure(&self, reserve: u64) {
        let (mut state, enough) = (self.state.lock(), reserve + MARGIN);
        if matches!(state.ballast, Ballast::Denied) {
            self.suspect_quota(&mut state);
        }
        let written = self.written.swap(0, Relaxed);
        let free = match &mut state.quota {
            Some(quota) => {
                quota.spend(written);
                quota.measure(&self.directory.join(FILES[1]), enough);
                quota.free()
            }
            None => state
                .ballast
                .adjust(&self.directory, &self.directory.join(FILES[0])),
        };
        state.quota.take_if(|_| free >= enough);
        self.free.store(free, Relaxed);
    }

    /// Appends a block to a file, and returns its size.
    pub fn append(&self, file: &mut BlockWriter, value: &impl Serialize) -> io::Result<u64> {
        let bytes = self.write(|| file.append(value))?;
        self.written.fetch_add(bytes, Relaxed);
        Ok(bytes)
    }

    /// Calls `write`. If that finds no room, it releases the ballast and calls it once more.
    pub fn write<T>(&self, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let result = write();
        if !result.as_ref().is_err_and(is_out_of_space) {
            return result;
        }
        let mut state = self.state.lock();
        if state.quota.is_none() && free_bytes(&self.directory) > PLENTY {
            self.suspect_quota(&mut state);
        }
        state.ballast = Ballast::Released;
        // The ballast would not last until the next measurement.
        self.free.store(0, Relaxed);
        write()
    }

    fn suspect_quota(&self, state: &mut State) {
        let path = self.directory.display();
        warn!(
            "{path} cannot grow although its file system reports free space; check the disk quota"
        );
        (state.ballast, state.quota) = (Ballast::Released, Some(Quota::default()));
    }
}
