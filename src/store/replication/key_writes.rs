//! `KeyWrites`: the writes of one key that are on their way to its owners. It decides, and makes no call.
//!
//! They are in one of three stages:
//!
//! * **Writing.** This process is the primary. The writes take effect when all owners have them.
//! * **Undoing.** They were given up. The value from before goes to the owners with a larger version. So
//!   a refused write never takes effect, not even if its copies survive the primary.
//! * **Replaying.** The primary is gone. This process sends the copy that it got to the other owners.
//!
//! While keys move, another process may replay a write of the key or, if it is older, write it. An undo
//! could replace that. So the write goes on instead, and its caller is told that it may take effect.

use std::sync::Arc;

use crate::refusal::{RefusalKind, StoreError};
use crate::store::placement::{Key, NodeId};
use crate::store::rebalance::{Routing, WriteTicket};
use crate::store::request::{PendingWrite, WriteId, WriteOutcome};
use crate::store::storage::pending_writes::PendingEntry;
use crate::store::versions::{Entry, undo_of};

/// Why a conditional write is given up.
const OVERTAKEN: &str = "the key was written by another node at the same time, while keys move: \
                         read it and try again";

/// Writes of one key that go to its owners together.
#[derive(Debug)]
pub struct KeyWrites {
    key: Vec<u8>,
    point: u32,
    ticket: WriteTicket,
    /// What the key had before the first of them.
    before: Option<Entry>,
    /// In the order in which they take effect.
    writes: Vec<PendingWrite>,
    /// What the key had before was the condition of the only write.
    is_conditional: bool,
    stage: Stage,
    /// Another process has written the key since they began, or before a replay did.
    has_overtaken: bool,
    /// Those that have kept a copy of a replay.
    kept_by: Vec<NodeId>,
}

/// What is being done.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Stage {
    /// The writes are brought to the owners.
    Writing,
    /// They were given up, and what the key had before is restored.
    Undoing(StoreError),
    /// What another process wrote is brought to the owners.
    Replaying,
}

impl KeyWrites {
    /// Writes of `key` in their order, which replace the entry `before`.
    pub fn new(
        key: Key<'_>,
        ticket: WriteTicket,
        before: Option<Entry>,
        writes: Vec<PendingWrite>,
    ) -> KeyWrites {
        let entries = before.iter().chain(writes.iter().map(|write| &write.entry));
        debug_assert!(
            entries.is_sorted_by(|one, next| one.version < next.version),
            "each write is newer than what it replaces"
        );
        KeyWrites {
            key: key.bytes.to_vec(),
            point: key.point,
            ticket,
            before,
            writes,
            is_conditional: false,
            stage: Stage::Writing,
            has_overtaken: false,
            kept_by: Vec::new(),
        }
    }

    /// The replay of a copy of `entry` that is not finished and whose coordinator is gone.
    pub fn replay(copy: PendingEntry, entry: Entry, ticket: WriteTicket) -> KeyWrites {
        let write = PendingWrite {
            id: copy.id,
            sequence: ticket.sequence().begin(),
            entry,
            replaces: copy.replaces,
            outcome: copy.outcome,
            must_keep: true,
        };
        KeyWrites {
            stage: Stage::Replaying,
            ..KeyWrites::new(copy.key(), ticket, None, vec![write])
        }
    }

    /// Tells all owners that the condition of a write was not met by `entry`, so that no other
    /// attempt of it runs. The key does not change: what they have is replayed.
    pub fn unmet(
        key: Key<'_>,
        ticket: WriteTicket,
        entry: Entry,
        id: WriteId,
        outcome: WriteOutcome,
    ) -> KeyWrites {
        let copy = PendingEntry {
            key: key.bytes.to_vec(),
            point: key.point,
            version: entry.version,
            replaces: None,
            id: Some(id),
            outcome,
        };
        KeyWrites::replay(copy, entry, ticket)
    }

    /// The only write depends on what the key had before: it must not overtake what others write.
    pub fn conditional(self) -> KeyWrites {
        debug_assert_eq!(self.writes.len(), 1, "a write with a condition is alone");
        KeyWrites {
            is_conditional: true,
            ..self
        }
    }

    /// Does the only write depend on what the key had before?
    pub fn is_conditional(&self) -> bool {
        self.is_conditional
    }

