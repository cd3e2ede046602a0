//! Tracks the progress of a load or a dump, and shows it as a progress bar on a terminal.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use crate::base::plural::counted;

/// How often the bar is redrawn while there is no progress.
const INTERVAL: Duration = Duration::from_millis(200);

/// The templates for the progress line. `NO_BAR` is used when the total amount of work is unknown.
const BAR: &str = "[{bar:30}] {percent:>3} %  {msg} in {elapsed}, {eta} remaining";
const NO_BAR: &str = "{spinner} {msg} in {elapsed}";

/// Counts the keys and the work that are done. It can be shared between threads.
#[derive(Debug)]
pub struct Progress {
    keys: AtomicU64,
    /// All lines of the input file up to this line number have been stored.
    line: AtomicU64,
    bar: ProgressBar,
    /// True if the unit of work is the key, whatever amounts of work are reported.
    counts_keys: bool,
}

impl Progress {
    /// Creates a counter for `total` units of work. The caller chooses the unit, and passes `None` if the
    /// total is unknown.
    pub fn of(total: Option<u64>) -> Progress {
        // The bar is drawn on stderr, and only if stderr is a terminal.
        let bar = total.map_or_else(ProgressBar::no_length, ProgressBar::new);
        let style = ProgressStyle::with_template(if total.is_some() { BAR } else { NO_BAR });
        if let Ok(style) = style {
            bar.set_style(style.progress_chars("##-"));
        }
        let (keys, line) = Default::default();
        Progress {
            keys,
            line,
            bar,
            counts_keys: false,
        }
    }

    /// Creates a counter for `total` keys.
    pub(crate) fn of_keys(total: Option<u64>) -> Progress {
        Progress {
            counts_keys: true,
            ..Progress::of(total)
        }
    }

    /// Records that `done` units of work are left out, and hides the bar while `explain` prints the reason.
    pub(crate) fn skip<T>(&self, done: u64, explain: impl FnOnce() -> T) -> T {
        self.bar.inc(done);
        self.bar.suspend(explain)
    }

    /// Records that `keys` more keys and `done` more units of work are complete.
    pub fn add(&self, keys: usize, done: usize) {
        let done = if self.counts_keys { keys } else { done };
        let keys = self.keys.fetch_add(keys as u64, Relaxed) + keys as u64;
        self.bar.set_message(counted(keys, "key"));
        self.bar.inc(done as u64);
    }

    /// Forgets the keys and the work so far.
    pub(crate) fn restart(&self) {
        self.keys.store(0, Relaxed);
        self.bar.reset();
    }

    /// Returns the number of keys that are complete.
    pub fn keys(&self) -> u64 {
        self.keys.load(Relaxed)
    }

    pub(super) fn reach(&self, line: u64) {
        self.line.store(line, Relaxed);
    }

    /// Returns the line number up to which all lines of the input file have been stored.
    pub(crate) fn line(&self) -> u64 {
        self.line.load(Relaxed)
    }

    /// Runs `body` and returns its result. While it runs, the progress is shown if stderr is a terminal.
    pub fn shown_while<T>(&self, body: impl FnOnce() -> T) -> T {
        if !self.bar.is_hidden() {
            self.bar.enable_steady_tick(INTERVAL);
        }
        let done = body();
        self.bar.abandon();
        done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_work_are_counted_with_and_without_a_total() {
        for total in [Some(200), Some(0), None] {
            let progress = Progress::of(total);
            progress.add(30, 50);
            progress.shown_while(|| progress.add(1, 1_000));
            assert_eq!((progress.keys(), progress.bar.position()), (31, 1_050));
            assert_eq!(progress.bar.message(), "31 keys");
            assert_eq!(progress.bar.length(), total);
        }
    }
}
