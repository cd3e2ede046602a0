//! `Reclaimer`: frees the space of overwritten and deleted rows.

use std::io;
use std::time::Duration;

use super::database::Database;
use crate::sys::{Instant, thread};

/// The minimum pause between two merges. A multiple of the duration of the last merge is added to it.
const PAUSE: Duration = Duration::from_millis(500);

/// The reason for a merge.
#[derive(Clone, Copy)]
pub(super) enum Motive {
    /// Writes are refused for lack of space. Merges may take half of the time.
    FullDisk,
    /// The tables are much larger than their live rows. Merges may take a fifth of the time.
    Waste,
}

/// Runs full merges (compactions) on a background thread, one at a time. Dropping it waits for the thread.
#[derive(Default)]
pub(super) struct Reclaimer {
    /// The merge in progress, and when it began.
    running: Option<(thread::JoinHandle<fjall::Result<bool>>, Instant)>,
    /// When the last merge ended, and how long it took.
    last: Option<(Instant, Duration)>,
    /// True if nothing has been appended since the last merge began.
    is_merged: bool,
}

impl Reclaimer {
    /// Records that row writes were appended, so that another merge may free more space.
    pub fn on_append(&mut self) {
        self.is_merged = false;
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Starts a merge, unless it is too early or there is nothing to gain. The merge may write at most `quota`
    /// bytes.
    pub fn start(&mut self, database: &Database, motive: Motive, quota: u64) {
        let factor = match motive {
            Motive::FullDisk => 1,
            Motive::Waste => 4,
        };
        let paused_until = self.last.map(|(end, took)| end + PAUSE + took * factor);
        let now = Instant::now();
        if self.is_running() || self.is_merged || paused_until > Some(now) {
            return;
        }
        let (database, thread) = (database.clone(), thread::Builder::new());
        let started = thread
            .name("reclaimer".into())
            .spawn(move || database.merge_all(quota));
        // If the thread could not be started, the next check of the free space tries again.
        self.running = started.ok().map(|thread| (thread, now));
        self.is_merged = self.is_running();
    }

    /// Collects the result of the merge if it has finished. Never blocks.
    pub fn poll(&mut self) -> fjall::Result<()> {
        if let Some((thread, began)) = self.running.take_if(|(thread, _)| thread.is_finished()) {
            self.last = Some((Instant::now(), began.elapsed()));
            let panicked = |_| io::Error::other("the compaction thread has panicked");
            self.is_merged &= thread.join().map_err(panicked)??;
        }
        Ok(())
    }
}

impl Drop for Reclaimer {
    fn drop(&mut self) {
        if let Some((thread, _)) = self.running.take() {
            let _ = thread.join();
        }
    }
}
