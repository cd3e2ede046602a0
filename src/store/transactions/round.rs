//! One attempt to commit: lock, validate, decide and release.

use std::sync::atomic::Ordering::Relaxed;

use log::debug;

use super::Transactions;
use super::records::OwnRecord;
use crate::base::refusal::{MAY_HAVE_TAKEN_EFFECT, NOT_IN_TIME, RefusalKind, StoreError};
use crate::protocol::features::Feature;
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::request::{WriteId, WriteRequest};
use crate::protocol::transactions::{MAX_WRITTEN_KEYS, Record, Round, Step, Verdict};
use crate::protocol::types::{CALL_TIMEOUT, call_deadline};
use crate::protocol::updates::Update;
use crate::protocol::versions::Entry;
use crate::store::replica_reads::Purpose;
use crate::store::writing::writer::Written;
use crate::sys::Instant;

/// A key that a transaction has read and does not write.
#[derive(Debug, Clone)]
pub(crate) struct Seen {
    pub key: KeyBytes,
    /// The version of the key's entry, or 0 if it had none.
    pub version: i64,
}

impl Seen {
    pub fn of(key: &[u8], entry: Option<&Entry>) -> Seen {
        Seen {
            key: key.into(),
            version: entry.map_or(0, |entry| entry.version),
        }
    }
}

/// How a round has ended, if it has not failed.
pub(super) enum Ending {
    Committed,
    /// Nothing has changed, but another round may succeed.
    Lost(Loss),
}

#[derive(Default)]
pub(super) struct Loss {
    /// The keys at which other writers have got in the way.
    pub contested: Vec<KeyBytes>,
    /// The keys that the round has locked and restored, with their new versions.
    pub restored: Vec<(KeyBytes, i64)>,
}

/// A written key during a round.
struct Locked {
    key: KeyBytes,
    result: Written,
}

impl Locked {
    fn intent_version(&self) -> Option<i64> {
        let outcome = self.result.as_ref().ok()?.outcome;
        (!outcome.is_unmet).then_some(outcome.version)
    }

    fn is_in_doubt(&self) -> bool {
        self.result
            .as_ref()
            .is_err_and(StoreError::may_have_taken_effect)
    }
}

impl Transactions {
    /// Runs a round, which commits only if it has its locks by `deadline`. `next_id` numbers its writes.
    /// `keeps_tombstones` says whether all tombstones still exist that have been written since the reads began.
    pub(super) fn run_round(
        &self,
        seen: &[Seen],
        mut writes: Vec<WriteRequest>,
        deadline: Instant,
        mut next_id: impl FnMut() -> WriteId,
        keeps_tombstones: impl Fn() -> bool,
    ) -> Result<Ending, StoreError> {
        self.check_size(&writes)?;
        self.view.require(Feature::Transactions)?;
        let mut record = self.records.take().map_err(unchanged)?;
        let round = record.next_round();
        let keys = Vec::from_iter(writes.iter().map(|write| write.key.clone()));
        // Mutation: `&mut writes` → `{ writes.iter_mut().for_each(|it| it.condition = None); &mut writes }`
        // fails `of_rival_nodes`.
        for write in &mut writes {
            (write.update, write.id) = (Some(Update::Step(Step::Lock(round))), next_id());
        }
        let results = self.writer.write_all(writes, CALL_TIMEOUT);
        let locks = keys.iter().cloned().zip(results);
        let locks = Vec::from_iter(locks.map(|(key, result)| Locked { key, result }));

        match self.check_locks(seen, &locks, keeps_tombstones) {
            // Mutation: `Instant::now() < deadline` → `true` fails `outlasted_the_receipt`.
            Ok(contested) if contested.is_empty() && Instant::now() < deadline => (),
            failed => {
                let restored = self.abort(round, &locks, Some(record), next_id);
                let contested = failed.map_err(unchanged)?;
                return Ok(Ending::Lost(Loss {
                    contested,
                    restored,
                }));
            }
        }
        match self.records.write(&mut record, keys) {
            Ok(outcome) if !outcome.is_unmet => (),
            Err(e) if e.may_have_taken_effect() => return Err(outcome_unknown()),
            failed => {
                let restored = self.abort(round, &locks, None, next_id);
                failed?;
                return Ok(Ending::Lost(Loss {
                    restored,
                    ..Loss::default()
                }));
            }
        }
        self.commits.fetch_add(1, Relaxed);
        let released = self.release(round, Verdict::Committed, locks.iter(), next_id);
        // An intent that is left needs the record to keep this round's number.
        // Mutation: `released.iter().all(Result::is_ok)` → `true` fails `record_is_not_used_again`.
        if released.iter().all(Result::is_ok) {
            self.records.put_back(record);
        }
        Ok(Ending::Committed)
    }

