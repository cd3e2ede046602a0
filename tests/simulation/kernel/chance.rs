//! Random numbers and durations, derived from the seed.

use std::time::Duration;

use super::state::state;

pub const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A random number.
pub fn below(bound: usize) -> usize {
    state().scheduler.random.below(bound)
}

pub fn one_in(odds: usize) -> bool {
    below(odds) == 0
}

pub fn any<T: Clone>(items: &[T]) -> T {
    items[below(items.len())].clone()
}

/// A random time of up to so many milliseconds.
pub fn up_to(millis: usize) -> Duration {
    Duration::from_micros(below(millis * 1_000) as u64)
}
