//! `Batch`: runs the tasks of one connection. The tasks of one key take effect in order, and different keys proceed
//! together. A batch never waits. It returns what it [needs](Need), and continues when it has the answer.
//!
//! A batch runs in rounds, in each of which every key takes one of these steps:
//!
//! * A **direct write**, if the store has an operation that does the job. Consecutive plain `SET`s or increments
//!   of a key become one write, because nobody can tell whether the states between them ever existed.
//! * A **read**, which answers the key's next operations as far as they only read.
//! * An **update**, in which the `updater` applies the key's tasks between a read and a conditional write.
//!
//! Time passes between two steps, which matters for `SET k 0 EX 1 NX` followed by `INCR k`: if the value expired
//! in between, the increment would create a counter that never expires. Such operations are *joined*. They take an
//! update, and so are applied at one instant, like a transaction.
//!
//! A key whose step lacks memory is *starved* (see `room`). Once no other key can proceed, the batch hands out the
//! replies that it has, and waits for the memory of its first unanswered task.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::{iter, mem};

use smallvec::SmallVec;

use super::evaluation::{Evaluation, Interrupt, UNDECLARED_KEY};
use super::memory::{INCLUDED, Room, Tab, Wanted};
use super::need::{Answer, Need};
use super::task::{Job, KeyTask, Progress, Task};
use super::writes::{Acknowledgement, direct_write, is_cluster_fault};
use crate::base::budget::{Reservation, Shortage, UNIT, Use};
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::placement::KeyBytes;
use crate::protocol::request::Executed;
use crate::redis::commands::key_state::{Expiry, KeyState};
use crate::redis::commands::operation::{OnExpiry, Operation, Put};
use crate::redis::scripts::interpreters::BRIEF_RUN;
use crate::redis::scripts::invocation::NO_KEY;
use crate::redis::state::service::Service;
use crate::redis::wire::reply::{MAX_WORKING_BYTES, OK, Reply, TOO_MUCH_DATA};
use crate::redis::workers::Effort;
use crate::store::Entry;
use crate::store::access::{ClientWrite, Found, HasRoom, OPERATION_TIMEOUT};
use crate::store::store::Store;
use crate::store::work_memory::WRITE_COPIES;
use crate::sys::Instant;

/// The most keys that are read or updated at once.
const KEYS_PER_NEED: usize = 128;

/// The most memory that a batch takes beyond what its next command needs, even if the node has plenty.
const MAX_AHEAD: usize = 128 * 1024 * 1024;

/// A script whose key depends on the time may have to move twice. One that moves more often would never arrive.
const MAX_MOVES: u32 = 3;

const NOT_EXECUTED: Reply =
    Reply::error("TRYAGAIN the command was not executed, because an earlier command has failed");
const OUT_OF_ORDER: Reply = Reply::error(
    "TRYAGAIN the script was not run, because it uses a key other than KEYS[1] that this pipeline uses too",
);
const PANICKED: Reply =
    Reply::error("OUTCOMEUNKNOWN a command for this key has panicked; see the node's log");

/// The tasks of one key.
struct Lane {
    /// The positions of the tasks in the batch.
    indexes: SmallVec<[usize; 2]>,
    /// How many of them have their reply.
    done: usize,
    /// False once a write for several operations has been refused, because some of them may still succeed.
    may_merge: bool,
    /// How often the next task, which is then a script, has moved to another key.
    moves: u32,
    /// The memory to wait for if the lane is starved. It is 0 until the next task has lacked memory.
    wanted: usize,
}

impl Lane {
    fn waiting(&self) -> &[usize] {
        &self.indexes[self.done..]
    }
}

/// A direct write for this many operations.
struct Direct {
    count: usize,
    acknowledgement: Acknowledgement,
}

