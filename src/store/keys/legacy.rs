//! Has the leader compare this node's keys with their legacy owners, and takes the keys that those hand over.

use std::time::Duration;

use serde_bytes::ByteBuf;

use super::Keys;
use super::request::{Compared, Request};
use crate::base::error::Error;
use crate::base::refusal::StoreError;
use crate::protocol::placement::Key;
use crate::protocol::stripes::{Cursor, STRIPES};
use crate::store::legacy::ring::{STAMPS, legacy_owner};
use crate::store::local::Epoch;
use crate::sys::{Instant, Mutex};

/// The size of the rows that are compared at once: a few dozen small ones, or a large one.
const PAGE: usize = 4 << 10;

/// The pause between two pages, and the pause while the legacy nodes seem to lack nothing.
const PAUSE: Duration = Duration::from_millis(10);
const IDLE_PAUSE: Duration = Duration::from_secs(1);

/// For this long after the ring has changed, a `put` may be an old value that a legacy node hands over.
const HANDOVER_TIME: Duration = Duration::from_secs(10);

/// The last node gives up its handoff after this long without progress.
const GIVE_UP_AFTER: Duration = Duration::from_secs(20);

/// The part of a node that deals with legacy nodes.
pub(crate) struct Legacy {
    keys: Keys,
    /// When the ring last changed while it had legacy nodes, and whether it has some now.
    ring: Mutex<(Option<Instant>, bool)>,
}

impl Legacy {
    pub fn new(keys: Keys) -> Legacy {
        Legacy {
            keys,
            ring: Mutex::default(),
        }
    }

    pub fn on_ring_change(&self) {
        let (has_legacy, mut ring) = (self.keys.0.local.node.has_legacy(), self.ring.lock());
        if has_legacy || ring.1 {
            *ring = (Some(Instant::now()), has_legacy);
        }
    }

    /// Makes a `put` that may come from a legacy node. Returns None if it is an ordinary write.
    pub fn take_put(&self, key: &[u8], value: &[u8]) -> Option<Result<(), StoreError>> {
        let (local, (changed_at, had_legacy)) = (&self.keys.0.local, *self.ring.lock());
        // A node hands keys over before it is known as a legacy node, or as having left.
        let is_unknown = !had_legacy && !local.node.network().contains('/');
        let age = changed_at
            .map(|at| at.elapsed())
            .filter(|age| *age < HANDOVER_TIME);
        let since = age.map(|age| local.clock() - age.as_millis() as i64);
        // A legacy node makes up an empty value for each key that it is asked for.
        if value.is_empty() && (since.is_some() || is_unknown || local.node.has_legacy()) {
            return Some(Ok(()));
        }
        Some(
            self.keys
                .call(&Request::Handover(key.into(), value.into(), since?))
                .flatten(),
        )
    }

    /// Compares a page now and then, and all pages after a change, until the log stops.
    pub fn sweep(&self) {
        let (log, mut cursor, mut pause) = (&self.keys.0, Cursor::default(), IDLE_PAUSE);
        let (mut swept, mut is_urgent) = (None, false);
        while !log.stopped.wait_for(pause) {
            pause = PAUSE * 10;
            let Some(epoch) = log.local.epoch().filter(|_| log.local.node.has_legacy()) else {
                continue;
            };
            let situation = Some((epoch.id, self.ring.lock().0));
            if swept != situation {
                (swept, cursor, is_urgent) = (situation, Cursor::default(), true);
            }
            let (keys, next) = self.page(&epoch, &cursor);
            if let Ok(compared) = self.compare(keys)
                && compared.owed == 0
            {
                if compared.has_sent && !is_urgent {
                    // A legacy node that has lost one key may have lost all.
                    swept = None;
                }
                is_urgent &= next.is_some();
                (cursor, pause) = (
                    next.unwrap_or_default(),
                    if is_urgent { PAUSE } else { IDLE_PAUSE },
                );
            }
        }
    }

    /// Sends this node's keys to their legacy owners, and returns their number. The last members do so when they leave.
    ///
    /// # Errors
    /// Fails if there has been no progress for a while.
    pub fn hand_over(&self, epoch: &Epoch) -> Result<usize, Error> {
        let (log, mut cursor) = (&self.keys.0, Some(Cursor::default()));
        let (mut count, mut progress) = (0, (Instant::now(), usize::MAX));
        while let Some(at) = &cursor {
            let (keys, next) = self.page(epoch, at);
            let values = keys
                .iter()
                .filter(|key| log.local.table.read(Key::new(key)).is_some())
                .count();
            let compared = self
                .compare(keys)
                .ok()
                .filter(|_| log.local.node.has_legacy());
            match compared.map(|it| it.owed) {
                Some(0) => {
                    (cursor, count, progress) = (next, count + values, (Instant::now(), usize::MAX))
                }
                Some(owed) if owed < progress.1 => progress = (Instant::now(), owed),
                _ if progress.0.elapsed() > GIVE_UP_AFTER || log.stopped.wait_for(PAUSE * 10) => {
                    return Err(Error::NotHandedOver(
                        log.local.table.keys().saturating_sub(count),
                    ));
                }
                _ => (),
            }
        }
        Ok(count)
    }

    /// Returns keys with a legacy owner whose values or stamps this node is the first to hold.
    fn page(&self, epoch: &Epoch, cursor: &Cursor) -> (Vec<ByteBuf>, Option<Cursor>) {
        let local = &self.keys.0.local;
        let is_wanted = |key: Key<'_>| {
            let named = key.bytes.strip_prefix(STAMPS).map_or(key, Key::new);
            epoch.first_holder(key) == epoch.seat && legacy_owner(&local.node, named).is_some()
        };
        let page = local.table.page(cursor, PAGE, STRIPES, |_| true, is_wanted);
        // A stamp matters by itself only if its key has been deleted.
        let keys = page
            .entries
            .into_iter()
            .filter_map(|(key, _)| match key.strip_prefix(STAMPS) {
                Some(named) => local
                    .table
                    .read(Key::new(named))
                    .is_none()
                    .then(|| named.to_vec()),
                None => Some(key),
            });
        (keys.map(ByteBuf::from).collect(), page.next)
    }

    fn compare(&self, keys: Vec<ByteBuf>) -> Result<Compared, StoreError> {
        self.keys.call(&Request::Compare(keys))
    }
}
