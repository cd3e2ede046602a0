//! Runs operations on the store. The operations of one key take effect in order, and different keys proceed
//! together.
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

use std::collections::BTreeMap;
use std::time::Duration;

use super::operation::{ExpireIf, Expiry, Operation, Set, SetIf, SetReply, State, flag};
use super::reply::{MAX_WORKING_BYTES, OK, Reply, TOO_MUCH_DATA};
use super::syntax::KeyOperation;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::lifetime::Lifetime;
use crate::protocol::request::{Condition, Executed, Terms};
use crate::store::access::{ClientWrite, OPERATION_TIMEOUT};
use crate::store::store::Store;
use crate::store::{Entry, Value};
use crate::sys::{Instant, random_bits, thread};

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

/// How the result of a direct write becomes the reply.
#[derive(Debug, Clone, Copy)]
pub(super) enum Acknowledgement {
    Set(SetReply),
    Existed,
    Number,
}

impl Acknowledgement {
    pub fn reply(self, result: Result<Executed, StoreError>) -> Reply {
        let reply = result.and_then(|executed| match self {
            Acknowledgement::Set(form) => Ok(form.of(!executed.outcome.is_unmet, None)),
            Acknowledgement::Existed => Ok(flag(executed.outcome.existed)),
            Acknowledgement::Number => executed.sum().map(Reply::Integer),
        });
        reply.unwrap_or_else(Reply::from)
    }
}

/// Returns the write of the store that performs an operation without a read, if there is one.
pub(super) fn direct_write(
    store: &Store,
    key: &[u8],
    operation: &Operation<'_>,
) -> Option<(ClientWrite, Acknowledgement)> {
    let is_over = |expiry: Expiry| match expiry {
        Expiry::Keep | Expiry::Never => false,
        Expiry::At(date) => date <= store.date(),
        Expiry::After(millis) => millis <= 0,
    };
    match *operation {
        Operation::Delete => Some((
            client_write(store, key, None, Terms::write(None), Expiry::Never),
            Acknowledgement::Existed,
        )),
        Operation::Increment(amount) => Some((
            client_write(
                store,
                key,
                None,
                Terms::increment(amount, None),
                Expiry::Keep,
            ),
            Acknowledgement::Number,
        )),
        Operation::Expire(expiry, only) if only == ExpireIf::default() && !is_over(expiry) => {
            let touch = client_write(store, key, None, Terms::touch(None, None), expiry);
            Some((touch, Acknowledgement::Existed))
        }
        Operation::Set(set) if set.reply != SetReply::OldValue && !is_over(set.expiry) => {
            let if_version = match set.condition {
                _ if set.value.len() > store.max_value() => return None,
                SetIf::Always => None,
                SetIf::Absent => Some(0),
                SetIf::Present | SetIf::Equal(_) | SetIf::NotEqual(_) => return None,
            };
            let terms = match set.expiry {
                Expiry::Keep => Terms::keep_ttl(if_version),
                _ => Terms::write(if_version),
            };
            let write = client_write(store, key, Some(set.value), terms, set.expiry);
            Some((write, Acknowledgement::Set(set.reply)))
        }
        _ => None,
    }
}

fn client_write(
    store: &Store,
    key: &[u8],
    value: Option<&[u8]>,
    terms: Terms,
    expiry: Expiry,
) -> ClientWrite {
    let lifetime = match expiry {
        Expiry::Keep | Expiry::Never => None,
        Expiry::At(date) => store.lifetime_until(date),
        Expiry::After(millis) => Lifetime::of_ttl(Duration::from_millis(millis as u64)),
    };
    ClientWrite {
        key: key.to_vec(),
        value: value.map(|value| Value::of(key, value)),
        terms: Terms { lifetime, ..terms },
    }
}

