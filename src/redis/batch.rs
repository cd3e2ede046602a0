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

use std::cmp::Reverse;
use std::mem;

use smallvec::SmallVec;

use super::evaluation::{Evaluation, Interrupt, UNDECLARED_KEY};
use super::interpreters::BRIEF_RUN;
use super::need::{Answer, Effort, Need};
use super::operation::{Expiry, Operation, Set, SetIf, SetReply, State};
use super::reply::{BYTES_PER_ROUND, MAX_WORKING_BYTES, OK, Reply, TOO_MUCH_DATA};
use super::service::Service;
use super::task::{Job, KeyTask, NO_KEY, Progress, Task};
use super::writes::{Acknowledgement, direct_write, is_cluster_fault};
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::placement::KeyBytes;
use crate::protocol::request::Executed;
use crate::store::Entry;
use crate::store::access::{ClientWrite, OPERATION_TIMEOUT};
use crate::store::store::Store;
use crate::sys::Instant;

/// The most keys that are read or updated at once. The memory limit is checked between two such needs.
const KEYS_PER_NEED: usize = 128;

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

#[derive(Default)]
pub(super) struct Batch {
    tasks: Vec<KeyTask>,
    /// The lanes that wait for the next round.
    lanes: Vec<Lane>,
    /// The lanes that have yet to take their step in the present round.
    writing: Vec<(Lane, Direct)>,
    reading: Vec<Lane>,
    updating: Vec<Lane>,
    /// The lanes that wait for the answer to a read or an update.
    asking: Vec<Lane>,
    replies: Vec<Option<Reply>>,
    /// The number of replies that have been taken.
    taken: usize,
    /// The memory that the other replies keep.
    reply_bytes: usize,
}

impl Batch {
    pub fn new(tasks: Vec<KeyTask>) -> Batch {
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
            });
        }
        Batch {
            replies: vec![None; tasks.len()],
            tasks,
            lanes,
            ..Batch::default()
        }
    }

    /// Continues until the batch needs something. Returns None once every task has its reply.
    ///
    /// While the replies take much memory, it works only on the next command, which has `urgent` tasks. It then returns
    /// None as soon as the replies for that command can be [taken](Batch::take).
    pub fn advance(&mut self, service: &Service, effort: Effort, urgent: usize) -> Option<Need> {
        let began = Instant::now();
        loop {
            if self.reply_bytes > BYTES_PER_ROUND {
                self.concentrate(urgent);
                if self.has_replies(urgent) {
                    return None;
                }
            }
            if !self.reading.is_empty() {
                self.asking = self
                    .reading
                    .split_off(self.reading.len().saturating_sub(KEYS_PER_NEED));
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
                return None;
            } else {
                let writes = self.begin_round(&service.store);
                if !writes.is_empty() {
                    return Some(Need::Write(writes));
                }
            }
        }
    }

    /// Takes the answer to the last need.
    pub fn accept(&mut self, service: &Service, answer: Answer) {
        let asking = mem::take(&mut self.asking).into_iter();
        match answer {
            Answer::Read(Ok(entries)) => {
                let now = service.store.date();
                for (lane, entry) in asking.zip(entries) {
                    self.finish_read(service, lane, entry, now);
                }
            }
            // The other keys are not tried, because each attempt could take until its timeout.
            Answer::Read(Err(error)) => {
                let error = Reply::from(error);
                for mut lane in asking.chain(mem::take(&mut self.reading)) {
                    self.fail(&mut lane, usize::MAX, &error);
                }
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
            .all(Option::is_some)
    }

    fn bytes_of(&self, count: usize) -> usize {
        if self.taken + count == self.tasks.len() {
            return self.reply_bytes;
        }
        self.replies[self.taken..][..count]
            .iter()
            .flatten()
            .map(Reply::stored_bytes)
            .sum()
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
        for lane in mem::take(&mut self.lanes) {
            if self
                .next_operation(&lane)
                .is_some_and(Operation::only_reads)
            {
                self.reading.push(lane);
            } else if let Some((write, direct)) = self.plan_direct_write(store, &lane) {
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

    /// Puts off the reads and updates that are not for the next `urgent` tasks. Fails those tasks if their own replies
    /// are too large.
    fn concentrate(&mut self, urgent: usize) {
        let end = self.taken + urgent;
        for lanes in [&mut self.reading, &mut self.updating] {
            let later = lanes.partition_point(|lane| lane.waiting()[0] >= end);
            self.lanes.extend(lanes.drain(..later));
        }
        if self.reply_bytes > MAX_WORKING_BYTES && self.bytes_of(urgent) > MAX_WORKING_BYTES {
            for mut lane in mem::take(&mut self.reading)
                .into_iter()
                .chain(mem::take(&mut self.updating))
            {
                self.answer(&mut lane, TOO_MUCH_DATA);
                self.keep_unfinished(lane);
            }
        }
    }

    fn next_jobs(&mut self) -> Vec<Job> {
        let (mut jobs, mut bytes) = (Vec::new(), 0);
        while jobs.len() < KEYS_PER_NEED
            && bytes < BYTES_PER_ROUND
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
            bytes += tasks
                .iter()
                .map(Task::least_cost)
                .max()
                .unwrap_or(0)
                .min(BYTES_PER_ROUND);
            jobs.push(Job { key, tasks });
            self.asking.push(lane);
        }
        jobs
    }

    /// Runs a script that has declared no key. Returns false if it needs more effort.
    fn run_without_key(&mut self, service: &Service, lane: Lane, effort: Effort) -> bool {
        let task = &self.tasks[lane.waiting()[0]].1;
        match Evaluation::new(service, NO_KEY, None, effort).apply_patiently(task) {
            Ok(reply) => {
                task.commit(&reply);
                self.finish_update(lane, Progress::Answered(vec![reply]));
            }
            Err(Interrupt::Moved(key)) => self.finish_update(lane, Progress::Moved(key)),
            Err(Interrupt::Slow) => {
                self.updating.push(lane);
                return false;
            }
        }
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
            .filter_map(|index| self.tasks[*index].1.operation());
        if !lane.may_merge || !operations.next().is_some_and(Operation::sets_expiry) {
            return false;
        }
        // A rate limiter that follows each increment with `EXPIRE` keeps its direct writes.
        operations
            .rev()
            .take_while(|later| !later.leaves_no_lasting_value())
            .any(Operation::inherits_expiry)
    }

    fn finish_read(&mut self, service: &Service, mut lane: Lane, entry: Option<Entry>, now: i64) {
        let mut state = State::new(entry, now, service.store.max_value());
        while let Some(operation) = self.next_operation(&lane)
            && operation.only_reads()
        {
            let reply = state.apply(operation);
            self.answer(&mut lane, reply);
        }
        service.statistics.record_reads(&state);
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
            Err(e) if is_cluster_fault(&e) => self.fail(&mut lane, direct.count, &e.into()),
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
            }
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
            self.reply_bytes += reply.stored_bytes();
            self.replies[*index] = Some(mem::replace(&mut reply, previous));
        }
        lane.done += count;
    }

    fn answer(&mut self, lane: &mut Lane, reply: Reply) {
        self.reply_bytes += reply.stored_bytes();
        self.replies[lane.indexes[lane.done]] = Some(reply);
        lane.done += 1;
        lane.moves = 0;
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
fn is_plain(store: &Store, set: &Set) -> bool {
    set.condition == SetIf::Always
        && set.reply == SetReply::OkOrNil
        && set.expiry != Expiry::Keep
        && set.value.len() <= store.max_value()
}
