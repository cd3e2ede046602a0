//! `SlowLog`: the latest commands of this node's clients that have taken long.
//!
//! A command's time includes its wait for other nodes and for the disk. Commands that run together share their time
//! equally, so that a long pipeline of quick commands does not fill the log. Only a script's own run is not shared.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use crate::redis::profile::Profile;
use crate::sys::{Mutex, unix_time};

/// The defaults of Redis.
const THRESHOLD_MICROS: i64 = 10_000;
const CAPACITY: usize = 128;

pub(crate) const MAX_CAPACITY: usize = 1024;

/// A command that an event loop answers at once does less work than this.
const BRIEF: Duration = Duration::from_millis(1);

pub(crate) struct SlowLog {
    /// A negative threshold turns the log off.
    pub threshold_micros: AtomicI64,
    /// The lock is held only to change or copy the entries.
    log: Mutex<Log>,
}

struct Log {
    /// The latest comes first.
    entries: VecDeque<Arc<SlowCommand>>,
    capacity: usize,
    next_id: i64,
}

pub(crate) struct SlowCommand {
    pub id: i64,
    pub unix_time: Duration,
    pub duration: Duration,
    pub words: Vec<Vec<u8>>,
    pub client: Arc<Profile>,
}

impl Default for SlowLog {
    fn default() -> SlowLog {
        SlowLog {
            threshold_micros: AtomicI64::new(THRESHOLD_MICROS),
            log: Mutex::new(Log {
                entries: VecDeque::new(),
                capacity: CAPACITY,
                next_id: 0,
            }),
        }
    }
}

impl SlowLog {
    fn is_slow(&self, duration: Duration) -> bool {
        u128::try_from(self.threshold_micros.load(Relaxed))
            .is_ok_and(|micros| duration.as_micros() >= micros)
    }

    /// Returns true if the threshold is so low that even the commands which never wait must be timed.
    pub fn wants_brief_commands(&self) -> bool {
        self.is_slow(BRIEF)
    }

    /// Logs a command if it was slow.
    pub fn record(
        &self,
        client: &Arc<Profile>,
        duration: Duration,
        words: impl FnOnce() -> Vec<Vec<u8>>,
    ) {
        if !self.is_slow(duration) {
            return;
        }
        let (words, client) = (words(), client.clone());
        let log = &mut *self.log.lock();
        log.entries.push_front(Arc::new(SlowCommand {
            id: log.next_id,
            unix_time: unix_time(),
            duration,
            words,
            client,
        }));
        log.entries.truncate(log.capacity);
        log.next_id += 1;
    }

    /// Logs the slow ones among some commands that have taken `total` together. Each comes with the time of its script.
    pub fn record_all<W: FnOnce() -> Vec<Vec<u8>>>(
        &self,
        client: &Arc<Profile>,
        total: Duration,
        commands: impl ExactSizeIterator<Item = (Duration, W)> + Clone,
    ) {
        if !self.is_slow(total) {
            return;
        }
        let in_scripts = commands.clone().map(|(own, _)| own).sum();
        let share = total.saturating_sub(in_scripts) / commands.len().max(1) as u32;
        for (own, words) in commands {
            self.record(client, own + share, words);
        }
    }

    /// Returns the entries, with the latest first.
    pub fn entries(&self) -> Vec<Arc<SlowCommand>> {
        self.log.lock().entries.iter().cloned().collect()
    }

    pub fn clear(&self) {
        self.log.lock().entries.clear();
    }

    pub fn capacity(&self) -> usize {
        self.log.lock().capacity
    }

    pub fn set_capacity(&self, capacity: usize) {
        let mut log = self.log.lock();
        log.capacity = capacity;
        log.entries.truncate(capacity);
    }
}
