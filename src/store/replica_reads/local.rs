//! `LocalReads`: answers a read from this node's table, without a message and without waiting.
//!
//! A write commits only after every live replica has stored it as pending. A replica whose entry is not pending
//! therefore has the latest value, and a replica without an entry has missed no write. This is the read rule of the
//! Hermes protocol. All replicas use it while the placement is [settled](Routing::reads_at_any_replica), and only the
//! key's first replica does so during a rebalance. Expiry and gaps are left to the caller, as for a forwarded read.
//!
//! A replica that cannot answer forwards the read to the first replica. That is faster than waiting for a pending
//! write, because the primary's table keeps the previous value until the commit.

use std::sync::Arc;

use super::Answer;
use crate::protocol::placement::Key;
use crate::protocol::versions::Entry;
use crate::store::cluster::view::View;
use crate::store::rebalance::{ReadRoute, Routing};
use crate::store::storage::Storage;
use crate::store::table::Row;

/// What a key is read for.
///
/// Each replica drops a tombstone in its own time, so the replicas agree that a deleted key has no value, but not on
/// its version. A version that may become the condition of a write must be one that the primary accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The client sees only the value. If the version makes a write fail, the node reads again at the primary.
    Value,
    /// The client gets the version of a tombstone. Without an entry it gets 0, which as a condition means "no value".
    Version,
    /// A Redis transaction watches the key, and fails if a tombstone appears or disappears.
    Transaction,
    /// This node is about to write the key.
    Write,
    /// The same for a node that has a write ticket as the key's primary, and is therefore its first replica.
    WriteAsPrimary,
}

impl Purpose {
    fn accepts_from_any_replica(self, entry: Option<&Entry>) -> bool {
        match self {
            Purpose::Value | Purpose::WriteAsPrimary => true,
            Purpose::Version => entry.is_none_or(|entry| !entry.is_tombstone()),
            Purpose::Transaction => entry.is_some_and(|entry| !entry.is_tombstone()),
            Purpose::Write => false,
        }
    }
}

/// Shared between threads. No method blocks.
pub(crate) struct LocalReads {
    view: Arc<View>,
    storage: Arc<Storage>,
}

impl LocalReads {
    pub(super) fn new(view: &Arc<View>, storage: &Arc<Storage>) -> LocalReads {
        LocalReads {
            view: view.clone(),
            storage: storage.clone(),
        }
    }

    /// Returns the latest committed entry of `key`, if this node can be sure that it has that entry. `copy` takes
    /// the entry out of the table.
    pub fn read(
        &self,
        routing: &Routing,
        key: Key<'_>,
        purpose: Purpose,
        copy: impl FnOnce(&Row<'_>) -> Entry,
    ) -> Answer {
        if !self.are_possible() {
            return None;
        }
        let entry = self.peek(routing, key, purpose, copy)?;
        self.confirm(routing).then_some(entry)
    }

    /// Works like [`read`](LocalReads::read) for several keys, whose values may have `max_bytes` in total. It reads all
    /// versions a second time, and gives up unless they are the same.
    pub fn read_at_one_instant(
        &self,
        routing: &Routing,
        keys: &[Key<'_>],
        max_bytes: usize,
    ) -> Option<Vec<Option<Entry>>> {
        let (mut entries, mut bytes) = (Vec::with_capacity(keys.len()), 0);
        for key in keys {
            let entry = self.peek(routing, *key, Purpose::Value, |row| row.entry())?;
            bytes += entry.as_ref().map_or(0, Entry::value_len);
            if bytes > max_bytes {
                return None;
            }
            entries.push(entry);
        }
        // A write cannot commit before it has changed the version here. The last key was read at the instant itself.
        let mut earlier = keys.iter().zip(&entries).rev().skip(1);
        let is_unchanged = |(key, entry): (&Key<'_>, &Option<Entry>)| {
            self.storage.table.version(*key) == entry.as_ref().map(|entry| entry.version)
        };
        (earlier.all(is_unchanged) && self.are_possible() && self.confirm(routing))
            .then_some(entries)
    }

    /// Returns false if there is a legacy node. It does not replicate the puts that it receives, and must be asked too.
    pub(super) fn are_possible(&self) -> bool {
        !self.view.node.has_legacy()
    }

    /// Does the part of a [`read`](LocalReads::read) that is needed for each key. The answer counts only if
    /// [`confirm`](LocalReads::confirm) returns true afterwards.
    pub(super) fn peek(
        &self,
        routing: &Routing,
        key: Key<'_>,
        purpose: Purpose,
        copy: impl FnOnce(&Row<'_>) -> Entry,
    ) -> Answer {
        let is_first_replica = || routing.read_route(key) == ReadRoute::Local;
        if !(is_settled_replica(routing, key) || is_first_replica()) {
            return None;
        }
        let entry = match self.storage.table.look_up_with(key, copy) {
            // Mutation: `!held.is_committed` → `false` fails `that_a_full_replica_refuses`.
            Some(held) if !held.is_committed => return None,
            held => held.map(|held| held.entry),
        };
        if !purpose.accepts_from_any_replica(entry.as_ref()) && !is_first_replica() {
            return None;
        }
        Some(entry)
    }

    /// Returns true if the entries that have been read with `routing` are the latest.
    ///
    /// This check comes last, because the thread may have been paused before it read the table. In that time the
    /// other members may have gone on without this node, or a key may have moved away.
    pub(super) fn confirm(&self, routing: &Routing) -> bool {
        // Mutation: `self.view.is_current(routing)` → `true` fails `later_replica_that_was_paused`.
        // Mutation: `self.view.is_latest(routing)` → `true` fails `that_is_being_replaced`.
        self.view.is_current(routing) && self.view.is_latest(routing)
    }

    /// Records that the primary has returned this version of `key`, which proves that it is committed. The next read
    /// is then local even if the primary's report of the commit is late or lost.
    pub fn on_committed(&self, key: Key<'_>, version: i64) {
        if is_settled_replica(&self.view.routing(), key) {
            self.storage.table.mark_committed(key, version);
        }
    }
}

fn is_settled_replica(routing: &Routing, key: Key<'_>) -> bool {
    // Mutation: `routing.is_current_replica(key)` → `true` fails `answers_by_itself`.
    routing.reads_at_any_replica() && routing.is_current_replica(key)
}