pub(crate) struct Batch {
    tasks: Vec<KeyTask>,
    /// The lanes that wait for the next round.
    lanes: Vec<Lane>,
    /// The lanes that have yet to take their step in the present round.
    writing: Vec<(Lane, Direct)>,
    reading: Vec<Lane>,
    updating: Vec<Lane>,
    /// The lanes that wait for the answer to a read or an update.
    asking: Vec<Lane>,
    /// The lanes that lack memory, by the positions of their next tasks.
    starved: BTreeMap<usize, Lane>,
    /// The most starved lanes that ask for memory together.
    appetite: usize,
    replies: Vec<Option<Reply>>,
    /// The number of replies that have been taken.
    taken: usize,
    /// The memory that the other replies keep.
    reply_bytes: usize,
    /// The number of tasks of the first command whose replies have not been taken.
    urgent: usize,
    room: Arc<Room>,
    /// The most memory that the connection may have.
    claim: usize,
}

impl Batch {
    pub fn new(tasks: Vec<KeyTask>, memory: Reservation) -> Batch {
        let key_of = |index: &usize| &tasks[*index].0[..];
        let mut by_key: SmallVec<[usize; 16]> = (0..tasks.len()).collect();
        by_key.sort_by_key(key_of);
        let mut lanes = Vec::with_capacity(tasks.len());
        for indexes in by_key.chunk_by(|one, next| key_of(one) == key_of(next)) {
            lanes.push(Lane {
                indexes: SmallVec::from_slice(indexes),
                done: 0,
                may_merge: true,
                moves: 0,
                wanted: 0,
            });
        }
        Batch {
            replies: vec![None; tasks.len()],
            tasks,
            lanes,
            writing: Vec::new(),
            reading: Vec::new(),
            updating: Vec::new(),
            asking: Vec::new(),
            starved: BTreeMap::new(),
            appetite: usize::MAX,
            taken: 0,
            reply_bytes: 0,
            urgent: 0,
            claim: memory.budget().claim(),
            room: Room::new(memory),
        }
    }

    /// Continues until the batch needs something. Returns None once every task has its reply.
    ///
    /// If memory is short, it returns None as soon as the replies for the next command, which has `urgent` tasks, can
    /// be [taken](Batch::take). [`Need::Memory`] is met by [`poll_memory`](Batch::poll_memory).
    pub fn advance(&mut self, service: &Service, effort: Effort, urgent: usize) -> Option<Need> {
        let began = Instant::now();
        self.urgent = urgent;
        loop {
            let is_short = !self.starved.is_empty() || self.reply_bytes > self.max_ahead() / 2;
            if is_short && self.has_replies(urgent) {
                return None;
            }
            if !self.reading.is_empty() {
                self.asking = self
                    .reading
                    .split_off(self.reading.len().saturating_sub(KEYS_PER_NEED));
                self.asking.reverse();
                let keys = self.asking.iter().map(|lane| self.key(lane).clone());
                return Some(Need::Read(keys.collect(), began + OPERATION_TIMEOUT));
            }
            if let Some(lane) = self
                .updating
                .pop_if(|lane| *self.tasks[lane.waiting()[0]].0 == *NO_KEY)
            {
                let is_slow = !self.run_without_key(service, lane, effort);
                if is_slow || (effort == Effort::Brief && began.elapsed() > BRIEF_RUN.time) {
                    return Some(Need::Worker);
                }
            } else if !self.updating.is_empty() {
                return Some(Need::Update(self.next_jobs()));
            } else if self.lanes.is_empty() {
                return (!self.starved.is_empty()).then_some(Need::Memory);
            } else {
                let writes = self.begin_round(&service.store);
                if !writes.is_empty() {
                    return Some(Need::Write(writes));
                }
                self.end_step();
            }
        }
    }

