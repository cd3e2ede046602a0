//! `Throttle`: detects whether clients or a rebalance are keeping this node busy.
//!
//! While clients are, a rebalance transfers keys slowly. At full speed it would use the whole machine and slow
//! every client down. While a rebalance is, the health checks expect this node to be slower than its peers.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::store::table::Page;
use crate::sys::{Instant, Mutex};

/// Calls are counted over windows of this length.
const WINDOW: Duration = Duration::from_millis(100);

/// A node is busy if it serves more than this many calls in a [`WINDOW`]. One connection that calls in a loop
/// makes far more calls than this, and a few people running commands by hand make fewer.
const BUSY_CALLS: u64 = 20;

/// A page with fewer bytes than this puts no noticeable load on a link or a disk.
const LARGE_PAGE: usize = 32 * 1024;

/// A node counts as transferring keys for this long after it has sent or received a large page.
const TRANSFER_TIME: Duration = Duration::from_secs(4);

/// Counts client calls, whether they were made to this node directly or forwarded by another node.
#[derive(Default)]
pub(crate) struct Throttle {
    calls: AtomicU64,
    /// The last completed window. The lock is held briefly, including while `calls` is read for comparison.
    /// Client requests never take it.
    last: Mutex<Option<Window>>,
    /// When this node last sent or received a large page of keys. The lock is held only briefly.
    transferred_at: Mutex<Option<Instant>>,
}

/// The state at the end of the last window.
struct Window {
    end: Instant,
    calls: u64,
    is_busy: bool,
}

impl Throttle {
    /// Counts one client call.
    pub fn record_call(&self) {
        self.calls.fetch_add(1, Relaxed);
    }

    /// Records that this node has sent or received `page` for a rebalance.
    pub fn record_page(&self, page: &Page) {
        let sizes = page
            .entries
            .iter()
            .map(|(key, entry)| key.len() + entry.size());
        if sizes.sum::<usize>() >= LARGE_PAGE {
            *self.transferred_at.lock() = Some(Instant::now());
        }
    }

    /// Returns true if this node is sending or receiving many keys for a rebalance.
    pub fn is_transferring(&self) -> bool {
        self.transferred_at
            .lock()
            .is_some_and(|at| at.elapsed() < TRANSFER_TIME)
    }

    /// Returns true if the node was busy during the last completed window.
    pub fn is_busy(&self, now: Instant) -> bool {
        let mut last = self.last.lock();
        let calls = self.calls.load(Relaxed);
        let last = last.get_or_insert(Window {
            end: now,
            calls,
            is_busy: false,
        });
        let elapsed = now.saturating_duration_since(last.end);
        if elapsed >= WINDOW {
            // A window only ends when this function is called, so it can be much longer than `WINDOW`. The
            // limit is scaled to its real length.
            let limit = BUSY_CALLS as f64 * elapsed.as_secs_f64() / WINDOW.as_secs_f64();
            *last = Window {
                end: now,
                calls,
                is_busy: (calls - last.calls) as f64 > limit,
            };
        }
        last.is_busy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_busy_while_calls_follow_one_another() {
        let (throttle, began) = (Throttle::default(), Instant::now());
        let check = |calls: u64, millis: u64| {
            (0..calls).for_each(|_| throttle.record_call());
            throttle.is_busy(began + Duration::from_millis(millis))
        };
        assert!(!check(1_000, 0), "the first check has no window to measure");
        assert!(!check(5, 100));
        assert!(check(100, 200));
        assert!(check(0, 250), "the window is not over");
        assert!(!check(0, 400));
        assert!(!check(200, 60_000), "the calls were spread over a minute");
    }
}
