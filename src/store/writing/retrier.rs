//! The retrier: a thread that makes further attempts of writes that got no result, for example because
//! the primary has died. It runs only while there are any.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::open_writes::OpenWrite;
use crate::retry::jittered;
use crate::store::store::Store;
use crate::sys::{Instant, thread};

/// The pause before another attempt.
const RETRY: Duration = Duration::from_millis(10);

impl Store {
    /// Leaves a write to the retrier, which is started if there is none.
    pub(crate) fn retry_later(&self, write: OpenWrite) {
        let mut open = self.open_writes.lock();
        open.waiting.push(write);
        if std::mem::replace(&mut open.has_retrier, true) {
            return;
        }
        drop(open);
        let store = self.shared();
        let thread = thread::Builder::new().name("retrier".into());
        if thread.spawn(move || store.retry_writes()).is_err() {
            let open = std::mem::take(&mut *self.open_writes.lock());
            open.waiting.into_iter().for_each(OpenWrite::give_up);
        }
    }

    /// The retrier: makes further attempts until no write is left that needs one.
    fn retry_writes(&self) {
        loop {
            // Until the rebalance changes, at most.
            self.wait_for_change(self.changes(), jittered(RETRY));
            let mut open = self.open_writes.lock();
            let waiting = std::mem::take(&mut open.waiting);
            open.has_retrier = !waiting.is_empty();
            drop(open);
            if waiting.is_empty() {
                return;
            }
            let now = Instant::now();
            let is_late = |write: &OpenWrite| now >= write.request.deadline || self.is_stopped();
            let (late, waiting): (Vec<_>, Vec<_>) = waiting.into_iter().partition(is_late);
            late.into_iter().for_each(OpenWrite::give_up);
            self.retries.fetch_add(waiting.len() as u64, Relaxed);
            self.send_to_primaries(waiting, false);
        }
    }
}