/// Runs the operations, and returns their replies in the same order.
pub(super) fn run(store: &Store, operations: &[KeyOperation<'_>]) -> Vec<Reply> {
    let mut by_key: BTreeMap<&[u8], Vec<usize>> = BTreeMap::new();
    for (index, (key, _)) in operations.iter().enumerate() {
        by_key.entry(key).or_default().push(index);
    }
    let lane = |(key, indexes): (_, _)| Lane {
        key,
        indexes,
        done: 0,
        may_merge: true,
        conflicts: None,
    };
    let mut lanes: Vec<Lane<'_>> = by_key.into_iter().map(lane).collect();
    let mut batch = Batch {
        store,
        operations,
        replies: vec![NOT_EXECUTED; operations.len()],
        reply_bytes: 0,
        working_bytes: 0,
    };
    while !lanes.is_empty() {
        batch.run_round(&mut lanes);
        lanes.retain(|lane| !lane.waiting().is_empty());
        pause_after_conflicts(&lanes);
    }
    batch.replies
}

/// The operations of one key.
struct Lane<'a> {
    key: &'a [u8],
    /// The positions of the operations in the batch.
    indexes: Vec<usize>,
    /// How many of them have their reply.
    done: usize,
    /// False once a write for several operations has been refused, because some of them may still succeed.
    may_merge: bool,
    /// When the next operation first lost against another writer, and how often it has lost.
    conflicts: Option<(Instant, u32)>,
}

impl Lane<'_> {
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

struct Batch<'a> {
    store: &'a Store,
    operations: &'a [KeyOperation<'a>],
    replies: Vec<Reply>,
    /// The size of the values that the replies of earlier rounds keep in memory.
    reply_bytes: usize,
    /// The same, plus the size of the values that the present round has read and computed.
    working_bytes: usize,
}

