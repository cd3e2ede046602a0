//! `Resolver`: finds out how the round of an intent has ended, and which entry a reader gets instead of the intent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use log::debug;

use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::placement::Key;
use crate::protocol::transactions::{Intent, Record, RecordId, Round, Step, Verdict};
use crate::protocol::versions::{Entry, written_at};
use crate::store::cluster::view::View;
use crate::store::partitions::guard::PartitionGuard;
use crate::store::replica_reads::{Lookup, Purpose};
use crate::store::writing::writer::Writer;
use crate::sys::Instant;

/// The first and the longest pause between two reads of an intent.
const FIRST_PAUSE: Duration = Duration::from_micros(50);
const LONGEST_PAUSE: Duration = Duration::from_millis(10);

/// The age of an intent up to which its release is left to the coordinator.
const BRIEF: Duration = Duration::from_millis(50);

/// The age of an intent from which a node that waits for it may abort its round.
pub(super) const OVERDUE: Duration = Duration::from_secs(3);

/// The most keys that are read together.
pub(super) const READ_AT_ONCE: usize = 1024;

/// An intent that a node has found.
#[derive(Clone, Copy)]
pub(crate) struct Held<'k> {
    pub key: Key<'k>,
    pub round: Round,
    pub version: i64,
}

impl<'k> Held<'k> {
    pub fn of(key: Key<'k>, entry: Option<&Entry>) -> Option<Held<'k>> {
        Some(Held {
            key,
            round: Intent::of(entry)?.round,
            version: entry?.version,
        })
    }
}

/// Shared between threads.
pub(crate) struct Resolver {
    view: Arc<View>,
    guard: Arc<PartitionGuard>,
    lookup: Arc<Lookup>,
    writer: Arc<Writer>,
    /// The number of reads that have had to wait for a transaction.
    pub waits: AtomicU64,
}

impl Resolver {
    pub fn new(
        view: &Arc<View>,
        guard: &Arc<PartitionGuard>,
        lookup: &Arc<Lookup>,
        writer: &Arc<Writer>,
    ) -> Arc<Resolver> {
        Arc::new(Resolver {
            view: view.clone(),
            guard: guard.clone(),
            lookup: lookup.clone(),
            writer: writer.clone(),
            waits: AtomicU64::default(),
        })
    }

