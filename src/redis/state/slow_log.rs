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

/// If commands take this many times the threshold together, they get one entry even if no share is slow.
const SLOW_GROUP: u32 = 10;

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
    pub fn is_slow(&self, duration: Duration) -> bool {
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
        mut commands: impl ExactSizeIterator<Item = (Duration, W)> + Clone,
    ) {
        if !self.is_slow(total) {
            return;
        }
        let in_scripts = commands.clone().map(|(own, _)| own).sum();
        let share = total.saturating_sub(in_scripts) / commands.len().max(1) as u32;
        if commands.clone().any(|(own, _)| self.is_slow(own + share)) {
            for (own, words) in commands {
                self.record(client, own + share, words);
            }
        } else if self.is_slow(total / SLOW_GROUP)
            && let Some((_, first)) = commands.next()
        {
            let mut words = first();
            words.push(format!("... ({} more commands)", commands.len()).into());
            self.record(client, total, || words);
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the entries for 100 commands that take `total` milliseconds, of which the last spends `own` in a script.
    fn logged(total: u64, own: u64) -> Vec<String> {
        let (log, client) = (
            SlowLog::default(),
            Arc::new(Profile::new(([127, 0, 0, 1], 1).into())),
        );
        let commands = (0..100).map(|number| {
            let own = Duration::from_millis(if number == 99 { own } else { 0 });
            (own, move || vec![format!("c{number}").into()])
        });
        log.record_all(&client, Duration::from_millis(total), commands);
        let line = |entry: Arc<SlowCommand>| {
            format!(
                "{:?} {}",
                entry.duration,
                entry.words.join(&b' ').escape_ascii()
            )
        };
        log.entries().into_iter().map(line).collect()
    }

    #[test]
    fn a_pipeline_neither_floods_the_log_nor_hides_a_slow_script_or_a_long_wait() {
        assert!(logged(50, 0).is_empty());
        assert_eq!(logged(130, 30), ["31ms c99"]);
        assert_eq!(logged(500, 0), ["500ms c0 ... (99 more commands)"]);
        assert_eq!(logged(1_000, 0).len(), 100);
    }
}
