//! `KeyWrites`: the state machine for the writes of one key while they are being replicated.
//!
//! This module only makes decisions. The coordinator makes the calls and reports the replies here.
//!
//! # States
//!
//! * **Writing.** This process is the key's primary and is replicating new writes. They take effect when
//!   all replicas have them.
//! * **RollingBack.** The primary has given up on its writes and is replicating the previous value under a
//!   larger version. The larger version ensures that a refused write never takes effect, even if the
//!   primary dies and a replica replays the write.
//! * **Replaying.** This process is replicating an existing entry under its existing version. Usually that
//!   entry is a pending write whose primary is gone.
//!
//! # Transitions
//!
//! [`KeyWrites::start`] starts in Writing. [`KeyWrites::replay`] and [`KeyWrites::unmet`] start in Replaying.
//! The only change of state is from Writing to RollingBack. Events that the table omits change nothing.
//!
//! | state | event | effect |
//! |---|---|---|
//! | Writing, plain | `on_newer` | The writes are renumbered with larger versions and sent again. |
//! | Writing, conditional | `on_newer`, `on_own` | The state changes to RollingBack. |
//! | Writing | `give_up`, if a rollback is safe | The state changes to RollingBack. |
//! | Writing | `give_up`, otherwise | The writes continue, and the replicas must keep them. |
//! | Writing | `restart_ttl`, once | The last write gets a new expiry and version, and is sent again. |
//! | RollingBack | `on_newer` | The reply counts as an acknowledgement. |
//! | Replaying | `on_newer`, `on_own` | The replay is marked as superseded. |
//! | Replaying, superseded | `replay_again` | The mark is cleared, and the replay starts again. |
//! | any | `add_ack` | The replica is removed from the targets. |
//! | any | `excuse` | The same for newcomers, if another replica has the writes and no other is left. |
//! | any | `finish` | The writes end, and the replicas may mark them as committed. |
//! | any | `into_ticket` | The writes stay pending, and the replicas replay them. |
//!
//! A rollback is unsafe if another process may have written the key too, because restoring the previous
//! value would overwrite that write. During a rebalance, another process may replay a write of the key. If a rollback
//! is unsafe, the writes continue past their deadline, and their callers are told that the outcome is unknown.
//!
//! # Newcomers
//!
//! A new replica may need seconds to copy a large value. If the members change meanwhile, the writes of all keys that
//! move would wait for that. So the writes end without a *newcomer*, which is a replica that says that it is yet to
//! copy the key from this process. That copy begins only after the writes have ended. If the newcomer starts again with
//! another source, it finds the writes there too, because all other replicas had them before it was asked.
//!
//! If no other replica is alive, the writes do wait for the copy, because they would otherwise be on a single disk.
//! The newcomer then begins it once they are older than `EXCUSE_TIMEOUT_MS` (`receiver`).

use std::sync::Arc;

use smallvec::SmallVec;

use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::placement::{Key, KeyBytes, ProcessId};
use crate::protocol::request::{WriteId, WriteOutcome};
use crate::protocol::versions::{Entry, Value, rollback_of};
use crate::store::rebalance::{Routing, WriteTicket};
use crate::store::replicated_write::{PendingWrite, Sum};
use crate::store::storage::deliveries::is_delivery;
use crate::store::storage::pending_writes::PendingEntry;

/// The reason for refusing a conditional write that raced with a write by another node.
const OVERTAKEN: &str = "the write was rolled back because another node wrote the same key at the same time \
                         during a rebalance; read the key and try again";

/// The writes of one key. There is nearly always just one.
pub(crate) type Writes = SmallVec<PendingWrite, 1>;

/// One or more writes of the same key, which are replicated together and are committed or rolled back
/// together.
#[derive(Debug)]
pub struct KeyWrites {
    key: KeyBytes,
    /// The key's position on the ring.
    point: u32,
    /// Makes a rebalance wait for these writes, and records which replicas have acknowledged them.
    ticket: WriteTicket,
    /// The writes, in the order in which they take effect.
    writes: Writes,
    state: State,
}

