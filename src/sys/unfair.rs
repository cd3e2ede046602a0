//! A mutex that is never handed to a waiting thread, for the locks that many threads of a node take all the time.
//!
//! parking_lot's mutex is eventually fair: from time to time it passes the lock directly to a thread that is asleep.
//! If the host is short of processor time, that thread may not run for a tenth of a second, and holds the lock all
//! that while. A queue forms behind it and never drains, so the node stops answering although its peers keep up. The
//! standard library's mutex lets any running thread take a free lock. These wrappers give it parking_lot's interface.

use std::ops::{Deref, DerefMut};
use std::sync::{self, PoisonError};
use std::time::Duration;

use super::Instant;

#[derive(Debug, Default)]
pub struct UnfairMutex<T>(sync::Mutex<T>);

/// The inner guard is missing only while an [`UnfairCondvar`] waits.
pub struct UnfairGuard<'a, T>(Option<sync::MutexGuard<'a, T>>);

#[derive(Debug, Default)]
pub struct UnfairCondvar(sync::Condvar);

const HELD: &str = "the lock is held except during a wait";

impl<T> UnfairMutex<T> {
    pub fn new(value: T) -> UnfairMutex<T> {
        UnfairMutex(sync::Mutex::new(value))
    }

    pub fn lock(&self) -> UnfairGuard<'_, T> {
        UnfairGuard(Some(self.0.lock().unwrap_or_else(PoisonError::into_inner)))
    }
}

impl<T> Deref for UnfairGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect(HELD)
    }
}

impl<T> DerefMut for UnfairGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_mut().expect(HELD)
    }
}

impl UnfairCondvar {
    pub fn notify_all(&self) {
        self.0.notify_all();
    }

    /// Waits for a notification, for at most `timeout`. It may also return earlier.
    pub fn wait_for<T>(&self, guard: &mut UnfairGuard<'_, T>, timeout: Duration) {
        let woken = self.0.wait_timeout(guard.0.take().expect(HELD), timeout);
        guard.0 = Some(woken.unwrap_or_else(PoisonError::into_inner).0);
    }

    /// Waits until `is_waiting` returns false, for at most `timeout`.
    pub fn wait_while_for<T>(
        &self,
        guard: &mut UnfairGuard<'_, T>,
        mut is_waiting: impl FnMut(&mut T) -> bool,
        timeout: Duration,
    ) {
        let began = Instant::now();
        while is_waiting(guard) && began.elapsed() < timeout {
            self.wait_for(guard, timeout.saturating_sub(began.elapsed()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_with_a_change_or_at_its_timeout() {
        let (count, changed) = (UnfairMutex::new(0), UnfairCondvar::default());
        let mut guard = count.lock();
        changed.wait_while_for(&mut guard, |count| *count == 0, Duration::from_millis(1));
        assert_eq!(*guard, 0);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                *count.lock() += 1;
                changed.notify_all();
            });
            changed.wait_while_for(&mut guard, |count| *count == 0, Duration::MAX);
            assert_eq!(*guard, 1);
        });
    }
}
