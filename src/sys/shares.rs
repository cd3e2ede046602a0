//! `Shares`: how many threads of this process each kind of work for clients may have.
//!
//! Every thread whose number grows with the clients belongs to a share. The threads of the cluster's own work belong
//! to none, and use what the shares leave. Their number depends only on the number of members.
//!
//! Threads are unlimited until a command divides the host's threads among them, in `programs::cli::host`.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use super::thread;

/// The shares of one process.
pub struct Shares {
    /// All connections of the Thrift port, including evicted connections whose calls are still running.
    pub(crate) thrift: Share,
    /// The part of `thrift` that clients may hold. The rest stays open to the calls of other members.
    pub(crate) thrift_clients: Share,
    /// The Thrift connections that wait for a thread. They take only file descriptors.
    pub(crate) lobby: Share,
    /// The connections of the HTTP port.
    pub(crate) http: Share,
    /// The workers of the Redis port. Its pools divide the limit among themselves, and take no permits.
    pub(crate) redis: Share,
    /// The threads that follow the members' commits for the watchers of prefixes.
    pub(crate) followers: Share,
    /// The threads that only save time: they ask several members at once, or overtake a slow call.
    pub(crate) helpers: Share,
}

impl Shares {
    /// Returns shares that refuse no thread, and thus need no lobby.
    pub const fn unlimited() -> Shares {
        Shares {
            thrift: Share::unlimited(),
            thrift_clients: Share::unlimited(),
            lobby: Share::of(0),
            http: Share::unlimited(),
            redis: Share::unlimited(),
            followers: Share::unlimited(),
            helpers: Share::unlimited(),
        }
    }

    /// Starts a second thread for a Thrift call, which counts like another client. Returns false if that fails.
    pub(crate) fn spawn_for_call(
        &'static self,
        name: &str,
        body: impl FnOnce() + Send + 'static,
    ) -> bool {
        let (Some(of_port), Some(of_clients)) = (self.thrift.take(), self.thrift_clients.take())
        else {
            return false;
        };
        let thread = thread::Builder::new().name(name.into());
        thread
            .spawn(of_port.during(of_clients.during(body)))
            .is_ok()
    }
}

/// Returns the shares of this process.
pub(crate) fn shares() -> &'static Shares {
    static SHARES: Shares = Shares::unlimited();
    #[cfg(feature = "testing")]
    if let Some(kernel) = crate::sys::simulated::kernel::KERNEL.get() {
        return kernel.shares();
    }
    &SHARES
}

/// A limited number of threads.
pub(crate) struct Share {
    limit: AtomicUsize,
    used: AtomicUsize,
}

/// Counts one thread until it is dropped.
pub(crate) struct ThreadPermit(&'static Share);

impl Share {
    const fn unlimited() -> Share {
        Share::of(usize::MAX)
    }

    const fn of(limit: usize) -> Share {
        Share {
            limit: AtomicUsize::new(limit),
            used: AtomicUsize::new(0),
        }
    }

    pub fn limit(&self) -> usize {
        self.limit.load(Relaxed)
    }

    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    pub fn set_limit(&self, threads: usize) {
        self.limit.store(threads, Relaxed);
    }

    /// Returns a permit for one more thread, unless the share is used up. Never blocks.
    pub fn take(&'static self) -> Option<ThreadPermit> {
        let add_one = |used| (used < self.limit()).then_some(used + 1);
        self.used.try_update(Relaxed, Relaxed, add_one).ok()?;
        Some(ThreadPermit(self))
    }
}

impl ThreadPermit {
    /// Returns a body for a thread, which runs `body` and then gives up the permit.
    pub fn during<T>(self, body: impl FnOnce() -> T) -> impl FnOnce() -> T {
        move || {
            let _permit = self;
            body()
        }
    }
}

impl Drop for ThreadPermit {
    fn drop(&mut self) {
        self.0.used.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_permit_returns_when_its_thread_has_run_or_could_not_start() {
        static SHARE: Share = Share::unlimited();
        SHARE.set_limit(1);
        SHARE
            .take()
            .unwrap()
            .during(|| assert!(SHARE.take().is_none()))();
        drop(SHARE.take().unwrap().during(|| ()));
        assert!(SHARE.take().is_some());
    }
}
