//! `Transaction`: the attempts of one caller to commit, and what makes sure that one of them succeeds.
//!
//! | attempt | takes [turns](crate::store::writing::turns) for |
//! |---|---|
//! | the first two | the first of its keys at which this node has recently lost, if there is one |
//! | all later ones | all its keys, exclusively |
//!
//! One turn is enough among transactions that share their busy keys, which is the usual case.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::Duration;

use super::Transactions;
use super::round::{Ending, Loss, Seen};
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::placement::{KeyBytes, ProcessId};
use crate::protocol::request::{Condition, WriteId, WriteRequest};
use crate::protocol::types::{CALL_TIMEOUT, TOMBSTONE_LIFE};
use crate::store::writing::turns::Turn;
use crate::sys::{Instant, Mutex};

/// The number of lost attempts after which a transaction excludes other writers.
const MAX_LOSSES: u32 = 2;

/// The time that a turn allows in addition to twice the time of the previous attempt.
const SPARE_TIME: Duration = Duration::from_millis(250);

/// How long after the deadline an attempt may still commit. Its caller may have sent it elsewhere in the meantime.
const MAX_OVERTIME: Duration = Duration::from_secs(20);

/// How long a key counts as busy after a loss, and how many keys do so at most.
const BUSY_TIME: Duration = Duration::from_secs(1);
const MAX_BUSY_KEYS: usize = 1024;

/// The keys at which this node's transactions have lost, and when. The lock is held only briefly.
#[derive(Default)]
pub(super) struct BusyKeys(Mutex<BTreeMap<KeyBytes, Instant>>);

impl BusyKeys {
    fn add(&self, keys: &[KeyBytes]) {
        let (mut busy, now) = (self.0.lock(), Instant::now());
        busy.retain(|_, at| now - *at < BUSY_TIME);
        let room = MAX_BUSY_KEYS - busy.len();
        busy.extend(keys.iter().take(room).map(|key| (key.clone(), now)));
    }

    fn first_of<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> Option<KeyBytes> {
        let mut busy = self.0.lock();
        let first = keys.filter(|key| busy.contains_key(*key)).min()?;
        if busy[first].elapsed() < BUSY_TIME {
            return Some(first.into());
        }
        busy.retain(|_, at| at.elapsed() < BUSY_TIME);
        None
    }
}

/// The result of an attempt that has not failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Committed,
    /// Another writer has got in the way, and nothing has changed. The caller must begin again.
    Conflict,
}

/// Call [`begin`](Transaction::begin), read the keys, and call [`commit`](Transaction::commit). Repeat all three after
/// a conflict. All methods may block.
pub(crate) struct Transaction<'a> {
    transactions: &'a Transactions,
    deadline: Instant,
    losses: u32,
    /// When the current attempt began to read, and as which process.
    began: (Instant, ProcessId),
    /// How long the previous attempt took.
    duration: Duration,
    /// The keys of the previous attempt.
    keys: Vec<KeyBytes>,
    /// The id of the attempt's next write. The attempt's turns name its origin.
    next_id: WriteId,
    /// The keys whose turns no write has ended.
    turns: Vec<KeyBytes>,
    /// The version to which a lost attempt has restored each key, and the version that the key had before.
    restored: BTreeMap<KeyBytes, (i64, i64)>,
    holds_tombstones: bool,
}

impl<'a> Transaction<'a> {
    /// No attempt begins after `deadline`.
    pub fn new(transactions: &'a Transactions, deadline: Instant) -> Transaction<'a> {
        Transaction {
            transactions,
            deadline,
            losses: 0,
            began: (Instant::now(), transactions.view.routing().me().clone()),
            duration: Duration::ZERO,
            keys: Vec::new(),
            next_id: WriteId::UNASSIGNED,
            turns: Vec::new(),
            restored: BTreeMap::new(),
            holds_tombstones: false,
        }
    }

    /// Begins an attempt that is expected to use `keys`.
    ///
    /// # Errors
    /// Fails if an attempt has been lost and the deadline has passed.
    pub fn begin<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) -> Result<(), StoreError> {
        let transactions = self.transactions;
        self.end_turns();
        if self.losses > 0 && (Instant::now() >= self.deadline || transactions.view.is_stopped()) {
            return Err(RefusalKind::Unavailable.because(
                "other writers have kept changing the keys of the transaction, which has changed nothing; try again",
            ));
        }
        // Something other than a rival is in the way, such as a snapshot that is being taken.
        if self.losses > MAX_LOSSES + 1 {
            transactions.view.pause();
        }
        let (is_exclusive, previous) = (self.losses >= MAX_LOSSES, mem::take(&mut self.keys));
        self.turns = if is_exclusive {
            keys.map(KeyBytes::from).chain(previous).collect()
        } else {
            let keys = keys
                .map(|key| key as &[u8])
                .chain(previous.iter().map(|key| &key[..]));
            Vec::from_iter(transactions.busy_keys.first_of(keys))
        };
        self.next_id = WriteId::UNASSIGNED;
        if !self.turns.is_empty() {
            self.next_id = transactions.writer.ids.next();
            let turn = Turn {
                write: self.next_id,
                length: 2 * self.duration + SPARE_TIME,
                is_exclusive,
            };
            transactions.turn_taker.take_all(&self.turns, turn);
        }
        self.began = (Instant::now(), transactions.view.routing().me().clone());
        Ok(())
    }

