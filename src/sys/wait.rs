//! Waiting for a condition until a moment by this library's clock.

use super::{Condvar, Instant, MutexGuard};

/// Waits while `is_waiting` is true, until `deadline` at most. Returns whether it became false.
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
