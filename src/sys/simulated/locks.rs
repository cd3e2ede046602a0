//! Simulated versions of `Mutex`, `Condvar` and `ArcSwap`. They use parking_lot's guards, because a simulated
//! thread waits in the simulator until the lock is free, and then takes the real lock.

use std::ops::Deref;
use std::ptr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{ArcMutexGuard, MutexGuard, RawMutex};

use super::kernel::KERNEL;

#[derive(Debug, Default)]
pub struct Mutex<T>(Arc<parking_lot::Mutex<T>>);

impl<T> Mutex<T> {
    pub fn new(value: T) -> Mutex<T> {
        Mutex(Arc::new(value.into()))
    }

    pub fn lock(&self) -> MutexGuard<'_, T> {
        wait_until_free(&self.0, Duration::MAX);
        self.0.lock()
    }

    pub fn lock_arc(&self) -> ArcMutexGuard<RawMutex, T> {
        wait_until_free(&self.0, Duration::MAX);
        self.0.lock_arc()
    }

    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        self.0.try_lock()
    }

    pub fn try_lock_for(&self, timeout: Duration) -> Option<MutexGuard<'_, T>> {
        wait_until_free(&self.0, timeout);
        match KERNEL.get() {
            Some(_) => self.0.try_lock(),
            None => self.0.try_lock_for(timeout),
        }
    }

    pub fn into_inner(self) -> T {
        let mutex = Arc::into_inner(self.0);
        mutex.expect("no guard outlives it").into_inner()
    }
}

/// Waits in the simulator until `mutex` is free. Does nothing outside a simulation.
fn wait_until_free<T>(mutex: &parking_lot::Mutex<T>, timeout: Duration) {
    if let Some(kernel) = KERNEL.get() {
        kernel.preempt(std::any::type_name::<T>());
        if mutex.is_locked() {
            kernel.wait_for_lock(&|| mutex.is_locked(), timeout);
        }
    }
}

/// An `ArcSwap` whose readers may be preempted right after a load, so that they continue with a stale value.
pub struct ArcSwap<T>(arc_swap::ArcSwap<T>);

impl<T> ArcSwap<T> {
    pub fn new(value: Arc<T>) -> ArcSwap<T> {
        ArcSwap(arc_swap::ArcSwap::new(value))
    }

    pub fn from_pointee(value: T) -> ArcSwap<T> {
        ArcSwap(arc_swap::ArcSwap::from_pointee(value))
    }

    pub fn load(&self) -> arc_swap::Guard<Arc<T>> {
        let loaded = self.0.load();
        if let Some(kernel) = KERNEL.get() {
            kernel.preempt(std::any::type_name::<T>());
        }
        loaded
    }
}

impl<T> Deref for ArcSwap<T> {
    type Target = arc_swap::ArcSwap<T>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

#[derive(Debug, Default)]
pub struct Condvar(parking_lot::Condvar);

pub struct WaitTimeoutResult(bool);

impl WaitTimeoutResult {
    pub fn timed_out(&self) -> bool {
        self.0
    }
}

impl Condvar {
    pub fn new() -> Condvar {
        Condvar::default()
    }

    pub fn notify_one(&self) {
        match KERNEL.get() {
            Some(kernel) => kernel.wake(ptr::from_ref(self).addr(), 1),
            None => _ = self.0.notify_one(),
        }
    }

    pub fn notify_all(&self) {
        match KERNEL.get() {
            Some(kernel) => kernel.wake(ptr::from_ref(self).addr(), usize::MAX),
            None => _ = self.0.notify_all(),
        }
    }

    pub fn wait_for<T>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        timeout: Duration,
    ) -> WaitTimeoutResult {
        let Some(kernel) = KERNEL.get() else {
            return WaitTimeoutResult(self.0.wait_for(guard, timeout).timed_out());
        };
        let mutex = MutexGuard::mutex(guard);
        MutexGuard::unlocked(guard, || {
            let is_woken = kernel.wait(ptr::from_ref(self).addr(), timeout);
            wait_until_free(mutex, Duration::MAX);
            WaitTimeoutResult(!is_woken)
        })
    }

    pub fn wait_while<T>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        is_waiting: impl FnMut(&mut T) -> bool,
    ) {
        self.wait_while_for(guard, is_waiting, Duration::MAX);
    }

    pub fn wait_while_for<T>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        mut is_waiting: impl FnMut(&mut T) -> bool,
        timeout: Duration,
    ) {
        let Some(kernel) = KERNEL.get() else {
            self.0.wait_while_for(guard, is_waiting, timeout);
            return;
        };
        let deadline = kernel.uptime().saturating_add(timeout);
        let left = || deadline.saturating_sub(kernel.uptime());
        while is_waiting(guard) && !self.wait_for(guard, left()).timed_out() {}
    }
}