    /// Replaces each intent among the `entries` of `keys` by an entry that its key has had since it was read.
    ///
    /// # Errors
    /// Fails if a round cannot be ended before the deadline.
    pub fn resolve(
        &self,
        keys: &[Key<'_>],
        entries: &mut [Option<Entry>],
        purpose: Purpose,
        deadline: Instant,
    ) -> Result<(), StoreError> {
        let held = |index: usize| Some((index, Held::of(keys[index], entries[index].as_ref())?));
        let mut open = Vec::from_iter((0..keys.len()).filter_map(held));
        if open.is_empty() {
            return Ok(());
        }
        self.waits.fetch_add(1, Relaxed);
        let mut pause = FIRST_PAUSE;
        while !open.is_empty() {
            if Instant::now() >= deadline || self.view.is_stopped() {
                return Err(RefusalKind::Unavailable
                    .because("a transaction has not released the key in time; try again later"));
            }
            let late = open.iter().filter(|(_, held)| self.is_older(held, BRIEF));
            let late = Vec::from_iter(late.map(|(_, held)| *held));
            let verdicts = self.end(&late, OVERDUE, deadline)?;
            if verdicts.is_empty() {
                self.view.rest(pause);
                pause = LONGEST_PAUSE.min(2 * pause);
            }
            let open_keys = Vec::from_iter(open.iter().map(|(_, held)| held.key));
            let mut still_open = Vec::new();
            self.read_each(&open_keys, purpose, deadline, |nth, entry| {
                let (index, held) = open[nth];
                let Some(intent) = Intent::of(entry.as_ref()) else {
                    entries[index] = entry;
                    return;
                };
                // Mutation: `intent.round != held.round` → `true` fails `once_another_has_shown`.
                if intent.round != held.round {
                    // The key has had this entry between the two rounds. So a busy key cannot starve its readers.
                    entries[index] = intent.old_entry(held.key.bytes);
                } else {
                    still_open.push((index, held));
                }
            })?;
            open = still_open;
        }
        Ok(())
    }

    /// Reads the stored entries of `keys`, intents included, and passes each to `visit` with its index.
    ///
    /// # Errors
    /// Fails if no replica of a key answers in time, or if absent members may hold its real entry.
    pub fn read_each(
        &self,
        keys: &[Key<'_>],
        purpose: Purpose,
        deadline: Instant,
        mut visit: impl FnMut(usize, Option<Entry>),
    ) -> Result<(), StoreError> {
        let (hidden, mut next) = (&self.guard.hidden, 0);
        while next < keys.len() {
            let part = &keys[next..keys.len().min(next + READ_AT_ONCE)];
            let returns = self.view.routing().returns;
            let entries = self.lookup.read_first(part, deadline, purpose)?;
            let mut found = part.iter().zip(&entries);
            if let Some((key, entry)) =
                found.find(|(key, entry)| hidden.check_entry(**key, entry.as_ref()).is_err())
            {
                hidden.wait_for_entry(*key, entry.as_ref(), deadline)?;
            } else if returns == self.view.routing().returns {
                for entry in entries {
                    visit(next, entry);
                    next += 1;
                }
            }
        }
        Ok(())
    }

    pub(super) fn read(
        &self,
        key: Key<'_>,
        deadline: Instant,
    ) -> Result<Option<Entry>, StoreError> {
        let mut found = None;
        self.read_each(&[key], Purpose::Value, deadline, |_, entry| found = entry)?;
        Ok(found)
    }

    /// Releases the `intents` whose rounds have a verdict, and returns these verdicts. It first aborts the
    /// undecided rounds whose intents are older than `patience`.
    pub(super) fn end(
        &self,
        intents: &[Held<'_>],
        patience: Duration,
        deadline: Instant,
    ) -> Result<BTreeMap<Round, Verdict>, StoreError> {
        let (mut verdicts, mut asked) = (BTreeMap::new(), BTreeSet::new());
        for held in intents {
            if asked.insert(held.round)
                && let Some(verdict) =
                    self.verdict(held.round, self.is_older(held, patience), deadline)?
            {
                verdicts.insert(held.round, verdict);
            }
        }
        let releases = intents.iter().filter_map(|held| {
            let verdict = *verdicts.get(&held.round)?;
            Some((held.key.bytes, Step::Release(held.round, verdict)))
        });
        self.release(releases, deadline)?;
        Ok(verdicts)
    }

    /// Takes these steps, and fails unless the intents are gone afterwards.
    fn release<'k>(
        &self,
        steps: impl Iterator<Item = (&'k [u8], Step)>,
        deadline: Instant,
    ) -> Result<(), StoreError> {
        let writes = steps.map(|(key, step)| self.writer.step(step, key, None, None));
        let time = deadline.saturating_duration_since(Instant::now());
        let mut results = self.writer.write_all(writes.collect(), time).into_iter();
        results.try_for_each(|result| result.map(drop).map_err(not_ended))
    }

    /// Returns the verdict of `round`, or None if it is undecided. If `may_abort` is true, it gets one.
    pub fn verdict(
        &self,
        round: Round,
        may_abort: bool,
        deadline: Instant,
    ) -> Result<Option<Verdict>, StoreError> {
        let key = round.record.key();
        loop {
            let entry = self.read(Key::new(&key), deadline)?.unwrap_or_default();
            let number = entry.value.as_deref().and_then(Record::number_of);
            if number == Some(round.number) {
                // Mutation: `Verdict::Committed` → `Verdict::Aborted` fails `dead_coordinator`.
                return Ok(Some(Verdict::Committed));
            } else if number.is_none_or(|number| number > round.number) {
                return Ok(Some(Verdict::Aborted));
            } else if may_abort {
                self.delete_record(round.record, entry.version, deadline)?;
            } else {
                return Ok(None);
            }
        }
    }

    /// Deletes a commit record unless its version has changed.
    pub(super) fn delete_record(
        &self,
        record: RecordId,
        version: i64,
        deadline: Instant,
    ) -> Result<(), StoreError> {
        let write = self
            .writer
            .step(Step::Record, &record.key(), None, Some(version));
        let time = deadline.saturating_duration_since(Instant::now());
        let result = self.writer.write_all(vec![write], time).swap_remove(0);
        result.map(drop).map_err(not_ended)
    }

    /// Returns true if an intent is older than `age`, or its coordinator is gone.
    pub(super) fn is_older(&self, held: &Held<'_>, age: Duration) -> bool {
        self.is_abandoned(held.round.record, held.version, age)
    }

    /// Returns true if the entry with `version` is older than `age`, or the coordinator of `record` is gone. A wrong
    /// answer costs only a retry, so a version from a clock that was far ahead counts as old.
    pub(super) fn is_abandoned(&self, record: RecordId, version: i64, age: Duration) -> bool {
        let routing = self.view.routing();
        let mut members = routing.active_members();
        u128::from(self.view.node.time().abs_diff(written_at(version))) >= age.as_millis()
            || !members.any(|member| member.generation == record.coordinator)
    }
}

/// Turns the failure of a step into the error for a caller whose own write, if any, has not begun.
fn not_ended(error: StoreError) -> StoreError {
    debug!("cannot end a transaction: {error}");
    RefusalKind::Unavailable.because(
        "an unfinished transaction holds the key, and cannot be ended at present; try again later",
    )
}
