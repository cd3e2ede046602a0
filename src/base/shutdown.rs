//! [`Shutdown`] lets one thread request that a service stops, and lets other threads wait for that
//! request.

use std::sync::Arc;
use std::time::Duration;

use crate::sys::{Condvar, Mutex};

/// A flag that any thread can set to stop a service, for example on Ctrl-C or `die()`. It is never
/// reset.
///
/// Cloning is cheap, and clones share the flag.
#[derive(Clone, Default)]
pub struct Shutdown {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    is_requested: Mutex<bool>,
    /// Notified when the flag is set.
    requested: Condvar,
}

impl Shutdown {
    /// Creates a flag that is not set.
    pub fn new() -> Shutdown {
        Shutdown::default()
    }

    /// Requests the shutdown and returns without waiting for it.
    pub fn request(&self) {
        *self.shared.is_requested.lock() = true;
        self.shared.requested.notify_all();
    }

    /// Returns true if the shutdown has been requested. Does not block.
    pub fn is_requested(&self) -> bool {
        *self.shared.is_requested.lock()
    }

    /// Blocks until the shutdown is requested.
    pub fn wait(&self) {
        let mut flag = self.shared.is_requested.lock();
        self.shared.requested.wait_while(&mut flag, |set| !*set);
    }

    /// Blocks until the shutdown is requested or `timeout` has passed. Returns true if it was
    /// requested.
    pub fn wait_for(&self, timeout: Duration) -> bool {
        let mut flag = self.shared.is_requested.lock();
        let requested = &self.shared.requested;
        requested.wait_while_for(&mut flag, |set| !*set, timeout);
        *flag
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_ends_when_another_thread_requests_the_stop() {
        let shutdown = Shutdown::new();
        assert!(!shutdown.wait_for(Duration::from_millis(1)));
        let other = shutdown.clone();
        let requester = std::thread::spawn(move || other.request());
        shutdown.wait();
        assert!(shutdown.wait_for(Duration::ZERO));
        requester.join().unwrap();
    }
}
