//! `Execution`: the writes of one key that this node is coordinating, together with their lock, their
//! deadline and the requests that wait for them.

use std::borrow::Borrow;

use smallvec::SmallVec;

use super::key_writes::KeyWrites;
use crate::protocol::placement::ProcessId;
use crate::store::dedup::deduplicator::Deduplicator;
use crate::store::dedup::result_cache::ResultCache;
use crate::store::durable::committer::Receipt;
use crate::store::durable::row::RowWrite;
use crate::store::rebalance::WriteTicket;
use crate::store::replicated_write::PendingWrite;
use crate::store::storage::key_locks::{KeyGuard, LockTable};
use crate::sys::Instant;

/// The positions of one key's requests in a batch. There is nearly always just one.
pub(crate) type Indexes = SmallVec<usize, 2>;

/// The writes of one key that this node is coordinating. Dropping an execution unlocks the key.
pub(crate) struct Execution {
    pub writes: KeyWrites,
    /// The deadline after which the coordinator tries to roll the writes back. It is None if there is nothing
    /// to roll back, because the execution only resends an entry (a replay) or reports an unmet condition.
    pub deadline: Option<Instant>,
    /// For each id of the writes, the index of its request in the primary's batch. Empty if no caller waits.
    pub indexes: Indexes,
    /// False while nobody can retry any of the writes, so that their results need not be cached.
    pub is_cached: bool,
    /// The key's version in this node's table when the writes were last checked for their commit, if that matters.
    pub own_version: i64,
    /// The lock on the key. It is None if this node is completing (replaying) a dead coordinator's write.
    pub lock: Option<KeyGuard>,
    /// The entry that was last queued for this node's disk.
    pub appended: Appended,
    /// Set if this node is completing (replaying) a dead coordinator's write. It holds that coordinator and
    /// the sequence number that the coordinator gave the write.
    pub replay_of: Option<(ProcessId, i64)>,
}

/// Identifies an entry that has been queued for this node's disk.
#[derive(Default)]
pub(crate) struct Appended {
    /// The version of the entry, or 0 if no entry has been queued.
    pub version: i64,
    /// The position in the disk's queue that the coordinator must wait for.
    pub receipt: Receipt,
}

impl Borrow<WriteTicket> for Execution {
    fn borrow(&self) -> &WriteTicket {
        self.writes.ticket()
    }
}

impl Execution {
    /// Creates an execution that has no deadline, no waiting requests and no lock.
    pub fn of(writes: KeyWrites) -> Execution {
        Execution {
            writes,
            deadline: None,
            indexes: Indexes::new(),
            is_cached: true,
            own_version: 0,
            lock: None,
            appended: Appended::default(),
            replay_of: None,
        }
    }

    /// Creates an execution that completes (replays) a pending write of `coordinator`, which is gone.
    /// `sequence` is the number that the coordinator gave the write.
    pub fn replay(writes: KeyWrites, coordinator: ProcessId, sequence: i64) -> Execution {
        Execution {
            // This node queued the entry for its disk when it received the write as a replica.
            appended: Appended {
                version: writes.version(),
                receipt: Receipt::default(),
            },
            replay_of: Some((coordinator, sequence)),
            ..Execution::of(writes)
        }
    }

    /// Stores the version that is being written in the key's lock, where `ReplicaReceiver` can see it.
    ///
    /// The receiver then rejects older writes from other coordinators. If it accepted such a write, a
    /// rollback of this execution could overwrite that write with the previous value.
    pub fn publish_version(&self, locks: &mut LockTable<'_>) {
        if let Some(lock) = &self.lock
            && let Some(last) = self.writes.last()
            && !self.writes.is_replay()
        {
            locks.set_version(lock, last.version);
        }
    }

    /// Removes the write id from a replay (the resending of a dead primary's write) if a newer primary has
    /// skipped the write, which means that it replaced the previous entry without knowing of the write.
    ///
    /// A skipped write never takes effect, so its retry must be executed. If the replay carried the id, the
    /// replicas would cache a success and would answer the retry from the cache.
    pub fn drop_id_if_skipped(&mut self, dedup: &Deduplicator) {
        if self.replay_of.is_some() {
            self.writes
                // Mutation: `dedup.was_skipped(id, outcome)` → `false` fails `a_late_replay`.
                .drop_id_if(|id, outcome| dedup.was_skipped(id, outcome));
        }
    }

    /// Returns the row to store on disk for the last write, or `None` if that row is already queued.
    pub fn unsaved_row_write(&self) -> Option<RowWrite> {
        let last = self.writes.writes().last()?;
        // Compare versions, because a write that was given a new version or rolled back must be saved again.
        if self.appended.version == last.entry.version {
            return None;
        }
        let result = last.id.map(|id| (id, last.outcome));
        Some(RowWrite::write(self.writes.key(), &last.entry, result))
    }

    /// Detaches the writes from their requests. The callers are told to retry, and a retry finds the result
    /// by the write's id.
    pub fn detach_requests(&mut self, cache: &ResultCache, now_ms: u64) {
        self.indexes.clear();
        self.is_cached = true;
        // The only attempt of a write has not been marked as running yet.
        for id in self.writes.writes().iter().flat_map(PendingWrite::ids) {
            cache.begin(id, self.writes.key().point, now_ms);
        }
    }
}