    /// Waits for the memory of the first starved lanes, and lets them take part in the next round.
    pub fn poll_memory(&mut self) -> Poll<Result<(), Shortage>> {
        if self.bytes_of(self.urgent) > MAX_WORKING_BYTES {
            self.refuse_first(TOO_MUCH_DATA);
            return Poll::Ready(Ok(()));
        }
        let (mut count, mut bytes, mut purpose, spare) = (0, 0, Use::Step, self.spare());
        for lane in self.starved.values().take(self.appetite) {
            if count > 0 && bytes + lane.wanted > spare {
                break;
            }
            (count, bytes) = (count + 1, bytes + lane.wanted);
            if self.next_operation(lane).is_some_and(Operation::only_reads) {
                purpose = Use::Buffer;
            }
        }
        let covered = self.room.poll_cover(self.reply_bytes + bytes, purpose);
        // Only the first lane is worth a wait or a failure.
        if count > 1 && covered != Poll::Ready(Ok(())) {
            self.appetite = count / 2;
            return self.poll_memory();
        }
        // A small command never waits. Its own pipeline may have taken the last of the memory.
        if self.bytes_of(self.urgent) + bytes < UNIT {
            self.room.set(self.reply_bytes + bytes);
        } else {
            ready!(covered)?;
        }
        self.appetite = usize::MAX;
        let fed = iter::from_fn(|| self.starved.pop_first()).take(count);
        self.lanes.extend(fed.map(|(_, lane)| lane));
        Poll::Ready(Ok(()))
    }

    /// Fails the tasks for which [`poll_memory`](Batch::poll_memory) has got no memory.
    pub fn refuse(&mut self, shortage: Shortage) {
        match shortage {
            Shortage::TooLarge(_) => self.refuse_first(shortage.into()),
            Shortage::TimedOut => self.fail_starved(&shortage.into()),
        }
    }

    fn refuse_first(&mut self, error: Reply) {
        let (_, mut lane) = self.starved.pop_first().expect("a lane is starved");
        self.answer(&mut lane, error);
        self.keep_unfinished(lane);
    }

    /// Gives up all starved lanes, because each further attempt could take until its timeout.
    fn fail_starved(&mut self, error: &Reply) {
        for mut lane in mem::take(&mut self.starved).into_values() {
            self.fail(&mut lane, 1, error);
        }
    }

    fn starve(&mut self, mut lane: Lane, Wanted(bytes): Wanted) {
        // A task that keeps growing would otherwise start again for every few bytes.
        let margin = lane.wanted.min(self.claim.saturating_sub(bytes) / 8);
        lane.wanted = if bytes > lane.wanted {
            bytes + margin
        } else {
            lane.wanted
        };
        self.starved.insert(lane.waiting()[0], lane);
    }

    /// Later commands must leave most of the connection's memory to the next command, whose reply they wait for.
    fn max_ahead(&self) -> usize {
        MAX_AHEAD.min(self.claim / 8)
    }

    /// Returns the memory that a step may take without waiting for it.
    fn spare(&self) -> usize {
        let urgent = self.bytes_of(self.urgent);
        if urgent > MAX_WORKING_BYTES {
            return 0;
        }
        self.max_ahead().saturating_sub(self.reply_bytes - urgent)
    }

    fn begin_step(&self) {
        self.room.begin_step(self.reply_bytes, self.spare());
    }

    /// Begins an attempt to meet a [`Need::Read`].
    pub fn begin_read(&self) -> impl HasRoom + use<> {
        self.begin_step();
        let room = self.room.clone();
        move |length| room.take(length, Use::Buffer).is_ok()
    }

    /// Gives back all memory that the replies do not keep.
    pub fn release(&self) {
        self.room.set(self.reply_bytes);
    }

