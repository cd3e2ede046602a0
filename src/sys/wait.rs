//! Waits on a condition variable with a deadline on this library's clock.

use super::{Condvar, Instant, MutexGuard};

/// Waits until `is_waiting` returns false or `deadline` passes. Returns true if `is_waiting` became false.
pub(crate) fn wait_while<T>(
    changed: &Condvar,
    guard: &mut MutexGuard<'_, T>,
    deadline: Instant,
    mut is_waiting: impl FnMut(&mut T) -> bool,
) -> bool {
    while is_waiting(guard) {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return false;
        }
        changed.wait_for(guard, left);
    }
    true
}
