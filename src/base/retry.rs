//! Retry loops, and pauses with jitter that keep callers who failed together from retrying together.

use std::time::Duration;

use crate::base::error::Error;
use crate::base::rng::Rng;
use crate::sys::{Instant, random_bits, thread};

/// Retries until all `count` items have a result, or until `pause` gives up.
///
/// `attempt` tries the items that have no result yet. `pause` receives true if the attempt produced any
/// new result. It waits before the next attempt, or returns false to give up.
///
/// # Errors
/// Returns the first error that `attempt` returns.
pub(crate) fn until_done<T, E>(
    count: usize,
    mut attempt: impl FnMut(&mut [Option<T>]) -> Result<(), E>,
    mut pause: impl FnMut(bool) -> bool,
) -> Result<Vec<Option<T>>, E> {
    let (mut results, mut done): (Vec<Option<T>>, _) = ((0..count).map(|_| None).collect(), 0);
    loop {
        attempt(&mut results)?;
        let before = std::mem::replace(&mut done, results.iter().flatten().count());
        if done == count || !pause(done > before) {
            return Ok(results);
        }
    }
}

/// Returns a random duration between 0.5 and 1.5 times `base`.
pub fn jittered(base: Duration) -> Duration {
    base.mul_f64(0.5 + Rng::new(random_bits() as u64).fraction())
}

/// The pause before a name that does not resolve is looked up again.
const LOOKUP_PAUSE: Duration = Duration::from_millis(100);

/// Repeats `attempt` for up to `time` while it fails because a host name does not resolve. The name of
/// a container may only resolve once the container has started.
///
/// # Errors
/// Returns the error of the last attempt.
pub(crate) fn until_resolved<T>(
    time: Duration,
    mut attempt: impl FnMut() -> Result<T, Error>,
) -> Result<T, Error> {
    let deadline = Instant::now() + time;
    loop {
        match attempt() {
            Err(Error::Unresolved(..)) if Instant::now() + LOOKUP_PAUSE < deadline => {
                thread::sleep(LOOKUP_PAUSE);
            }
            result => return result,
        }
    }
}

/// Paces the log lines of a wait that may last for hours. The pause between two lines grows from ten seconds to
/// five minutes.
pub(crate) struct Reminder {
    began: Instant,
    /// The time from `began` to the next line.
    next: Duration,
}

impl Reminder {
    /// Creates a reminder whose first line is due after `delay`.
    pub fn after(delay: Duration) -> Reminder {
        Reminder {
            began: Instant::now(),
            next: delay,
        }
    }

    /// Returns true if a line is due, and then schedules the next line.
    pub fn is_due(&mut self) -> bool {
        let waited = self.began.elapsed();
        if waited < self.next {
            return false;
        }
        self.next = waited + waited.clamp(Duration::from_secs(10), Duration::from_mins(5));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_differ_and_stay_within_half_and_one_and_a_half() {
        let base = Duration::from_millis(10);
        let pauses: Vec<Duration> = (0..100).map(|_| jittered(base)).collect();
        assert!(
            pauses
                .iter()
                .all(|pause| (base / 2..=base * 3 / 2).contains(pause))
        );
        let first = pauses[0];
        assert!(pauses.iter().any(|pause| *pause != first));
    }
}