    /// Takes the answer to the last need.
    pub fn accept(&mut self, service: &Service, answer: Answer) {
        let asking = mem::take(&mut self.asking).into_iter();
        match answer {
            Answer::Read(Ok(entries)) => {
                let now = service.store.date();
                // From here on, only the values that replies keep take memory.
                self.begin_step();
                for (lane, found) in asking.zip(entries) {
                    match found {
                        Found::Entry(entry) => self.finish_read(service, lane, entry, now),
                        Found::Dropped(length) => self.starve(lane, Wanted(length)),
                    }
                }
            }
            // The other keys are not tried, because each attempt could take until its timeout.
            Answer::Read(Err(error)) => {
                let error = Reply::from(error);
                for mut lane in asking.chain(mem::take(&mut self.reading)) {
                    self.fail(&mut lane, usize::MAX, &error);
                }
                self.fail_starved(&NOT_EXECUTED);
            }
            Answer::Written(results) => {
                for ((lane, direct), result) in
                    mem::take(&mut self.writing).into_iter().zip(results)
                {
                    self.finish_write(lane, direct, result);
                }
            }
            Answer::Updated(progress) => {
                for (lane, progress) in asking.zip(progress) {
                    self.finish_update(
                        lane,
                        progress.unwrap_or(Progress::Failed(usize::MAX, PANICKED)),
                    );
                }
            }
            Answer::Published(_) => unreachable!("a batch publishes nothing"),
        }
        self.end_step();
    }

    /// Gives back memory, unless the batch may have waited for it on behalf of the round's other steps.
    fn end_step(&self) {
        if self.reading.is_empty() && self.updating.is_empty() {
            self.release();
        }
    }

    /// Takes the replies to the next `count` tasks, if all of them have one.
    pub fn take(&mut self, count: usize) -> Option<impl Iterator<Item = Reply>> {
        if !self.has_replies(count) {
            return None;
        }
        self.reply_bytes -= self.bytes_of(count);
        self.taken += count;
        Some(
            self.replies[self.taken - count..self.taken]
                .iter_mut()
                .filter_map(Option::take),
        )
    }

    fn has_replies(&self, count: usize) -> bool {
        self.replies[self.taken..][..count]
            .iter()
            .rev()
            .all(Option::is_some)
    }

    fn bytes_of(&self, count: usize) -> usize {
        if self.taken + count == self.tasks.len() {
            return self.reply_bytes;
        }
        let indexes = self.taken..self.taken + count;
        indexes.map(|index| self.memory_of(index)).sum()
    }

    /// Returns the memory that a task keeps once it has its reply, unless its command has paid for that already.
    fn memory_of(&self, index: usize) -> usize {
        let Some(reply) = &self.replies[index] else {
            return 0;
        };
        let bytes = reply.stored_bytes() + self.tasks[index].1.published_bytes();
        if bytes > INCLUDED { bytes } else { 0 }
    }

    fn key(&self, lane: &Lane) -> &KeyBytes {
        &self.tasks[lane.waiting()[0]].0
    }

    fn next_operation(&self, lane: &Lane) -> Option<&Operation> {
        self.tasks[*lane.waiting().first()?].1.operation()
    }

    /// Decides the step of each lane, and returns the direct writes.
    fn begin_round(&mut self, store: &Store) -> Vec<ClientWrite> {
        let (mut writes, lanes) = (Vec::new(), self.lanes.len());
        self.begin_step();
        for lane in mem::take(&mut self.lanes) {
            if self
                .next_operation(&lane)
                .is_some_and(Operation::only_reads)
            {
                self.reading.push(lane);
            } else if let Some((write, direct)) = self.plan_direct_write(store, &lane) {
                // The store rewrites a value to change its expiry. Any other value has been paid for once.
                let copies = match (&write.value, self.next_operation(&lane)) {
                    (Some(value), _) => (WRITE_COPIES - 1) * value.len(),
                    (_, Some(Operation::Touch(_))) => WRITE_COPIES * store.local_length(&write.key),
                    _ => 0,
                };
                if let Err(wanted) = self.room.take(copies, Use::Step) {
                    self.starve(lane, wanted);
                    continue;
                }
                writes.reserve_exact(lanes - writes.len());
                writes.push(write);
                self.writing.reserve_exact(lanes - self.writing.len());
                self.writing.push((lane, direct));
            } else {
                self.updating.push(lane);
            }
        }
        // The lanes are taken from the end. The first commands go first, so that their replies can leave early.
        self.reading
            .sort_unstable_by_key(|lane| Reverse(lane.waiting()[0]));
        self.updating
            .sort_unstable_by_key(|lane| Reverse(lane.waiting()[0]));
        writes
    }