    /// The key.
    pub fn key(&self) -> Key<'_> {
        Key {
            point: self.point,
            bytes: &self.key,
        }
    }

    /// The writes in their order.
    pub fn writes(&self) -> &[PendingWrite] {
        &self.writes
    }

    /// The key with each of its entries, in their order.
    pub fn entries(&self) -> impl Iterator<Item = (Key<'_>, &Entry)> {
        self.writes.iter().map(|write| (self.key(), &write.entry))
    }

    /// The entry that stays: that of the last write.
    pub fn last(&self) -> Option<&Entry> {
        self.writes.last().map(|write| &write.entry)
    }

    /// A replay goes on without the id of its write if that `was_skipped`.
    pub fn drop_id_if(&mut self, was_skipped: impl Fn(WriteId, WriteOutcome) -> bool) {
        for write in &mut self.writes {
            write.id.take_if(|id| was_skipped(*id, write.outcome));
        }
    }

    /// The ticket, by which the rebalance counts these writes.
    pub fn ticket(&self) -> &WriteTicket {
        &self.ticket
    }

    /// The owners that do not have all of it yet.
    pub fn targets(&self, routing: &Routing) -> Vec<NodeId> {
        routing.targets(&self.ticket, self.key())
    }

    /// The version that stays: that of the last write.
    pub fn version(&self) -> i64 {
        self.last().map_or(0, |entry| entry.version)
    }

    /// An owner has all of it, as it was when it had that version. If it has another one by now,
    /// the owner must get that too.
    pub fn add_ack(&mut self, owner: NodeId, version: i64) {
        if version == self.version() {
            if self.is_replay() {
                self.kept_by.push(owner.clone());
            }
            self.ticket.add_ack(owner);
        }
    }

    /// An owner has this version of the key, which is larger, of another coordinator. The writes
    /// get larger ones, and all owners get them once more: what is acknowledged must be the newest
    /// of all that any owner has, whatever the clocks say. An undo needs nothing more there, and a
    /// replay is superseded, perhaps by the undo of its write: it must not be shown. A conditional
    /// write is given up, because what it depends on is being replaced: the larger version stays.
    pub fn on_newer(&mut self, owner: &NodeId, version: i64, now: i64) {
        if self.is_replay() {
            self.has_overtaken = true;
            self.ticket.add_ack(owner.clone());
            return;
        }
        if self.stage == Stage::Writing && self.is_conditional {
            self.restore(RefusalKind::Aborted.because(OVERTAKEN));
        }
        if self.stage != Stage::Writing {
            self.ticket.add_ack(owner.clone());
            return;
        }
        if version < self.version() {
            // Of several owners that are newer, another one has had this effect already.
            return;
        }
        let mut newest = undo_of(version);
        for write in &mut self.writes {
            newest = self.ticket.sequence().next_version(now, newest);
            write.entry.version = newest;
            write.outcome.version = newest;
            write.replaces = None;
        }
        self.has_overtaken = true;
        self.ticket.forget_acks();
    }

    /// This process has that version of the key itself, as an owner. Called before the writes are
    /// finished: a conditional write is given up if another one has come meanwhile, and a replay is superseded.
    pub fn on_own(&mut self, version: i64) {
        let is_overtaken = version > self.version();
        self.has_overtaken |= self.is_replay() && is_overtaken;
        if self.is_conditional && self.stage == Stage::Writing && is_overtaken {
            self.restore(RefusalKind::Aborted.because(OVERTAKEN));
        }
    }

    /// Gives the writes up for this reason: from now on what the key had before is restored.
    /// False for an undo or a replay, which are not given up, and for writes that may not be
    /// undone: then the owners must keep them.
    ///
    /// A write may be undone only if no other process has coordinated a write of the key since
    /// it began. What the key had before would come back over that one.
    pub fn give_up(&mut self, reason: StoreError, routing: &Routing) -> bool {
        if self.stage != Stage::Writing {
            return false;
        }
        let is_alone = !self.has_overtaken && routing.has_one_placement_since(&self.ticket);
        if !is_alone {
            self.writes
                .iter_mut()
                .for_each(|write| write.must_keep = true);
            return false;
        }
        self.restore(reason);
        true
    }

    /// From now on what the key had before is restored.
    fn restore(&mut self, reason: StoreError) {
        debug_assert_eq!(
            self.stage,
            Stage::Writing,
            "only own writes are undone, and once"
        );
        let newest = self.version();
        let before = self.before.take().unwrap_or_default();
        let entry = Entry {
            version: undo_of(newest),
            value: before.value,
        };
        for write in &mut self.writes {
            write.entry = entry.clone();
            write.replaces.get_or_insert(before.version);
            write.outcome.is_undone = true;
            write.outcome.version = entry.version;
            write.must_keep = true;
        }
        self.ticket.forget_acks();
        self.stage = Stage::Undoing(reason);
    }

    /// Why the writes were given up, if they were.
    pub fn refusal(&self) -> Option<&StoreError> {
        match &self.stage {
            Stage::Undoing(reason) => Some(reason),
            Stage::Writing | Stage::Replaying => None,
        }
    }

    /// Does this bring what another process wrote to the owners?
    pub fn is_replay(&self) -> bool {
        self.stage == Stage::Replaying
    }

    /// Is this a replay of a copy for which an owner has something newer?
    pub fn is_superseded(&self) -> bool {
        self.is_replay() && self.has_overtaken
    }

    /// All owners have replied to a superseded replay. Do some keep the copy? It must stay
    /// unfinished there, and is sent again until they have something newer too.
    pub fn is_kept(&self, routing: &Routing) -> bool {
        let mut kept_by = self.kept_by.iter();
        kept_by.any(|node| routing.is_owner(node, self.key()))
    }

    /// Sends a superseded replay to all owners again, with another ticket: what is newer may come
    /// with a rebalance that waits for the end of this one. If this node has it, `finished`, that goes
    /// to the owners instead: those that keep the copy may be no owners for its writer. Returns the
    /// ticket that is to be ended.
    pub fn replay_again(&mut self, ticket: WriteTicket, finished: Option<Entry>) -> WriteTicket {
        if !Arc::ptr_eq(ticket.sequence(), self.ticket.sequence()) {
            // This process was declared down, and goes on as another one.
            return ticket;
        }
        let is_newer = |entry: &Entry| entry.version > self.version();
        if let (Some(entry), [write]) = (finished.filter(is_newer), &mut self.writes[..]) {
            write.outcome.is_undone |= entry.version == undo_of(write.entry.version);
            write.outcome.version = entry.version;
            // Of another write only the entry is known.
            write.id = write.id.filter(|_| write.outcome.is_undone);
            (write.entry, write.replaces) = (entry, None);
        }
        self.kept_by.clear();
        self.has_overtaken = false;
        std::mem::replace(&mut self.ticket, ticket)
    }

    /// Gives the writes up to those that have copies.
    pub fn into_ticket(self) -> WriteTicket {
        self.ticket
    }

    /// All owners have it for good: others may show it. Returns the ticket.
    pub fn finish(self) -> WriteTicket {
        for write in &self.writes {
            self.ticket.sequence().finish(write.sequence);
        }
        self.ticket
    }
}
