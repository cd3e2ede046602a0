//! `Batch`: runs operations on the store. The operations of one key take effect in order, and different keys proceed
//! together. A batch never waits. It returns what it [needs](Need), and continues when it has the answer.
//!
//! A batch runs in rounds. In each round every key takes one step, and all steps share one read and one write
//! of the store. A step is one of these:
//!
//! * A **direct write**, if the store has an operation that does the job. Consecutive plain `SET`s or increments
//!   of a key become one write, because nobody can tell whether the states between them ever existed.
//! * A **read**, after which the key's next operations are applied to the entry until one changes it. The new
//!   entry is written on the condition that the key still has the entry that was read. If it does not, that
//!   operation is tried again in the next round.
//!
//! Time passes between two steps, which matters for `SET k 0 EX 1 NX` followed by `INCR k`: if the value expired
//! in between, the increment would create a counter that never expires. Such operations are *joined*. They are
//! applied to the entry at one instant and share one write, like a transaction.

use std::mem;
use std::time::Duration;

use smallvec::SmallVec;

use super::operation::{Expiry, Operation, Set, SetIf, SetReply, State};
use super::reply::{MAX_WORKING_BYTES, OK, Reply, TOO_MUCH_DATA};
use super::syntax::KeyOperation;
use super::writes::{Acknowledgement, client_write, direct_write};
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::placement::KeyBytes;
use crate::protocol::request::{Condition, Executed, Terms};
use crate::store::access::{ClientWrite, OPERATION_TIMEOUT};
use crate::store::store::Store;
use crate::store::{Entry, Value};
use crate::sys::{Instant, random_bits};

/// About the most bytes that an event loop handles for one connection before it turns to the next.
pub(super) const TURN_BYTES: usize = 128 * 1024;

/// The most keys that are read at once. The memory limit is checked between two reads.
const KEYS_PER_READ: usize = 128;

/// A round reads no further keys once it has read this many bytes. They wait for the next round.
const BYTES_PER_ROUND: usize = 64 * 1024 * 1024;

/// The longest pause after the first conflict with another writer. It doubles with each further conflict.
const FIRST_PAUSE: Duration = Duration::from_micros(250);
const MAX_DOUBLINGS: u32 = 7;

const CONTENDED: Reply =
    Reply::error("TRYAGAIN other clients kept changing the key, so the command was not executed");
const NOT_EXECUTED: Reply = Reply::error(
    "TRYAGAIN the command was not executed, because an earlier command for its key has failed",
);

/// What a step of a connection may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effort {
    /// Other connections may be waiting for the thread, so it must neither block nor compute for long.
    Brief,
    Unlimited,
}

/// What a connection needs before it can continue.
pub(super) enum Need {
    /// The entries of these keys, by this deadline.
    Read(Vec<KeyBytes>, Instant),
    Write(Vec<ClientWrite>),
    Pause(Duration),
    Worker,
}

/// What the store has returned for a [`Need`].
pub(super) enum Answer {
    Read(Result<Vec<Option<Entry>>, StoreError>),
    Written(Vec<Result<Executed, StoreError>>),
}

/// The operations of one key.
struct Lane {
    /// The positions of the operations in the batch.
    indexes: SmallVec<[usize; 2]>,
    /// How many of them have their reply.
    done: usize,
    /// False once a write for several operations has been refused, because some of them may still succeed.
    may_merge: bool,
    /// When the next operation first lost against another writer, and how often it has lost.
    conflicts: Option<(Instant, u32)>,
}

impl Lane {
    fn waiting(&self) -> &[usize] {
        &self.indexes[self.done..]
    }
}

/// What a lane's write in the present round stands for.
enum Step {
    /// A direct write for this many operations.
    Direct(usize, Acknowledgement),
    /// The conditional write of the operations that have these replies if the condition is met.
    Conditional(Vec<Reply>),
}

/// A round in progress. Each lane is either in `writing` or in `reading`.
#[derive(Default)]
struct Round {
    writing: Vec<(Lane, Step)>,
    /// The writes of the lanes in `writing`, until they are handed to the store.
    writes: Vec<ClientWrite>,
    reading: Vec<Lane>,
    /// The entries that have been read for the first lanes in `reading`.
    entries: Vec<Result<Option<Entry>, Reply>>,
}

pub(super) struct Batch {
    operations: Vec<KeyOperation>,
    /// The lanes that wait for the next round.
    lanes: Vec<Lane>,
    round: Round,
    /// The pause before the next round.
    pause: Option<Duration>,
    replies: Vec<Reply>,
    /// The size of the values that the replies of earlier rounds keep in memory.
    reply_bytes: usize,
    /// The same, plus the size of the values that the present round has read and computed.
    working_bytes: usize,
}