impl Batch<'_> {
    fn run_round(&mut self, lanes: &mut [Lane<'_>]) {
        self.working_bytes = self.reply_bytes;
        let (mut steps, mut writes, mut reading) = (Vec::new(), Vec::new(), Vec::new());
        for lane in lanes {
            match self.plan_direct_write(lane) {
                Some((write, step)) => {
                    writes.push(write);
                    steps.push((lane, step));
                }
                None => reading.push(lane),
            }
        }
        let entries = self.read(&reading);
        let now = self.store.date();
        for (lane, entry) in reading.into_iter().zip(entries) {
            match entry {
                Ok(entry) => {
                    if let Some((write, replies)) = self.apply(lane, entry, now) {
                        writes.push(write);
                        steps.push((lane, Step::Conditional(replies)));
                    }
                }
                Err(error) => self.abandon(lane, error),
            }
        }
        for ((lane, step), result) in steps.into_iter().zip(self.store.write_all(writes)) {
            self.finish(lane, step, result);
        }
    }

    /// Returns the direct write for the lane's next operations, if there is one.
    fn plan_direct_write(&self, lane: &Lane<'_>) -> Option<(ClientWrite, Step)> {
        let mut waiting = lane
            .waiting()
            .iter()
            .map(|index| &self.operations[*index].1);
        let (mut merged, mut count) = (waiting.next()?, 1);
        let mut sum: Operation<'_>;
        for next in waiting {
            match (merged, next) {
                _ if !lane.may_merge => break,
                (Operation::Set(earlier), Operation::Set(later))
                    if self.is_plain(earlier) && self.is_plain(later) =>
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
        let (write, acknowledgement) = direct_write(self.store, lane.key, merged)?;
        Some((write, Step::Direct(count, acknowledgement)))
    }

    /// Returns how many of the lane's waiting operations must take effect at one instant, counted from the
    /// operation at `first`. If that operation sets an expiry, they include all that would inherit the expiry.
    fn joined_count(&self, lane: &Lane<'_>, first: usize) -> usize {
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

    /// Returns true if a write replaces the whole entry, and its reply does not depend on that entry.
    fn is_plain(&self, set: &Set<'_>) -> bool {
        set.condition == SetIf::Always
            && set.reply == SetReply::OkOrNil
            && set.expiry != Expiry::Keep
            && set.value.len() <= self.store.max_value()
    }

    /// Reads the entries of the first lanes' keys, as many as a round has room for.
    fn read(&mut self, lanes: &[&mut Lane<'_>]) -> Vec<Result<Option<Entry>, Reply>> {
        let mut entries = Vec::with_capacity(lanes.len());
        for some in lanes.chunks(KEYS_PER_READ) {
            if self.working_bytes - self.reply_bytes > BYTES_PER_ROUND {
                break;
            }
            let keys: Vec<&[u8]> = some.iter().map(|lane| lane.key).collect();
            let read = match self.reply_bytes {
                ..=MAX_WORKING_BYTES => self.store.read_some(&keys).map_err(Reply::from),
                _ => Err(TOO_MUCH_DATA),
            };
            match read {
                Ok(read) => {
                    self.working_bytes +=
                        read.iter().flatten().map(Entry::value_len).sum::<usize>();
                    entries.extend(read.into_iter().map(Ok));
                }
                // The other keys are not tried, because each attempt could take until its timeout.
                Err(error) => {
                    entries.resize(lanes.len(), Err(error));
                    break;
                }
            }
        }
        entries
    }

    /// Applies the lane's operations to `entry` until one changes it, and then the operations that are joined to
    /// that one. Returns the write for the change, and the replies that the operations get if the write succeeds.
    fn apply(
        &mut self,
        lane: &mut Lane<'_>,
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
        let mut state = State::new(entry, now, self.store.max_value());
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
            let value = state.value.as_deref();
            let write = client_write(self.store, lane.key, value, terms, state.expiry);
            return Some((write, replies));
        }
        None
    }

    fn finish(&mut self, lane: &mut Lane<'_>, step: Step, result: Result<Executed, StoreError>) {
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
    fn answer_merged(&mut self, lane: &mut Lane<'_>, count: usize, last: Reply) {
        let mut reply = last;
        for index in lane.waiting()[..count].iter().rev() {
            let previous = match (&reply, &self.operations[*index].1) {
                (Reply::Integer(number), Operation::Increment(amount)) => {
                    Reply::Integer(number.wrapping_sub(*amount))
                }
                (Reply::Error(_), _) => reply.clone(),
                _ => OK,
            };
            self.replies[*index] = std::mem::replace(&mut reply, previous);
        }
        lane.done += count;
    }

    fn answer(&mut self, lane: &mut Lane<'_>, reply: Reply) {
        self.reply_bytes += reply.stored_bytes();
        self.replies[lane.indexes[lane.done]] = reply;
        lane.done += 1;
        lane.conflicts = None;
    }

    fn answer_all(&mut self, lane: &mut Lane<'_>, replies: Vec<Reply>) {
        for reply in replies {
            self.answer(lane, reply);
        }
    }

    /// Answers all remaining operations of a lane with an error.
    fn abandon(&mut self, lane: &mut Lane<'_>, error: Reply) {
        while !lane.waiting().is_empty() {
            self.answer(lane, error.clone());
        }
    }
}

/// Returns true if a write has failed because of the cluster's state, and not because of what it wanted to write.
fn is_cluster_fault(error: &StoreError) -> bool {
    error.may_have_taken_effect() || error.kind() == RefusalKind::Unavailable
}

/// Returns false if an operation can never be a direct write.
fn may_write_directly(operation: &Operation<'_>) -> bool {
    matches!(
        operation,
        Operation::Set(_) | Operation::Delete | Operation::Increment(_) | Operation::Expire(..)
    )
}

/// Pauses for a random time if all lanes have lost against other writers, so that the writers drift apart.
fn pause_after_conflicts(lanes: &[Lane<'_>]) {
    let conflicts = |lane: &Lane<'_>| lane.conflicts.map_or(0, |(_, count)| count);
    if let Some(count @ 1..) = lanes.iter().map(conflicts).min() {
        let longest = FIRST_PAUSE * (1 << (count - 1).min(MAX_DOUBLINGS));
        thread::sleep(longest * u32::from(random_bits() as u8) / 256);
    }
}