/// What the coordinator is replicating. The module comment lists the transitions.
#[derive(Debug)]
enum State {
    /// This process is replicating new writes as the key's primary.
    Writing {
        /// The key's entry before the first write. A rollback restores its value.
        before: Option<Entry>,
        /// True for a single conditional write or update. It was checked against `before` or derived from it,
        /// so it is valid only if no other write of the key comes between the two.
        is_conditional: bool,
        /// True if the writes got larger versions because another process had written the key. A rollback
        /// would overwrite that other write.
        was_renumbered: bool,
        /// The time to live that the last write has given its value, in milliseconds, unless it was restarted.
        ttl: Option<i64>,
    },
    /// This process has given up on its writes and is replicating the previous value.
    RollingBack {
        /// The refusal that the callers get once the rollback is committed.
        reason: StoreError,
        /// True if the write that is being rolled back was conditional.
        was_conditional: bool,
    },
    /// This process is replicating an existing entry under its existing version.
    Replaying {
        /// The replicas that have stored the entry. Replicas that reported a newer version are not listed.
        kept_by: Vec<ProcessId>,
        /// True if this node or another replica has a newer version of the key.
        is_superseded: bool,
    },
}

impl KeyWrites {
    /// Starts new writes of `key`, which replace the entry `before`. The writes must be in the order of
    /// their versions. `ttl` is the time to live that the last write gives its value, in milliseconds.
    pub(crate) fn start(
        key: Key<'_>,
        ticket: WriteTicket,
        before: Option<Entry>,
        writes: Writes,
        ttl: Option<i64>,
    ) -> KeyWrites {
        let entries = before.iter().chain(writes.iter().map(|write| &write.entry));
        debug_assert!(
            entries.is_sorted_by(|one, next| one.version < next.version),
            "each write must have a larger version than the entry that it replaces"
        );
        KeyWrites {
            key: KeyBytes::from(key.bytes),
            point: key.point,
            ticket,
            writes,
            state: State::Writing {
                before,
                is_conditional: false,
                was_renumbered: false,
                ttl,
            },
        }
    }

    /// Starts the replay of a pending write whose coordinator is gone. `entry` is the entry that the write
    /// has left in this node's table.
    pub fn replay(pending: PendingEntry, entry: Entry, ticket: WriteTicket) -> KeyWrites {
        let write = PendingWrite {
            id: pending.id,
            sequence: ticket.sequence().begin(),
            entry,
            // The replicas use `replaces` to find the older pending writes that this write has skipped. A
            // skipped write never takes effect, so the replicas must forget its cached result.
            // Mutation: `pending.replaces` → `None` fails `a_replay_skips`.
            replaces: pending.replaces,
            outcome: pending.outcome,
            // The dead primary may have acknowledged the write, so no replica may reject it for lack of room.
            must_keep: true,
            // Mutation: `pending.sums` → `Vec::new()` fails `results_of_all_increments`.
            sums: pending.sums,
        };
        KeyWrites {
            key: pending.key,
            point: pending.point,
            ticket,
            writes: SmallVec::from([write]),
            state: State::Replaying {
                kept_by: Vec::new(),
                is_superseded: false,
            },
        }
    }

    /// Starts replicating the result "condition not met" for the write `id`, whose condition was checked
    /// against `entry`. The replicas cache this result, so that no other attempt of the write is executed.
    ///
    /// The key does not change. To deliver the result, this node resends (replays) the key's current entry.
    pub fn unmet(
        key: Key<'_>,
        ticket: WriteTicket,
        entry: Entry,
        id: WriteId,
        outcome: WriteOutcome,
        sums: Vec<Sum>,
    ) -> KeyWrites {
        let pending = PendingEntry {
            key: KeyBytes::from(key.bytes),
            point: key.point,
            version: entry.version,
            replaces: None,
            id: Some(id),
            outcome,
            sums,
        };
        KeyWrites::replay(pending, entry, ticket)
    }

