//! `TurnTaker`: gets a [turn](crate::store::writing::turns) from a key's primary, together with the key's entry.

use std::sync::Arc;
use std::time::Duration;

use super::fetch::Fetcher;
use crate::base::location::Location;
use crate::diststore::TStoreSyncClient;
use crate::protocol::placement::Key;
use crate::protocol::request::WriteId;
use crate::protocol::types::wait_millis;
use crate::protocol::wire::from_read_result;
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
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
    turns: Arc<Turns>,
}

impl TurnTaker {
    pub fn new(
        view: &Arc<View>,
        peers: &Arc<Peers>,
        storage: &Arc<Storage>,
        fetcher: &Arc<Fetcher>,
        turns: &Arc<Turns>,
    ) -> TurnTaker {
        TurnTaker {
            view: view.clone(),
            peers: peers.clone(),
            storage: storage.clone(),
            fetcher: fetcher.clone(),
            turns: turns.clone(),
        }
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
            from_read_result(read.ok()?)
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

    fn primary_of(&self, key: &[u8]) -> Option<Location> {
        let routing = self.view.routing();
        Some(routing.primary(Key::new(key))?.location.clone())
    }
}
