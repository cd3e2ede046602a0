//! Has the leader compare this node's keys with their legacy owners, and takes the keys that those hand over.

use std::sync::Arc;
use std::time::Duration;

use serde_bytes::ByteBuf;

use super::Keys;
use super::request::{Compared, Request};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::refusal::StoreError;
use crate::hashing::hash_ring::HashRing;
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
    rings: Mutex<Rings>,
}

/// A ring, and the legacy nodes on it.
struct MixedRing {
    ring: Arc<HashRing<Location>>,
    legacy: Vec<Location>,
}

#[derive(Default)]
struct Rings {
    present: Option<MixedRing>,
    /// The rings with legacy nodes that have been replaced within [`HANDOVER_TIME`], and when. The oldest is first.
    former: Vec<(Instant, MixedRing)>,
    changes: u64,
}

impl Legacy {
    pub fn new(keys: Keys) -> Legacy {
        Legacy {
            keys,
            rings: Mutex::default(),
        }
    }

    pub fn on_ring_change(&self) {
        let (node, mut rings) = (&self.keys.0.local.node, self.rings.lock());
        let (ring, legacy) = (
            node.ring(),
            Vec::from_iter(node.legacy_nodes().into_iter().map(|it| it.location)),
        );
        let before_join = || MixedRing {
            ring: Arc::new(ring.without(node.location())),
            legacy: legacy.clone(),
        };
        let before = rings.present.take().unwrap_or_else(before_join);
        rings.former.retain(|(at, _)| at.elapsed() < HANDOVER_TIME);
        if !before.legacy.is_empty() {
            rings.former.push((Instant::now(), before));
        }
        (rings.present, rings.changes) = (Some(MixedRing { ring, legacy }), rings.changes + 1);
    }

    /// Makes a `put` that may come from a legacy node. Returns None if it is an ordinary write.
    pub fn take_put(&self, key: &[u8], value: &[u8]) -> Option<Result<(), StoreError>> {
        let (local, age) = (&self.keys.0.local, self.time_since_move(key));
        // A legacy node makes up an empty value for each key that it is asked for. In a cluster that such nodes have
        // founded, they hand keys over before they are known.
        let may_be_made_up =
            age.is_some() || local.node.has_legacy() || !local.node.network().contains('/');
        if value.is_empty() && may_be_made_up {
            return Some(Ok(()));
        }
        if age.is_none() && legacy_owner(&local.node, Key::new(key)).is_none() {
            return None;
        }
        let since = age.map(|age| local.clock() - age.as_millis() as i64);
        Some(
            self.keys
                .call(&Request::Handover(key.into(), value.into(), since))
                .flatten(),
        )
    }

    /// Returns how long ago a key has moved away from a legacy node, if that node may still be handing it over.
    fn time_since_move(&self, key: &[u8]) -> Option<Duration> {
        let (ring, rings) = (self.keys.0.local.node.ring(), self.rings.lock());
        let has_moved = |former: &MixedRing| {
            let owner = former.ring.owner(key);
            owner.is_some_and(|it| former.legacy.contains(it)) && owner != ring.owner(key)
        };
        let moves = rings.former.iter().filter(|(_, former)| has_moved(former));
        moves
            .map(|(at, _)| at.elapsed())
            .find(|age| *age < HANDOVER_TIME)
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
            let situation = Some((epoch.id, self.rings.lock().changes));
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