    /// Marks a single new write as conditional. If another node writes the key at the same time, a
    /// conditional write is rolled back, whereas a plain write would be resent with a larger version.
    pub fn conditional(mut self) -> KeyWrites {
        debug_assert_eq!(
            self.writes.len(),
            1,
            "a conditional write must be replicated alone"
        );
        if let State::Writing { is_conditional, .. } = &mut self.state {
            *is_conditional = true;
        }
        self
    }

    /// Lets the time to live of the last write start again at the cluster time `now`, if replication has used it
    /// up. Returns true if the writes must be sent again. Otherwise a client would be told of a value that nobody
    /// can read.
    ///
    /// This happens only once, because a time to live can be shorter than any round of replication.
    pub(super) fn restart_ttl(&mut self, now: i64) -> bool {
        if let State::Writing { ttl, .. } = &mut self.state
            && let Some(write) = self.writes.last_mut()
            && write.entry.has_expired(now)
            && let Some(ttl) = ttl.take()
        {
            let value = write.entry.value.take();
            write.entry.value = value.map(|value| value.until(Some(now.saturating_add(ttl))));
            // The version does not follow the clock, so the write keeps its place among other nodes' writes.
            write.entry.version = self.ticket.sequence().next_version(0, write.entry.version);
            write.outcome.version = write.entry.version;
            self.ticket.forget_acks();
            return true;
        }
        false
    }

    /// Returns true for a conditional write, and for the rollback of a conditional write.
    pub fn is_conditional(&self) -> bool {
        match self.state {
            State::Writing { is_conditional, .. } => is_conditional,
            State::RollingBack {
                was_conditional, ..
            } => was_conditional,
            State::Replaying { .. } => false,
        }
    }

    /// Returns true for new writes that do not depend on the entry that they replace.
    pub(super) fn are_plain_puts(&self) -> bool {
        matches!(
            self.state,
            State::Writing {
                is_conditional: false,
                ..
            }
        ) && self.writes[0].replaces.is_none()
    }

    /// Returns true if one of these new writes has a value that is new or longer than the previous value.
    pub(crate) fn need_memory(&self) -> bool {
        let State::Writing { before, .. } = &self.state else {
            return false;
        };
        let size = |entry: &Entry| entry.value.as_ref().map(Value::size);
        let previous = before.as_ref().and_then(size);
        self.entries().any(|(_, entry)| size(entry) > previous)
    }

    /// Returns true if these new writes only [deliver](crate::store::storage::deliveries) the entries of a stream.
    pub(crate) fn is_delivery(&self) -> bool {
        let State::Writing {
            before: Some(before),
            ..
        } = &self.state
        else {
            return false;
        };
        self.entries().all(|(_, entry)| is_delivery(before, entry))
    }

