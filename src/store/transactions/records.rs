//! `Records`: creates this process's commit records, and keeps them between rounds.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use crate::base::refusal::StoreError;
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::request::{WriteOutcome, WriteRequest};
use crate::protocol::transactions::{Record, RecordId, Round, Step};
use crate::protocol::types::CALL_TIMEOUT;
use crate::store::cluster::view::View;
use crate::store::intents::cleaner::RECORD_LIFE;
use crate::store::writing::writer::Writer;
use crate::sys::{Instant, Mutex, random_bits};

/// How many names are tried to find one whose primary is this node.
const MAX_NAMES: i64 = 1_000;

/// How long a deletion may take. If it fails, a cleaner deletes the record later.
const DELETION_TIMEOUT: Duration = Duration::from_secs(1);

/// A commit record that no committed intent depends on. If it is dropped, a cleaner deletes it in time.
pub(super) struct OwnRecord {
    id: RecordId,
    key: KeyBytes,
    version: i64,
    /// A cleaner tells the age of a record from its version, which a commit may not advance.
    created: Instant,
    /// The number of the latest round, which may not have committed.
    number: i64,
}

impl OwnRecord {
    pub fn next_round(&mut self) -> Round {
        self.number += 1;
        Round {
            record: self.id,
            number: self.number,
        }
    }
}

/// Shared between threads.
pub(super) struct Records {
    view: Arc<View>,
    writer: Arc<Writer>,
    /// At most as many as rounds have run at once. The lock is held only to add or take records.
    idle: Mutex<Vec<OwnRecord>>,
}

impl Records {
    pub fn new(view: &Arc<View>, writer: &Arc<Writer>) -> Records {
        Records {
            view: view.clone(),
            writer: writer.clone(),
            idle: Mutex::default(),
        }
    }

    /// Returns a record that is stored. It must exist before any intent does, because a missing record means an abort.
    pub fn take(&self) -> Result<OwnRecord, StoreError> {
        let routing = self.view.routing().clone();
        let coordinator = routing.me().generation;
        // Such a record costs no message to reach.
        let is_near = |key: &[u8]| {
            let key = Key::new(key);
            routing.primary(key) == Some(routing.me()) && !routing.is_in_gap(key, None)
        };
        let is_member = routing.current().contains(routing.me());
        while let Some(record) = self.take_idle() {
            if record.id.coordinator == coordinator
                && record.created.elapsed() < RECORD_LIFE / 2
                && (!is_member || is_near(&record.key))
            {
                return Ok(record);
            }
        }
        let first = random_bits() as i64;
        let id = |nth: i64| RecordId {
            coordinator,
            name: first.wrapping_add(nth),
        };
        let near = (0..MAX_NAMES).map(id).find(|id| is_near(&id.key()));
        let id = near.unwrap_or(id(0));
        let mut record = OwnRecord {
            id,
            key: id.key(),
            version: 0,
            created: Instant::now(),
            number: 0,
        };
        self.write(&mut record, Vec::new())?;
        Ok(record)
    }

    fn take_idle(&self) -> Option<OwnRecord> {
        self.idle.lock().pop()
    }

    /// Commits the record's latest round, which has locked `keys`. The result is unmet if the round has been aborted.
    pub fn write(
        &self,
        record: &mut OwnRecord,
        keys: Vec<KeyBytes>,
    ) -> Result<WriteOutcome, StoreError> {
        let number = record.number;
        let value = Record { number, keys }.encode();
        let write = self
            .writer
            // Mutation: `Some(record.version)` → `None` fails `reader_has_aborted`.
            .step(Step::Record, &record.key, Some(value), Some(record.version));
        let outcome = self
            .writer
            .write_all(vec![write], CALL_TIMEOUT)
            .swap_remove(0)?
            .outcome;
        if !outcome.is_unmet {
            record.version = outcome.version;
        }
        Ok(outcome)
    }

    /// Keeps a record for a later round.
    pub fn put_back(&self, record: OwnRecord) {
        self.idle.lock().push(record);
    }

    /// Deletes a record, which tells all nodes that its latest round is aborted.
    pub fn delete(&self, record: &OwnRecord) {
        self.writer
            .write_all(vec![self.deletion(record)], DELETION_TIMEOUT);
    }

    pub fn delete_idle(&self) {
        let idle = mem::take(&mut *self.idle.lock());
        let deletions = idle.iter().map(|record| self.deletion(record));
        self.writer.write_all(deletions.collect(), DELETION_TIMEOUT);
    }

    fn deletion(&self, record: &OwnRecord) -> WriteRequest {
        self.writer
            .step(Step::Record, &record.key, None, Some(record.version))
    }
}