impl Batch {
    pub fn new(operations: Vec<KeyOperation>) -> Batch {
        let key_of = |index: &usize| &operations[*index].0[..];
        let mut by_key: SmallVec<[usize; 16]> = (0..operations.len()).collect();
        by_key.sort_by_key(key_of);
        let mut lanes = Vec::with_capacity(operations.len());
        for indexes in by_key.chunk_by(|one, next| key_of(one) == key_of(next)) {
            lanes.push(Lane {
                indexes: SmallVec::from_slice(indexes),
                done: 0,
                may_merge: true,
                conflicts: None,
            });
        }
        Batch {
            replies: vec![NOT_EXECUTED; operations.len()],
            operations,
            lanes,
            round: Round::default(),
            pause: None,
            reply_bytes: 0,
            working_bytes: 0,
        }
    }

    /// Continues until the batch needs something. Returns None once every operation has its reply.
    pub fn advance(&mut self, store: &Store, effort: Effort) -> Option<Need> {
        if let Some(pause) = self.pause.take() {
            return Some(Need::Pause(pause));
        }
        while !self.lanes.is_empty() || !self.round.reading.is_empty() {
            if !self.lanes.is_empty() {
                self.begin_round(store);
            }
            if let Some(keys) = self.keys_to_read() {
                return Some(Need::Read(keys, Instant::now() + OPERATION_TIMEOUT));
            }
            if effort == Effort::Brief && self.cost_of_applying() > TURN_BYTES {
                return Some(Need::Worker);
            }
            self.apply_to_entries(store);
            if !self.round.writes.is_empty() {
                return Some(Need::Write(mem::take(&mut self.round.writes)));
            }
        }
        None
    }

    /// Takes the answer to the last need.
    pub fn accept(&mut self, answer: Answer) {
        match answer {
            Answer::Read(Ok(entries)) => {
                self.working_bytes += entries
                    .iter()
                    .flatten()
                    .map(Entry::value_len)
                    .sum::<usize>();
                self.round.entries.extend(entries.into_iter().map(Ok));
            }
            // The other keys are not tried, because each attempt could take until its timeout.
            Answer::Read(Err(error)) => self.fail_reads(error.into()),
            Answer::Written(results) => {
                for ((mut lane, step), result) in
                    mem::take(&mut self.round.writing).into_iter().zip(results)
                {
                    self.finish(&mut lane, step, result);
                    self.keep_unfinished(lane);
                }
                self.pause = pause_after_conflicts(&self.lanes);
            }
        }
    }

    /// Returns the replies in the order of the operations.
    pub fn into_replies(self) -> Vec<Reply> {
        self.replies
    }

    fn key(&self, lane: &Lane) -> &[u8] {
        &self.operations[lane.indexes[0]].0
    }

    fn begin_round(&mut self, store: &Store) {
        self.working_bytes = self.reply_bytes;
        self.round.writing.reserve_exact(self.lanes.len());
        self.round.writes.reserve_exact(self.lanes.len());
        for lane in mem::take(&mut self.lanes) {
            match self.plan_direct_write(store, &lane) {
                Some((write, step)) => {
                    self.round.writes.push(write);
                    self.round.writing.push((lane, step));
                }
                None => self.round.reading.push(lane),
            }
        }
        if self.reply_bytes > MAX_WORKING_BYTES {
            self.fail_reads(TOO_MUCH_DATA);
        }
    }

    /// Returns the next keys to read, unless the round has read all that it has room for.
    fn keys_to_read(&self) -> Option<Vec<KeyBytes>> {
        let unread = &self.round.reading[self.round.entries.len()..];
        if unread.is_empty() || self.working_bytes - self.reply_bytes > BYTES_PER_ROUND {
            return None;
        }
        let next = unread.iter().take(KEYS_PER_READ);
        Some(
            next.map(|lane| KeyBytes::from_slice(self.key(lane)))
                .collect(),
        )
    }

    fn fail_reads(&mut self, error: Reply) {
        self.round
            .entries
            .resize(self.round.reading.len(), Err(error));
    }

    /// Returns about the most bytes that [`apply_to_entries`](Batch::apply_to_entries) will handle.
    fn cost_of_applying(&self) -> usize {
        let mut cost: usize = 0;
        for (lane, entry) in self.round.reading.iter().zip(&self.round.entries) {
            let mut length = entry.iter().flatten().map(Entry::value_len).sum();
            for index in lane.waiting() {
                cost = cost.saturating_add(self.operations[*index].1.cost(&mut length));
            }
        }
        cost
    }

