//! `SyncTimer`: measures how long writes currently wait for the disk, for the health checks.

use std::time::Duration;

use crate::sys::Instant;

/// Even a slow but healthy disk writes this many bytes per second. The time that the size of a batch explains
/// at this rate is not counted, so that a node with large batches can be compared with an idle node.
const BYTES_PER_SECOND: f64 = 20e6;

/// A measurement is repeated when it is older than this.
const MAX_AGE: Duration = Duration::from_millis(200);

/// The durations of the batch that is being written and of the batch before it.
#[derive(Debug, Default)]
pub(super) struct SyncTimer {
    /// The time by which the current batch should have been written, going by its size alone.
    due_at: Option<Instant>,
    /// When the previous batch was finished, and how late that was.
    previous: Option<(Instant, Duration)>,
}

impl SyncTimer {
    /// Records that the committer starts to write and sync a batch of `bytes`.
    pub fn start(&mut self, bytes: u64) {
        self.due_at =
            Some(Instant::now() + Duration::from_secs_f64(bytes as f64 / BYTES_PER_SECOND));
    }

    /// Records that the batch is on disk.
    pub fn stop(&mut self) {
        if let Some(due_at) = self.due_at.take() {
            let now = Instant::now();
            self.previous = Some((now, now.saturating_duration_since(due_at)));
        }
    }

    /// Returns the duration of the previous batch, or of the current batch if that is already longer.
    pub fn sync_time(&self) -> Duration {
        let current = self
            .due_at
            .map(|due_at| Instant::now().saturating_duration_since(due_at));
        let previous = self.previous.map(|(_, duration)| duration);
        current.max(previous).unwrap_or_default()
    }

    /// Returns true if no batch is being written and none has been written recently.
    pub fn is_outdated(&self) -> bool {
        self.due_at.is_none() && self.previous.is_none_or(|(at, _)| at.elapsed() > MAX_AGE)
    }
}