    fn next_jobs(&mut self) -> Vec<Job> {
        self.begin_step();
        let mut jobs = Vec::new();
        while jobs.len() < KEYS_PER_NEED
            && let Some(lane) = self
                .updating
                .pop_if(|lane| *self.tasks[lane.waiting()[0]].0 != *NO_KEY)
        {
            let key = self.key(&lane).clone();
            // A script that has moved goes alone.
            let of_key = lane
                .waiting()
                .iter()
                .map(|index| &self.tasks[*index])
                .take_while(|(other, _)| *other == key);
            let tasks: Vec<Task> = of_key.map(|(_, task)| task.clone()).collect();
            let tab = Tab::new(&self.room);
            jobs.push(Job { key, tasks, tab });
            self.asking.push(lane);
        }
        jobs
    }

    /// Runs a script that has declared no key. Returns false if it needs more effort.
    fn run_without_key(&mut self, service: &Service, lane: Lane, effort: Effort) -> bool {
        self.begin_step();
        let (task, tab) = (&self.tasks[lane.waiting()[0]].1, Tab::new(&self.room));
        match Evaluation::new(service, NO_KEY, None, effort).apply_patiently(task, &tab) {
            Ok(reply) => {
                task.commit(&reply);
                self.finish_update(lane, Progress::Answered(vec![reply]));
            }
            Err(Interrupt::Moved(key)) => self.finish_update(lane, Progress::Moved(key)),
            Err(Interrupt::Starved(wanted)) => self.starve(lane, wanted),
            Err(Interrupt::Slow) => {
                self.updating.push(lane);
                return false;
            }
        }
        self.end_step();
        true
    }

    fn keep_unfinished(&mut self, lane: Lane) {
        if !lane.waiting().is_empty() {
            self.lanes.push(lane);
        }
    }