    /// Lets the lanes whose entries have been read take their steps.
    fn apply_to_entries(&mut self, store: &Store) {
        let mut entries = mem::take(&mut self.round.entries).into_iter();
        let now = store.date();
        for mut lane in mem::take(&mut self.round.reading) {
            match entries.next() {
                Some(Ok(entry)) => {
                    if let Some((write, replies)) = self.apply(store, &mut lane, entry, now) {
                        self.round.writes.push(write);
                        self.round.writing.push((lane, Step::Conditional(replies)));
                        continue;
                    }
                }
                Some(Err(error)) => self.abandon(&mut lane, error),
                None => (),
            }
            self.keep_unfinished(lane);
        }
    }

    fn keep_unfinished(&mut self, lane: Lane) {
        if !lane.waiting().is_empty() {
            self.lanes.push(lane);
        }
    }

    /// Returns the direct write for the lane's next operations, if there is one.
    fn plan_direct_write(&self, store: &Store, lane: &Lane) -> Option<(ClientWrite, Step)> {
        let mut waiting = lane
            .waiting()
            .iter()
            .map(|index| &self.operations[*index].1);
        let (mut merged, mut count) = (waiting.next()?, 1);
        let mut sum: Operation;
        for next in waiting {
            match (merged, next) {
                _ if !lane.may_merge => break,
                (Operation::Set(earlier), Operation::Set(later))
                    if is_plain(store, earlier) && is_plain(store, later) =>
                {
                    merged = next;
                }
                // With amounts of one sign, no number on the way overflows unless the last one does.
                (&Operation::Increment(total), &Operation::Increment(amount))
                    if total.signum() == amount.signum() && total.checked_add(amount).is_some() =>
                {
                    sum = Operation::Increment(total + amount);
                    merged = &sum;
                }
                _ => break,
            }
            count += 1;
        }
        if self.joined_count(lane, count - 1) > 1 {
            return None;
        }
        let (write, acknowledgement) = direct_write(store, self.key(lane), merged)?;
        Some((write, Step::Direct(count, acknowledgement)))
    }

    /// Returns how many of the lane's waiting operations must take effect at one instant, counted from the
    /// operation at `first`. If that operation sets an expiry, they include all that would inherit the expiry.
    fn joined_count(&self, lane: &Lane, first: usize) -> usize {
        let operation = |index: &usize| &self.operations[*index].1;
        let waiting = &lane.waiting()[first..];
        if !lane.may_merge || !operation(&waiting[0]).sets_expiry() {
            return 1;
        }
        for (nth, later) in waiting.iter().map(operation).enumerate().rev() {
            // A rate limiter that follows each increment with `EXPIRE` keeps its direct writes.
            if later.leaves_no_lasting_value() {
                break;
            }
            if later.inherits_expiry() {
                return nth + 1;
            }
        }
        1
    }

    /// Applies the lane's operations to `entry` until one changes it, and then the operations that are joined to
    /// that one. Returns the write for the change, and the replies that the operations get if the write succeeds.
    fn apply(
        &mut self,
        store: &Store,
        lane: &mut Lane,
        entry: Option<Entry>,
        now: i64,
    ) -> Option<(ClientWrite, Vec<Reply>)> {
        // To most operations one tombstone is like another, and like no entry. But a transaction must notice if
        // its watched key has been created and deleted again.
        let first = &self.operations[lane.waiting()[0]].1;
        let is_watched = matches!(first, Operation::Transaction(_, Some(_)));
        let version = match &entry {
            Some(entry) if is_watched || !entry.is_tombstone() => entry.version,
            _ => 0,
        };
        let mut state = State::new(entry, now, store.max_value());
        let done_before = lane.done;
        while let Some(index) = lane.waiting().first() {
            // A later write is left to the next round, in which it may not need a condition.
            if lane.done > done_before && may_write_directly(&self.operations[*index].1) {
                return None;
            }
            let mut replies = Vec::new();
            for index in &lane.waiting()[..self.joined_count(lane, 0)] {
                replies.push(state.apply(&self.operations[*index].1));
                if state.computed_bytes > BYTES_PER_ROUND {
                    break;
                }
            }
            if !state.is_changed {
                self.answer_all(lane, replies);
                continue;
            }
            if self.working_bytes + state.computed_bytes > MAX_WORKING_BYTES {
                self.abandon(lane, TOO_MUCH_DATA);
                return None;
            }
            self.working_bytes += state.computed_bytes;
            // An expiry that the value keeps is written as a date. If the value has expired since the read, the
            // new value is then expired too, and the operation counts as having happened at the read.
            let mut terms = Terms::write(Some(version));
            if is_watched && version == 0 {
                terms.condition = Some(Condition::NoEntry);
            }
            let key = self.key(lane);
            let value = state.value.map(|value| Value::of(key, &value));
            let write = client_write(store, key, value, terms, state.expiry);
            return Some((write, replies));
        }
        None
    }

