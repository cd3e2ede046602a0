//! `TurnTaker`: gets a [turn](crate::store::writing::turns) from a key's primary, together with the key's entry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::fetch::Fetcher;
use crate::base::location::Location;
use crate::diststore::TStoreSyncClient;
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::request::WriteId;
use crate::protocol::types::wait_millis;
use crate::protocol::wire::from_read_result;
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::large_values::LargeValues;
use crate::store::replica_reads::{Answer, Purpose};
use crate::store::storage::Storage;
use crate::store::writing::turns::{Turn, Turns};
use crate::sys::Instant;

/// How long a caller waits for its turn before it goes without. This and the read fit into `WAIT_TIMEOUTS`.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Shared between threads.
pub(crate) struct TurnTaker {
    view: Arc<View>,
    peers: Arc<Peers>,
    storage: Arc<Storage>,
    fetcher: Arc<Fetcher>,
    large_values: Arc<LargeValues>,
    turns: Arc<Turns>,
}

impl TurnTaker {
    pub fn new(
        view: &Arc<View>,
        peers: &Arc<Peers>,
        storage: &Arc<Storage>,
        fetcher: &Arc<Fetcher>,
        large_values: &Arc<LargeValues>,
        turns: &Arc<Turns>,
    ) -> Arc<TurnTaker> {
        Arc::new(TurnTaker {
            view: view.clone(),
            peers: peers.clone(),
            storage: storage.clone(),
            fetcher: fetcher.clone(),
            large_values: large_values.clone(),
            turns: turns.clone(),
        })
    }

    /// Waits for a turn and reads the key. Returns None if only [`Fetcher::fetch_until`] can tell.
    pub fn take(&self, key: &[u8], turn: Turn) -> Answer {
        let (primary, returns) = (self.primary_of(key)?, self.view.routing().returns);
        let entry = if primary == *self.view.node.location() {
            self.grant(key, turn)?
        } else {
            let read = self.peers.turns.call(&primary, |primary| {
                primary.take_turn(
                    key.into(),
                    turn.write.into(),
                    wait_millis(turn.length),
                    turn.is_exclusive,
                )
            });
            let mut entry = from_read_result(read.ok()?);
            entry
                .iter_mut()
                .for_each(|entry| self.large_values.open(key, entry, &primary));
            entry
        };
        self.fetcher.accept_forwarded(Key::new(key), entry, returns)
    }

    /// Ends a turn whose write will not be made.
    pub fn give_up(&self, key: &[u8], write: WriteId) {
        match self.primary_of(key) {
            // If the call fails, the turn ends when its time is up.
            Some(primary) if primary != *self.view.node.location() => {
                let _ = self.peers.ask(&primary, |primary| {
                    primary.end_turn(key.into(), write.into())
                });
            }
            _ => self.end(key, write),
        }
    }

    /// Waits for the turns of several keys, without reading them. All callers ask in the same order, so none of them
    /// waits for another in a cycle.
    pub fn take_all(&self, keys: &[KeyBytes], turn: Turn) {
        for (primary, keys) in self.by_primary(keys) {
            if primary == *self.view.node.location() {
                self.grant_all(&keys, turn);
                continue;
            }
            // Without its turns, the caller only runs a higher risk of losing again.
            let _ = self.peers.turns.call(&primary, |primary| {
                let millis = wait_millis(turn.length);
                primary.take_turns(keys.clone(), turn.write.into(), millis, turn.is_exclusive)
            });
        }
    }

    /// Works like [`give_up`](TurnTaker::give_up) for several keys.
    pub fn give_up_all(&self, keys: &[KeyBytes], write: WriteId) {
        for (primary, keys) in self.by_primary(keys) {
            if primary == *self.view.node.location() {
                self.end_all(&keys, write);
                continue;
            }
            let _ = self.peers.ask(&primary, |primary| {
                primary.end_turns(keys.clone(), write.into())
            });
        }
    }

    /// Waits at this node for the turns of `keys`, one after another.
    pub fn grant_all(&self, keys: &[Vec<u8>], turn: Turn) {
        let deadline = Instant::now() + TURN_TIMEOUT;
        for key in keys {
            self.turns.take(key, turn, deadline);
        }
        // A write that is under way would change its key after the read.
        for key in keys {
            drop(self.storage.locks.lock(Key::new(key), deadline));
        }
    }

    pub fn end_all(&self, keys: &[Vec<u8>], write: WriteId) {
        self.turns.end(keys.iter().map(|key| (&key[..], write)));
    }

    /// Waits for a turn at this node, and reads the key like [`Fetcher::entry_at_hand`].
    pub fn grant(&self, key: &[u8], turn: Turn) -> Answer {
        self.turns.take(key, turn, Instant::now() + TURN_TIMEOUT);
        // A write that is under way would change the key after the read.
        let (key, deadline) = (Key::new(key), Instant::now() + READ_TIMEOUT);
        drop(self.storage.locks.lock(key, deadline));
        self.fetcher.entry_at_hand(key, Purpose::Write)
    }

    /// Ends a turn at this node.
    pub fn end(&self, key: &[u8], write: WriteId) {
        self.turns.end([(key, write)]);
    }

    /// Returns the keys of each primary, in order.
    fn by_primary(&self, keys: &[KeyBytes]) -> BTreeMap<Location, Vec<Vec<u8>>> {
        let mut groups = BTreeMap::<Location, Vec<Vec<u8>>>::new();
        for key in BTreeSet::from_iter(keys) {
            if let Some(primary) = self.primary_of(key) {
                groups.entry(primary).or_default().push(key.to_vec());
            }
        }
        groups
    }

    fn primary_of(&self, key: &[u8]) -> Option<Location> {
        let routing = self.view.routing();
        Some(routing.primary(Key::new(key))?.location.clone())
    }
}