    /// Returns the direct write for the lane's next operations, if there is one.
    fn plan_direct_write(&self, store: &Store, lane: &Lane) -> Option<(ClientWrite, Direct)> {
        let mut waiting = lane
            .waiting()
            .iter()
            .map_while(|index| self.tasks[*index].1.operation());
        let (mut merged, mut count) = (waiting.next()?, 1);
        let mut sum: Operation;
        for next in waiting {
            match (merged, next) {
                _ if !lane.may_merge => break,
                (Operation::Put(earlier), Operation::Put(later))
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
        if self.is_joined(lane, count - 1) {
            return None;
        }
        let (write, acknowledgement) = direct_write(store, self.key(lane), merged)?;
        Some((
            write,
            Direct {
                count,
                acknowledgement,
            },
        ))
    }

    /// Returns true if the lane's waiting operation at `first` sets an expiry that a later operation would inherit.
    fn is_joined(&self, lane: &Lane, first: usize) -> bool {
        let mut operations = lane.waiting()[first..]
            .iter()
            .filter_map(|index| self.tasks[*index].1.operation())
            .map(Operation::on_expiry);
        if !lane.may_merge || !operations.next().is_some_and(OnExpiry::may_set) {
            return false;
        }
        // A rate limiter that follows each increment with `EXPIRE` keeps its direct writes.
        operations
            .rev()
            .take_while(|later| *later != OnExpiry::Ensures)
            .any(|later| later == OnExpiry::Inherits)
    }

    fn finish_read(&mut self, service: &Service, mut lane: Lane, entry: Option<Entry>, now: i64) {
        let mut state = KeyState::new(entry, now, service.store.max_value());
        while let Some(operation) = self.next_operation(&lane)
            && operation.only_reads()
        {
            let reply = operation.apply(&mut state);
            if let Err(wanted) = self.room.take(reply.stored_bytes(), Use::Buffer) {
                return self.starve(lane, wanted);
            }
            service
                .statistics
                .record_reads(mem::take(&mut state.hits), mem::take(&mut state.misses));
            self.answer(&mut lane, reply);
        }
        self.keep_unfinished(lane);
    }

    fn finish_write(
        &mut self,
        mut lane: Lane,
        direct: Direct,
        result: Result<Executed, StoreError>,
    ) {
        match result {
            Err(e) if direct.count > 1 && e.kind() == RefusalKind::Overflow => {
                lane.may_merge = false
            }
            Err(e) if is_cluster_fault(&e) => {
                self.fail(&mut lane, direct.count, &e.into());
                self.fail_starved(&NOT_EXECUTED);
            }
            result => self.answer_merged(
                &mut lane,
                direct.count,
                direct.acknowledgement.reply(result),
            ),
        }
        self.keep_unfinished(lane);
    }

    fn finish_update(&mut self, mut lane: Lane, progress: Progress) {
        match progress {
            Progress::Answered(replies) => replies
                .into_iter()
                .for_each(|reply| self.answer(&mut lane, reply)),
            Progress::Failed(count, error) => {
                self.fail(&mut lane, count, &error);
                // As with reads, each further attempt could take until its timeout.
                for mut other in mem::take(&mut self.updating) {
                    self.fail(&mut other, 0, &error);
                }
                self.fail_starved(&NOT_EXECUTED);
            }
            Progress::Starved(wanted) => return self.starve(lane, wanted),
            Progress::Moved(_) if lane.moves == MAX_MOVES => self.answer(&mut lane, UNDECLARED_KEY),
            Progress::Moved(key) if !self.is_next_for(&key, lane.waiting()[0]) => {
                self.answer(&mut lane, OUT_OF_ORDER)
            }
            Progress::Moved(key) => {
                self.tasks[lane.waiting()[0]].0 = key;
                lane.moves += 1;
            }
        }
        self.keep_unfinished(lane);
    }

    /// Returns true if the task at `index` can move to `key` without overtaking another task or being overtaken.
    fn is_next_for(&self, key: &KeyBytes, index: usize) -> bool {
        let mut of_key =
            (self.taken..self.tasks.len()).filter(|other| self.tasks[*other].0 == *key);
        of_key.all(|other| other < index && self.replies[other].is_some())
    }

    /// Answers the `count` operations that have become one write, of which the last has the reply `last`.
    fn answer_merged(&mut self, lane: &mut Lane, count: usize, last: Reply) {
        let mut reply = last;
        for index in lane.waiting()[..count].iter().rev() {
            let previous = match (&reply, self.tasks[*index].1.operation()) {
                (Reply::Integer(number), Some(Operation::Increment(amount))) => {
                    Reply::Integer(number.wrapping_sub(*amount))
                }
                (Reply::Error(_), _) => reply.clone(),
                _ => OK,
            };
            self.replies[*index] = Some(mem::replace(&mut reply, previous));
            self.reply_bytes += self.memory_of(*index);
        }
        lane.wanted = 0;
        lane.done += count;
    }

    fn answer(&mut self, lane: &mut Lane, reply: Reply) {
        let index = lane.indexes[lane.done];
        self.replies[index] = Some(reply);
        self.reply_bytes += self.memory_of(index);
        lane.done += 1;
        (lane.moves, lane.wanted) = (0, 0);
    }

    /// Answers up to `count` tasks with an error, and gives up the rest of the lane. A later task could be overtaken by
    /// a write that has timed out, and would probably time out as well.
    fn fail(&mut self, lane: &mut Lane, count: usize, error: &Reply) {
        for nth in 0..lane.waiting().len() {
            self.answer(
                lane,
                if nth < count {
                    error.clone()
                } else {
                    NOT_EXECUTED
                },
            );
        }
    }
}

/// Returns true if a write replaces the whole entry, and its reply does not depend on that entry.
fn is_plain(store: &Store, put: &Put) -> bool {
    !put.only_if_absent && put.expiry != Expiry::Keep && put.value.len() <= store.max_value()
}