    fn check_size(&self, writes: &[WriteRequest]) -> Result<(), StoreError> {
        let (count, max_bytes) = (writes.len(), self.view.max_stored());
        let bytes = Record::encoded_len(writes.iter().map(|write| &write.key[..]));
        if count > MAX_WRITTEN_KEYS || bytes > max_bytes {
            return Err(RefusalKind::OverLimit.because(format!(
                "the transaction writes {count} keys whose names take {bytes} bytes, but at most {MAX_WRITTEN_KEYS} \
                 keys and {max_bytes} bytes are accepted"
            )));
        }
        writes
            .iter()
            .try_for_each(|write| self.writer.check_writes([write]))
    }

    /// Returns the keys that could not be locked, or else those that fail the validation.
    fn check_locks(
        &self,
        seen: &[Seen],
        locks: &[Locked],
        keeps_tombstones: impl Fn() -> bool,
    ) -> Result<Vec<KeyBytes>, StoreError> {
        let (mut expected, mut unmet) = (Vec::with_capacity(seen.len() + locks.len()), Vec::new());
        for locked in locks {
            locked.result.as_ref().map_err(StoreError::clone)?;
            let key = locked.key.clone();
            match locked.intent_version() {
                Some(version) => expected.push(Seen { key, version }),
                None => unmet.push(key),
            }
        }
        if !unmet.is_empty() {
            return Ok(unmet);
        }
        // Mutation: `expected.extend_from_slice(seen)` → `()` fails `of_rival_nodes`.
        expected.extend_from_slice(seen);
        self.changed_keys(&expected, keeps_tombstones)
    }

    /// Reads the keys again, and returns those that may have changed since they were seen.
    pub(super) fn changed_keys(
        &self,
        seen: &[Seen],
        keeps_tombstones: impl Fn() -> bool,
    ) -> Result<Vec<KeyBytes>, StoreError> {
        // Each replica drops a tombstone in its own time. If this one disagrees, the first read came from the primary.
        let differing = self.differing(Vec::from_iter(seen), Purpose::Value)?;
        let mut changed = self.differing(differing, Purpose::Transaction)?;
        // Without its tombstone, a key that was created and deleted again looks as if it had never had an entry.
        if !keeps_tombstones() {
            changed.extend(seen.iter().filter(|seen| seen.version == 0));
        }
        Ok(Vec::from_iter(
            changed.into_iter().map(|seen| seen.key.clone()),
        ))
    }

    fn differing<'s>(
        &self,
        seen: Vec<&'s Seen>,
        purpose: Purpose,
    ) -> Result<Vec<&'s Seen>, StoreError> {
        let keys = Vec::from_iter(seen.iter().map(|seen| Key::new(&seen.key)));
        let mut differing = Vec::new();
        self.resolver
            .read_each(&keys, purpose, call_deadline(), |nth, entry| {
                // The intent of another round differs too, because that round may have taken effect already.
                if entry.map_or(0, |entry| entry.version) != seen[nth].version {
                    differing.push(seen[nth]);
                }
            })?;
        Ok(differing)
    }

    /// Gives the locked keys their old values back, and returns their new versions.
    fn abort(
        &self,
        round: Round,
        locks: &[Locked],
        record: Option<OwnRecord>,
        next_id: impl FnMut() -> WriteId,
    ) -> Vec<(KeyBytes, i64)> {
        // A lock that has timed out may still arrive, and its primary is unlikely to take a release now.
        let is_in_doubt = locks.iter().any(Locked::is_in_doubt);
        let held = || {
            locks
                .iter()
                .filter(|locked| locked.intent_version().is_some())
        };
        let released = self.release(round, Verdict::Aborted, held(), next_id);
        match record {
            Some(record) if is_in_doubt || released.iter().any(Result::is_err) => {
                self.records.delete(&record)
            }
            Some(record) => self.records.put_back(record),
            None => (),
        }
        let restored = held().zip(released).filter_map(|(locked, released)| {
            let outcome = released.ok()?.outcome;
            (!outcome.is_unmet).then(|| (locked.key.clone(), outcome.version))
        });
        restored.collect()
    }

    fn release<'l>(
        &self,
        round: Round,
        verdict: Verdict,
        locks: impl Iterator<Item = &'l Locked>,
        mut next_id: impl FnMut() -> WriteId,
    ) -> Vec<Written> {
        let writes = locks.map(|locked| WriteRequest {
            id: next_id(),
            ..self
                .writer
                .step(Step::Release(round, verdict), &locked.key, None, None)
        });
        self.writer.write_all(writes.collect(), CALL_TIMEOUT)
    }
}

fn outcome_unknown() -> StoreError {
    RefusalKind::OutcomeUnknown.because(format!(
        "the result of the commit is unknown; the transaction {MAY_HAVE_TAKEN_EFFECT}, as a whole"
    ))
}

/// Returns the error for a transaction that has failed before its commit, and has therefore changed nothing.
fn unchanged(error: StoreError) -> StoreError {
    if !error.may_have_taken_effect() {
        return error;
    }
    debug!("a transaction is aborted, because one of its steps has no result: {error}");
    RefusalKind::Unavailable.because(format!(
        "the replicas of a key {NOT_IN_TIME}; the transaction has changed nothing"
    ))
}