    /// Returns the key that is being written.
    pub fn key(&self) -> Key<'_> {
        Key {
            point: self.point,
            bytes: &self.key,
        }
    }

    /// Returns the writes in the order in which they take effect.
    pub fn writes(&self) -> &[PendingWrite] {
        &self.writes
    }

    /// Returns the entry of each write together with the key, in the order of the writes.
    pub fn entries(&self) -> impl Iterator<Item = (Key<'_>, &Entry)> {
        self.writes.iter().map(|write| (self.key(), &write.entry))
    }

    /// Returns the entry of the last write, which is the key's entry after the commit.
    pub fn last(&self) -> Option<&Entry> {
        self.writes.last().map(|write| &write.entry)
    }

    /// Removes the id from each write for which `was_skipped` returns true. The write's entry is still
    /// replicated, but the replicas do not cache a result for it.
    pub fn drop_id_if(&mut self, was_skipped: impl Fn(WriteId, WriteOutcome) -> bool) {
        for write in &mut self.writes {
            if write.id.is_some_and(|id| was_skipped(id, write.outcome)) {
                write.id = None;
            }
        }
    }

    /// Returns the ticket that makes a rebalance wait for these writes.
    pub fn ticket(&self) -> &WriteTicket {
        &self.ticket
    }

    /// Returns true if all other live replicas have acknowledged the writes.
    pub(super) fn are_replicated(&self, routing: &Routing) -> bool {
        let mut are_replicated = true;
        routing.visit_targets(&self.ticket, self.key(), |_| are_replicated = false);
        are_replicated
    }

    /// Counts the replicas that have just answered as [newcomers](self#newcomers) as having the writes, if that is
    /// safe. `asked` is the number of replicas to which the round has sent them. Returns true if it has.
    pub(super) fn excuse(
        &mut self,
        newcomers: Vec<ProcessId>,
        asked: usize,
        routing: &Routing,
    ) -> bool {
        let is_safe = newcomers.len() == asked
            && routing.holds_up_rebalance(&self.ticket)
            // Mutation: `routing.has_spare_copy(&self.ticket)` → `true` fails `is_on_two_disks`.
            && routing.has_spare_copy(&self.ticket);
        if is_safe {
            newcomers.into_iter().for_each(|it| self.ticket.add_ack(it));
        }
        is_safe
    }

    /// Returns the version of the last write, which is the key's version after the commit.
    pub fn version(&self) -> i64 {
        self.last().map_or(0, |entry| entry.version)
    }

    /// Records that `replica` has stored all the writes. `version` is the value that
    /// [`version`](KeyWrites::version) returned when the writes were sent.
    pub fn add_ack(&mut self, replica: ProcessId, version: i64) {
        // Another reply in the same round may have given the writes new versions or started a rollback. In
        // that case this replica has stored an outdated entry, so it must be sent the writes again.
        if version != self.version() {
            return;
        }
        if let State::Replaying { kept_by, .. } = &mut self.state {
            kept_by.push(replica.clone());
        }
        self.ticket.add_ack(replica);
    }

    /// Handles the reply that `replica` has a newer `version` of the key, which another coordinator wrote.
    /// `now` is the cluster time in milliseconds, which is used if the writes need new versions.
    pub fn on_newer(&mut self, replica: &ProcessId, version: i64, now: i64) {
        let own_version = self.version();
        match &mut self.state {
            State::Writing {
                is_conditional,
                was_renumbered,
                ..
            } => {
                // The condition was checked against an entry that the other write replaces. If this write
                // were resent with a larger version, both writes could succeed on the same condition.
                // The replica gets the rollback too, and replies with its entry if that is committed. Without
                // the entry, a restart of the write could get too small a version again.
                // Mutation: `*is_conditional` → `false` fails `meets_a_larger`.
                if *is_conditional {
                    self.begin_rollback(RefusalKind::Aborted.because(OVERTAKEN));
                    return;
                }
                // Several replicas may report a newer version in one round. If an earlier report has already
                // raised the versions of the writes above this `version`, there is nothing left to do.
                if version < own_version {
                    return;
                }
                // An acknowledged write must be newer than every entry that any replica has, whatever the
                // clocks say. Otherwise the other entry would win, and the write would be lost.
                *was_renumbered = true;
                self.renumber_above(version, now);
            }
            // The newer entry already hides the cancelled write at that replica, which is all that the
            // rollback has to achieve.
            State::RollingBack { .. } => self.ticket.add_ack(replica.clone()),
            // The newer entry may be the rollback of the write that is being replayed. Committing the
            // replay could then expose a write whose client was told that it had failed.
            State::Replaying { is_superseded, .. } => {
                *is_superseded = true;
                self.ticket.add_ack(replica.clone());
            }
        }
    }

    /// Compares the writes with `version`, the key's version in this node's own table. The coordinator calls
    /// this before it commits, because another coordinator may have sent this node a write in the meantime.
    ///
    /// If `version` is newer, a replay is marked as superseded (outdated) and a conditional write is rolled
    /// back.
    pub fn on_own(&mut self, version: i64) {
        let is_overtaken = version > self.version();
        match &mut self.state {
            State::Writing { is_conditional, .. } => {
                if *is_conditional && is_overtaken {
                    self.begin_rollback(RefusalKind::Aborted.because(OVERTAKEN));
                }
            }
            State::RollingBack { .. } => (),
            State::Replaying { is_superseded, .. } => *is_superseded |= is_overtaken,
        }
    }

    /// Starts to roll the writes back, and returns true. Their callers will be refused with `reason`.
    ///
    /// Returns false if the writes are already a rollback or are a replay, because neither can be cancelled.
    /// Also returns false if another process may have written the key, because a rollback would overwrite
    /// that write. In that case the writes continue, and even a replica that has no room must store them.
    pub fn give_up(&mut self, reason: StoreError, routing: &Routing) -> bool {
        let State::Writing { was_renumbered, .. } = self.state else {
            return false;
        };
        // If another process has coordinated a write of the key since these writes began, a rollback
        // would overwrite that write with the previous value.
        let is_only_writer = !was_renumbered && routing.has_one_placement_since(&self.ticket);
        if !is_only_writer {
            // The writes can now end only by committing, so every replica must store them even if it is full.
            for write in &mut self.writes {
                write.must_keep = true;
            }
            return false;
        }
        self.begin_rollback(reason);
        true
    }

    /// Gives the writes new versions that are larger than `version`, and sends them to all replicas again.
    fn renumber_above(&mut self, version: i64, now: i64) {
        // The write that has `version` may still be rolled back, and its rollback would get a larger
        // version. The new versions must be larger than that one too.
        let mut newest = rollback_of(version);
        for write in &mut self.writes {
            newest = self.ticket.sequence().next_version(now, newest);
            write.entry.version = newest;
            write.outcome.version = newest;
            // This write now takes effect after the other coordinator's write. If `replaces` stayed set, the
            // replicas would conclude that the other write had no effect, and would forget its result.
            write.replaces = None;
        }
        // The acknowledgements so far were for the old versions, so every replica must get the writes again.
        // Mutation: `self.ticket.forget_acks()` → `()` fails `meets_a_larger`.
        self.ticket.forget_acks();
    }

    /// Changes the state from Writing to RollingBack, and turns each write into a write of the previous
    /// value.
    fn begin_rollback(&mut self, reason: StoreError) {
        let State::Writing {
            before,
            is_conditional,
            ..
        } = &mut self.state
        else {
            unreachable!("only new writes can be rolled back, and only once");
        };
        let was_conditional = *is_conditional;
        let before = before.take().unwrap_or_default();
        // A rollback gets the version directly after the write that it cancels. It therefore replaces the
        // cancelled writes at every replica, but never replaces a later write.
        let entry = Entry {
            version: rollback_of(self.version()),
            // Mutation: `before.value` → `None` fails `was_given_up`.
            value: before.value,
        };
        // Each write keeps its id, so that the replicas replace its cached result with "rolled back".
        for write in &mut self.writes {
            write.entry = entry.clone();
            // The rollback restores the value of `before`, so no write between the two has any effect.
            // Setting `replaces` tells the replicas to forget the results of such writes.
            write.replaces.get_or_insert(before.version);
            write.outcome.is_undone = true;
            write.outcome.version = entry.version;
            write.must_keep = true;
        }
        // The replicas that have acknowledged so far hold the cancelled writes. Without the rollback they
        // would treat those writes as committed.
        // Mutation: `self.ticket.forget_acks()` → `()` fails `was_given_up`.
        self.ticket.forget_acks();
        self.state = State::RollingBack {
            reason,
            was_conditional,
        };
    }

    /// Returns the reason for the rollback, or None if the writes are not being rolled back.
    pub fn refusal(&self) -> Option<&StoreError> {
        match &self.state {
            State::RollingBack { reason, .. } => Some(reason),
            State::Writing { .. } | State::Replaying { .. } => None,
        }
    }

    /// Returns true if these are clients' writes. A replay, a rollback and a tombstone that only confirms that the key
    /// has no value are the store's own.
    pub(super) fn are_from_clients(&self) -> bool {
        let State::Writing { is_conditional, .. } = self.state else {
            return false;
        };
        let changes = |write: &PendingWrite| write.outcome.existed || !write.entry.is_tombstone();
        !is_conditional || self.writes.iter().any(changes)
    }

    /// Returns true if this is a replay of an existing entry, and not a new write or a rollback.
    pub fn is_replay(&self) -> bool {
        matches!(self.state, State::Replaying { .. })
    }

    /// Returns true if this is a replay and some replica has a newer version of the key.
    pub fn is_superseded(&self) -> bool {
        match &self.state {
            // Mutation: `*is_superseded` → `false` fails `whose_rollback`.
            State::Replaying { is_superseded, .. } => *is_superseded,
            State::Writing { .. } | State::RollingBack { .. } => false,
        }
    }

    /// Returns true if this is a replay and at least one live replica has stored the replayed entry.
    ///
    /// The coordinator calls this when the replay turns out to be superseded by a newer entry. A replica that
    /// has stored the outdated entry must not commit it, so the replay is repeated until that replica has a
    /// newer entry too.
    pub fn is_kept(&self, routing: &Routing) -> bool {
        let State::Replaying { kept_by, .. } = &self.state else {
            return false;
        };
        kept_by
            .iter()
            .any(|node| routing.is_owner(node, self.key()))
    }

    /// Restarts a replay that was superseded by a newer entry, so that it is sent to all replicas again. The
    /// replay continues with the new `ticket`. Returns the spare ticket, which the caller must release.
    ///
    /// `committed` is the key's committed entry on this node, if there is one. If that entry is newer than
    /// the replayed entry, it is replicated instead.
    pub fn replay_again(&mut self, ticket: WriteTicket, committed: Option<Entry>) -> WriteTicket {
        if !Arc::ptr_eq(ticket.sequence(), self.ticket.sequence()) {
            // This node was declared down and has rejoined as a new process. The replay belongs to the old
            // process, so it must not continue with a ticket of the new process.
            return ticket;
        }
        // Send the newer entry from here. Its coordinator may use another placement, in which the nodes that
        // hold the replayed entry are not replicas, so those nodes might otherwise never receive it.
        if let Some(entry) = committed
            && entry.version > self.version()
            && let [write] = &mut self.writes[..]
        {
            if entry.version == rollback_of(write.entry.version) {
                write.outcome.is_undone = true;
            }
            // Keep the write id only if the newer entry is the rollback of this write. Any other entry comes
            // from a different write, whose id this node does not know.
            if !write.outcome.is_undone {
                write.id = None;
            }
            write.outcome.version = entry.version;
            write.entry = entry;
            write.replaces = None;
        }
        if let State::Replaying {
            kept_by,
            is_superseded,
        } = &mut self.state
        {
            kept_by.clear();
            *is_superseded = false;
        }
        // Swap tickets to avoid a deadlock. The replay waits for the newer entry, which may arrive only in a
        // rebalance, and that rebalance may be waiting for the old ticket to be released.
        std::mem::replace(&mut self.ticket, ticket)
    }

    /// Stops coordinating the writes without committing them, and returns the ticket. The replicas that hold
    /// the pending writes will replay them.
    pub fn into_ticket(self) -> WriteTicket {
        self.ticket
    }

    /// Ends the writes, which allows the replicas to mark them as committed and to serve them to readers.
    /// Returns the ticket, which the caller must release unless it has another of the same batch.
    pub fn finish(self) -> WriteTicket {
        self.ticket
            .sequence()
            .commit_all(self.writes.iter().map(|write| write.sequence));
        self.ticket
    }
}
