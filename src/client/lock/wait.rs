//! `Wait`: how a contender waits until it may try to take a lock.
//!
//! It normally waits in the lock's queue at a node. While the cluster has nodes without queues, it watches the key
//! and races with the other waiters. If the node has no room for another watcher, it polls.

use std::time::Duration;

use log::debug;

use crate::base::error::Error;
use crate::base::refusal::RefusalKind;
use crate::base::retry::jittered;
use crate::client::RingClient;
use crate::client::liveness::poll_for;
use crate::diststore::TStoreSyncClient;
use crate::protocol::features::Feature;
use crate::protocol::types::MAX_WAIT;
use crate::sys::{Instant, thread};

/// The pause between two looks at a lock for whose waiter the node has no room.
const POLL_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Wait {
    began: Instant,
    timeout: Duration,
}

impl Wait {
    pub fn begin(timeout: Duration) -> Wait {
        Wait {
            began: Instant::now(),
            timeout,
        }
    }

    pub fn is_over(&self) -> bool {
        self.time_left().is_zero()
    }

    /// Waits a few seconds at most for the lock `name`, which was just read with `version`. Returns true if the
    /// contender should try to take it now.
    pub fn until_free(&self, store: &RingClient, name: &[u8], version: i64) -> Result<bool, Error> {
        let was_free = version == 0;
        // A caller who cannot wait takes a free lock without regard to the queue.
        if self.is_over() {
            return Ok(was_free);
        }
        let is_free = match self.in_queue(store, name) {
            Err(error) if error.refusal_kind() == Some(RefusalKind::Unsupported) => {
                if was_free {
                    return Ok(true);
                }
                let changed = store.wait_for_change(name, version, self.time_left().min(MAX_WAIT));
                changed.map(|state| state.value.is_none())
            }
            is_next => is_next,
        };
        match is_free {
            Err(error) if error.refusal_kind() == Some(RefusalKind::OverLimit) => {
                debug!("polling for a lock: {error}");
                if !was_free {
                    thread::sleep(jittered(POLL_PAUSE).min(self.time_left()));
                }
                Ok(was_free)
            }
            is_free => is_free,
        }
    }

    fn in_queue(&self, store: &RingClient, name: &[u8]) -> Result<bool, Error> {
        store.require(Feature::Locks)?;
        store.long_poll(name, |node| {
            let waited = self.began.elapsed().as_millis() as i64;
            poll_for(self.time_left(), |millis| {
                node.wait_for_lock(name.to_vec(), waited, millis, false)
            })
        })
    }

    fn time_left(&self) -> Duration {
        self.timeout.saturating_sub(self.began.elapsed())
    }
}
