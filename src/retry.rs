//! Repeating calls: the loop of a caller that waits, and pauses with jitter, so that callers that failed
//! together do not retry together.

use std::time::Duration;

use crate::error::Error;
use crate::membership::Rng;
use crate::sys::{Instant, random_bits, thread};

/// Gets results for `count` items. `attempt` tries those that have none yet. `pause` is told whether that
/// has brought any, waits before the next attempt, and returns false to give up.
///
/// # Errors
/// The first one of an attempt.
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

/// A pause between half of `base` and one and a half times `base`.
pub fn jittered(base: Duration) -> Duration {
    base.mul_f64(0.5 + Rng::new(random_bits() as u64).fraction())
}

/// The pause before a name that does not resolve is looked up again.
const LOOKUP_PAUSE: Duration = Duration::from_millis(100);

/// Repeats `attempt` while it fails because a name does not resolve, for `time` at most: the name of a
/// container may be known only when it has started.
///
/// # Errors
/// That of the last attempt.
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