    /// Returns the version that `key` would have instead of `version`, if no attempt had locked and restored it.
    pub fn version_without_attempts(&self, key: &[u8], version: i64) -> i64 {
        match self.restored.get(key) {
            Some((restored, original)) if *restored == version => *original,
            _ => version,
        }
    }

    /// Makes `writes` at an instant at which the keys in `seen` are unchanged, and the conditions of the writes hold.
    /// All keys must be distinct, and the writes must not be updates.
    ///
    /// # Errors
    /// After an error, either all writes have taken effect or none. Only an unknown outcome allows the former.
    pub fn commit(
        &mut self,
        seen: &[Seen],
        mut writes: Vec<WriteRequest>,
    ) -> Result<Outcome, StoreError> {
        let transactions = self.transactions;
        let written = Vec::from_iter(
            writes
                .iter()
                .map(|write| (write.key.clone(), write.condition)),
        );
        let mut id = self.next_id;
        let mut next_id = || {
            if id != WriteId::UNASSIGNED {
                id.number = id.number.wrapping_add(1);
            }
            id
        };
        let keeps_tombstones = || self.keeps_tombstones();
        let ending = match (seen, &mut writes[..]) {
            ([] | [_], []) => Ending::Committed,
            ([], [write]) => {
                write.id = next_id();
                self.write_alone(writes)?
            }
            // Mutation: `seen` → `&seen[..0]` fails `of_rival_nodes`.
            (_, []) => match transactions.changed_keys(seen, keeps_tombstones)? {
                contested if contested.is_empty() => Ending::Committed,
                contested => Ending::Lost(Loss {
                    contested,
                    ..Loss::default()
                }),
            },
            _ => transactions.run_round(
                seen,
                writes,
                self.deadline + MAX_OVERTIME,
                next_id,
                keeps_tombstones,
            )?,
        };
        match ending {
            Ending::Committed => {
                if !self.turns.is_empty() {
                    let written = BTreeSet::from_iter(written.iter().map(|(key, _)| key));
                    self.turns.retain(|key| !written.contains(key));
                }
                Ok(Outcome::Committed)
            }
            Ending::Lost(loss) => {
                self.on_lost(loss, seen, written);
                Ok(Outcome::Conflict)
            }
        }
    }

    fn write_alone(&self, write: Vec<WriteRequest>) -> Result<Ending, StoreError> {
        let contested = vec![write[0].key.clone()];
        let mut results = self.transactions.writer.write_all(write, CALL_TIMEOUT);
        let outcome = results.swap_remove(0)?.outcome;
        Ok(if outcome.is_unmet {
            Ending::Lost(Loss {
                contested,
                ..Loss::default()
            })
        } else {
            Ending::Committed
        })
    }

    fn on_lost(&mut self, loss: Loss, seen: &[Seen], written: Vec<(KeyBytes, Option<Condition>)>) {
        let transactions = self.transactions;
        transactions.conflicts.fetch_add(1, Relaxed);
        transactions.busy_keys.add(&loss.contested);
        let conditions = BTreeMap::from_iter(written);
        for (key, restored) in loss.restored {
            let before = match conditions[&key] {
                Some(Condition::Version(version)) => version,
                Some(Condition::NoEntry) => 0,
                _ => continue,
            };
            let original = self.version_without_attempts(&key, before);
            self.restored.insert(key, (restored, original));
        }
        self.keys = seen
            .iter()
            .map(|seen| seen.key.clone())
            .chain(conditions.into_keys())
            .collect();
        (self.losses, self.duration) = (self.losses + 1, self.began.0.elapsed());
        if self.duration >= TOMBSTONE_LIFE && !mem::replace(&mut self.holds_tombstones, true) {
            transactions.view.tombstone_holds.fetch_add(1, SeqCst);
        }
    }

    /// Returns true if all tombstones still exist that have been written since the attempt began.
    fn keeps_tombstones(&self) -> bool {
        let ((began, me), routing) = (&self.began, self.transactions.view.routing());
        // Only a member is asked before tombstones are dropped.
        let is_asked = routing.me() == me && routing.current().contains(me);
        began.elapsed() < TOMBSTONE_LIFE || (self.holds_tombstones && is_asked)
    }

    fn end_turns(&mut self) {
        let keys = mem::take(&mut self.turns);
        self.transactions
            .turn_taker
            .give_up_all(&keys, self.next_id);
    }
}

impl Drop for Transaction<'_> {
    fn drop(&mut self) {
        self.end_turns();
        if self.holds_tombstones {
            self.transactions.view.tombstone_holds.fetch_sub(1, SeqCst);
        }
    }
}
