//! Chooses the scenarios and seeds that run.
//!
//! | variables | scenarios | seeds of each |
//! |---|---|---|
//! | none | all but the long ones | one of its usual seeds |
//! | `SIMULATION_ALL` | all | one of its usual seeds |
//! | `LONG_TESTS` | all | its usual seeds |
//! | `SIMULATION_SEED` | all | that seed |
//! | `SIMULATION_FIRST`, `SIMULATION_TIMES` | all | that multiple of its usual number, from that seed on |

use std::env;
use std::sync::LazyLock;

use crate::long::is_long_run;

/// The long tests add this to the last seed of each scenario, to expose a scenario that needs small seeds. The seed
/// still chooses the same case, because the number is a multiple of 96 and of everything up to 16.
const FAR: u64 = 1_441_440;

/// Whether every node of this run is on the log.
pub static ALL_ON_LOG: LazyLock<bool> =
    LazyLock::new(|| env::var_os("SIMULATION_ON_LOG").is_some());

/// Ends a long scenario here in a plain `cargo test`.
macro_rules! long_test {
    () => {
        if $crate::seeds::is_quick_run() {
            return println!("left out: a long test");
        }
    };
}

pub fn is_quick_run() -> bool {
    !is_long_run()
        && only().is_none()
        && sweep().is_none()
        && env::var_os("SIMULATION_ALL").is_none()
}

/// Returns the seed of the run that is to be repeated, if there is one.
pub fn only() -> Option<u64> {
    number("SIMULATION_SEED")
}

/// Returns the seeds to run of a scenario that usually has `count` of them.
pub fn chosen(scenario: &str, count: u64) -> Vec<u64> {
    if let Some(seed) = only() {
        vec![seed]
    } else if let Some((first, times)) = sweep() {
        (first..first + count * times).collect()
    } else if is_long_run() {
        (0..count - 1).chain([FAR + count - 1]).collect()
    } else {
        // With seed 0 throughout, most scenarios would take only their first case.
        vec![scenario.len() as u64 % count]
    }
}

/// Returns the first seed and the multiple of a sweep, if this run is one.
fn sweep() -> Option<(u64, u64)> {
    match (number("SIMULATION_FIRST"), number("SIMULATION_TIMES")) {
        (None, None) => None,
        (first, times) => Some((first.unwrap_or(0), times.unwrap_or(1))),
    }
}

fn number(variable: &str) -> Option<u64> {
    Some(env::var(variable).ok()?.parse().expect(variable))
}
