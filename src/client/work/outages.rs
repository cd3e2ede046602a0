//! `Outages`: repeats calls while the store is unavailable, and tells the user once.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use log::warn;

use crate::base::error::Error;
use crate::base::retry::jittered;
use crate::base::shutdown::Shutdown;
use crate::client::refusals::is_final;
use crate::sys::Instant;

/// The pause before a call that has failed is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The patience of one process with the store. It can be shared between threads.
pub struct Outages {
    limit: Duration,
    pub(super) stop: Shutdown,
    is_reported: AtomicBool,
}

impl Outages {
    /// `limit` is how long a call is repeated.
    pub fn new(limit: Duration) -> Outages {
        Outages {
            limit,
            stop: Shutdown::new(),
            is_reported: AtomicBool::new(false),
        }
    }

    /// Makes a call until it succeeds, is refused for good, or has failed for too long. It must be safe to repeat.
    pub fn retry<T>(&self, mut call: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        let (began, limit) = (Instant::now(), self.limit);
        let mut result = call();
        while let Err(error) = &result {
            if is_final(error) || self.stop.wait_for(jittered(RETRY_PAUSE)) {
                break;
            }
            if began.elapsed() >= limit {
                warn!(
                    "giving up on the store (--max-outage); run the same command again to resume the job"
                );
                break;
            }
            if !self.is_reported.swap(true, Relaxed) {
                warn!("waiting up to {limit:?} for the store: {error}");
            }
            result = call();
            if result.is_ok() && self.is_reported.swap(false, Relaxed) {
                warn!("the store is available again");
            }
        }
        result
    }
}
