//! `Execution`: writes of one key in progress at this node, with what they hold.

use super::key_writes::KeyWrites;
use crate::store::dedup::deduplicator::Deduplicator;
use crate::store::durable::committer::Receipt;
use crate::store::durable::row::Change;
use crate::store::placement::NodeId;
use crate::store::storage::key_locks::KeyGuard;
use crate::sys::Instant;

/// Writes of one key in progress.
pub(crate) struct Execution {
    pub writes: KeyWrites,
    /// When they are given up. None for a replay and for an unmet condition.
    pub deadline: Option<Instant>,
    /// The indexes of the requests.
    pub indexes: Vec<usize>,
    /// None for a replay.
    pub lock: Option<KeyGuard>,
    /// The version that is on its way to disk here, with its place in the order.
    pub appended: (i64, Receipt),
    /// Of a replay: who coordinated the write, and its number there.
    pub replay_of: Option<(NodeId, i64)>,
}

impl Execution {
    /// Brings what a process that is gone has left unfinished to all owners.
    pub fn replay(writes: KeyWrites, coordinator: NodeId, sequence: i64) -> Execution {
        Execution {
            // What is replayed is here already.
            appended: (writes.version(), Receipt::default()),
            writes,
            deadline: None,
            indexes: Vec::new(),
            lock: None,
            replay_of: Some((coordinator, sequence)),
        }
    }

    /// Tells the owners of a locked key the outcome of the request with that index.
    pub fn of_unmet(writes: KeyWrites, index: usize, lock: KeyGuard) -> Execution {
        Execution {
            appended: Default::default(),
            writes,
            deadline: None,
            indexes: vec![index],
            lock: Some(lock),
            replay_of: None,
        }
    }

    /// Publishes the version that is being written: a copy of another process with a smaller one is
    /// told so, because this one may be undone by what the key had before.
    pub fn publish_version(&self) {
        if let (Some(lock), Some(last)) = (&self.lock, self.writes.last())
            && !self.writes.is_replay()
        {
            lock.set_version(last.version);
        }
    }

    /// A replay does not spread the outcome of a write that was skipped.
    pub fn check_id(&mut self, dedup: &Deduplicator) {
        if self.replay_of.is_some() {
            self.writes
                .drop_id_if(|id, outcome| dedup.was_skipped(id, outcome));
        }
    }

    /// The change of what stays, unless it is on its way to disk already.
    pub fn change(&self) -> Option<Change> {
        let writes = &self.writes;
        let last = writes.writes().last()?;
        let is_new = self.appended.0 != writes.version();
        let write = last.id.map(|id| (id, last.outcome));
        is_new.then(|| Change::write(writes.key(), &last.entry, write))
    }

    /// The caller has been told to ask again.
    pub fn forget_caller(&mut self) {
        self.indexes.clear();
    }
}
