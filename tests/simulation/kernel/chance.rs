//! Random numbers and durations, derived from the seed.
//!
//! The scenario's own thread, which chooses the faults, has a stream of its own. All other threads share the
//! scheduler's stream, which shifts whenever a node takes one more lock or sends one more packet.

use std::mem;
use std::time::Duration;

use thrifty_p2p::membership::Rng;

use super::scheduler::SCENARIO;
use super::state::{me, state};

pub const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A random number.
pub fn below(bound: usize) -> usize {
    let mut state = state();
    if me() == SCENARIO {
        state.faults.below(bound)
    } else {
        state.scheduler.random.below(bound)
    }
}

/// Runs a step of the scenario whose number of random choices depends on what the nodes do. The step counts as a
/// single choice, so it does not shift the choices after it.
pub fn with_own_stream<T>(step: impl FnOnce() -> T) -> T {
    with_stream(below(usize::MAX) as u64, step)
}

/// Runs a step of the scenario with the choices of `seed`.
pub fn with_stream<T>(seed: u64, step: impl FnOnce() -> T) -> T {
    let outer = mem::replace(&mut state().faults, Rng::new(seed));
    let result = step();
    state().faults = outer;
    result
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
