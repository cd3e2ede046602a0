//! `Watch` lets a caller give up a blocked call before its timeout.
//!
//! A watched socket has a short timeout. Whenever that timeout expires, the blocked thread asks whether it
//! should leave the peer, and otherwise keeps waiting. No other thread is involved, so a process can still
//! fork between two calls.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use crate::base::location::Location;
use crate::sys::TcpStream;

/// How long a call is blocked before it first asks whether to leave, and between two such questions.
const SLOW_CALL: Duration = Duration::from_millis(200);

/// A call to a distant peer counts as slow only after this many round trips.
const ROUND_TRIPS: u32 = 4;

/// The speed, in bytes per second, at which a request is assumed to leave the buffers on its way.
const UPLOAD_SPEED: u32 = 64 * 1024;

/// The longest time that is allowed for that. A write that arrives much later has passed its deadline anyway.
const MAX_ALLOWANCE: Duration = Duration::from_secs(10);

/// Takes a peer and the time for which a call has waited for it. Returns true if the call should give up.
type ShouldLeave = dyn Fn(&Location, Duration) -> bool + Send + Sync;

/// Creates a [`Watch`] for each connection of a dialer.
#[derive(Clone)]
pub(super) struct Watcher(pub Arc<ShouldLeave>);

/// Watches the calls on one connection.
pub(crate) struct Watch {
    watcher: Watcher,
    peer: Location,
    /// How long a read may block in total, which is longer than the socket's own timeout.
    timeout: Duration,
    /// The size of the last request in bytes.
    request: AtomicUsize,
}

impl Watcher {
    /// Starts to watch a new connection to `peer`, which took `connect_time` to open.
    pub fn watch(
        &self,
        tcp: &TcpStream,
        peer: &Location,
        connect_time: Duration,
        timeout: Duration,
    ) -> io::Result<Arc<Watch>> {
        // The kernel accepts connections even for a process that hangs, so connecting takes one round trip.
        let interval = SLOW_CALL.max(connect_time * ROUND_TRIPS).min(timeout);
        tcp.set_read_timeout(Some(interval))?;
        tcp.set_write_timeout(Some(interval))?;
        Ok(Arc::new(Watch {
            watcher: self.clone(),
            peer: peer.clone(),
            timeout,
            request: AtomicUsize::default(),
        }))
    }
}

impl Watch {
    /// Records the size of the request that is being sent.
    pub(super) fn record_request(&self, bytes: usize) {
        self.request.store(bytes, Relaxed);
    }

    /// Returns how long the last request may still be on its way after it was written. Sockets and proxies
    /// buffer megabytes, and the sender cannot see their progress.
    pub(super) fn allowance(&self) -> Duration {
        let time = Duration::from_secs(self.request.load(Relaxed) as u64) / UPLOAD_SPEED;
        time.min(MAX_ALLOWANCE)
    }

    /// Returns how long a read may block in total.
    pub(super) fn read_timeout(&self) -> Duration {
        self.timeout + self.allowance()
    }

    /// Returns true if a call that has been blocked for `waited` should give up. May block to call other nodes.
    pub(super) fn should_leave(&self, waited: Duration) -> bool {
        (self.watcher.0)(&self.peer, waited.max(SLOW_CALL))
    }
}

impl fmt::Debug for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Watcher")
    }
}