    fn finish(&mut self, lane: &mut Lane, step: Step, result: Result<Executed, StoreError>) {
        match (step, result) {
            (Step::Direct(2.., _), Err(e)) if e.kind() == RefusalKind::Overflow => {
                lane.may_merge = false;
            }
            (Step::Conditional(replies), Err(e)) if replies.len() > 1 && !is_cluster_fault(&e) => {
                lane.may_merge = false;
            }
            (step, Err(e)) => {
                let count = match step {
                    Step::Direct(count, _) => count,
                    Step::Conditional(replies) => replies.len(),
                };
                let is_cluster_fault = is_cluster_fault(&e);
                let reply = Reply::from(e);
                for _ in 0..count {
                    self.answer(lane, reply.clone());
                }
                // A later command could be overtaken by this write, and would probably time out as well.
                if is_cluster_fault {
                    self.abandon(lane, NOT_EXECUTED);
                }
            }
            (Step::Direct(count, acknowledgement), result) => {
                self.answer_merged(lane, count, acknowledgement.reply(result));
            }
            (Step::Conditional(_), Ok(executed)) if executed.outcome.is_unmet => {
                let (since, count) = lane.conflicts.get_or_insert_with(|| (Instant::now(), 0));
                *count += 1;
                if since.elapsed() > OPERATION_TIMEOUT {
                    self.answer(lane, CONTENDED);
                    self.abandon(lane, NOT_EXECUTED);
                }
            }
            (Step::Conditional(replies), Ok(_)) => self.answer_all(lane, replies),
        }
    }

    /// Answers the `count` operations that have become one write, of which the last has the reply `last`.
    fn answer_merged(&mut self, lane: &mut Lane, count: usize, last: Reply) {
        let mut reply = last;
        for index in lane.waiting()[..count].iter().rev() {
            let previous = match (&reply, &self.operations[*index].1) {
                (Reply::Integer(number), Operation::Increment(amount)) => {
                    Reply::Integer(number.wrapping_sub(*amount))
                }
                (Reply::Error(_), _) => reply.clone(),
                _ => OK,
            };
            self.replies[*index] = mem::replace(&mut reply, previous);
        }
        lane.done += count;
    }

    fn answer(&mut self, lane: &mut Lane, reply: Reply) {
        self.reply_bytes += reply.stored_bytes();
        self.replies[lane.indexes[lane.done]] = reply;
        lane.done += 1;
        lane.conflicts = None;
    }

    fn answer_all(&mut self, lane: &mut Lane, replies: Vec<Reply>) {
        for reply in replies {
            self.answer(lane, reply);
        }
    }

    /// Answers all remaining operations of a lane with an error.
    fn abandon(&mut self, lane: &mut Lane, error: Reply) {
        while !lane.waiting().is_empty() {
            self.answer(lane, error.clone());
        }
    }
}

/// Returns true if a write replaces the whole entry, and its reply does not depend on that entry.
fn is_plain(store: &Store, set: &Set) -> bool {
    set.condition == SetIf::Always
        && set.reply == SetReply::OkOrNil
        && set.expiry != Expiry::Keep
        && set.value.len() <= store.max_value()
}

/// Returns true if a write has failed because of the cluster's state, and not because of what it wanted to write.
fn is_cluster_fault(error: &StoreError) -> bool {
    error.may_have_taken_effect() || error.kind() == RefusalKind::Unavailable
}

/// Returns false if an operation can never be a direct write.
fn may_write_directly(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::Set(_) | Operation::Delete | Operation::Increment(_) | Operation::Expire(..)
    )
}

/// Returns a random pause if all lanes have lost against other writers, so that the writers drift apart.
fn pause_after_conflicts(lanes: &[Lane]) -> Option<Duration> {
    let conflicts = |lane: &Lane| lane.conflicts.map_or(0, |(_, count)| count);
    let doublings = lanes.iter().map(conflicts).min()?.checked_sub(1)?;
    let longest = FIRST_PAUSE * (1 << doublings.min(MAX_DOUBLINGS));
    Some(longest * u32::from(random_bits() as u8) / 256)
}
