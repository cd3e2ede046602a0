//! `Evaluation`: applies tasks to the state of one key, within the effort that the thread can afford.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::memory::{INCLUDED, JobMemory, Shortfall};
use super::script_host::{Halt, Receivers, ScriptHost, Trace};
use super::task::{Progress, Scope, Task};
use crate::diststore::BusTopic;
use crate::node::redis_errors::Refusal;
use crate::protocol::placement::KeyBytes;
use crate::redis::commands::key_state::KeyState;
use crate::redis::pubsub::broadcast;
use crate::redis::scripts::interpreters::{BRIEF_RUN, LONG_RUN};
use crate::redis::scripts::invocation::{Effects, Invocation};
use crate::redis::scripts::lua::{Arguments, Limits, Stopped};
use crate::redis::state::service::Service;
use crate::redis::wire::reply::{MAX_WORKING_BYTES, Reply, TOO_MUCH_DATA};
use crate::redis::workers::Effort;
use crate::store::Entry;
use crate::sys::Instant;

/// How often a script is run again with better counts of receivers. Its channels could depend on those counts.
const MAX_RECOUNTS: usize = 2;

/// The most brief runs of a script before it waits for a long run.
const MAX_BRIEF_RUNS: usize = 4;

/// The most bytes that a transaction may copy for one key. A change after a `GET` copies the whole value.
const MAX_COPIED: usize = 3 << 30;

const TOO_MUCH_WORK: Reply = Reply::refusal(
    Refusal::OverLimit,
    "ERR the transaction changes a large value too often; send fewer commands at a time",
);
const SECOND_KEY: Reply = Reply::refusal(
    Refusal::SeveralKeys,
    "CROSSSLOT a script can touch only one key, so it has changed nothing",
);
pub(crate) const UNDECLARED_KEY: Reply = Reply::refusal(
    Refusal::SeveralKeys,
    "CROSSSLOT this script can touch only KEYS[1], so it has changed nothing",
);

/// Why a task has no reply yet. It has left the state as it was.
pub(crate) enum Interrupt {
    /// It needs a worker or a further attempt.
    Slow,
    /// It is a script that wants this other key.
    Moved(KeyBytes),
    NeedsMemory(Shortfall),
    /// It publishes, and must wait for the earlier tasks of its connection.
    TooEarly,
    /// It publishes, and the cluster is unavailable.
    Failed(Reply),
}

impl Interrupt {
    /// Returns the progress of a job whose first task was interrupted, or None if the task just needs more time.
    pub fn progress(self) -> Option<Progress> {
        match self {
            Interrupt::Slow => None,
            Interrupt::Moved(key) => Some(Progress::Moved(key)),
            Interrupt::NeedsMemory(shortfall) => Some(Progress::NeedsMemory(shortfall)),
            Interrupt::TooEarly => Some(Progress::TooEarly),
            Interrupt::Failed(error) => Some(Progress::Failed(1, error)),
        }
    }
}

impl From<Shortfall> for Interrupt {
    fn from(wanted: Shortfall) -> Interrupt {
        Interrupt::NeedsMemory(wanted)
    }
}

/// The attempts at a task, in their order. Its scripts start again in the next one if they have reached a limit.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    Brief,
    Long,
    /// Only one connection at a time can have a loan, so a script asks for one only after it has run out of memory.
    WithLoan,
}

/// What the scripts of one task may still take.
struct Run<'a> {
    memory: &'a JobMemory,
    attempt: Attempt,
    limits: Limits,
}

pub(crate) struct Evaluation<'a> {
    pub state: KeyState,
    /// How long the scripts have run so far.
    pub script_time: Duration,
    /// Whether the next task may publish.
    pub may_publish: bool,
    service: &'a Service,
    key: &'a [u8],
    effort: Effort,
    receivers: Receivers,
    /// Set once receivers could not be counted. Each further attempt could take until its timeout.
    failure: Option<Reply>,
}

impl<'a> Evaluation<'a> {
    pub fn new(
        service: &'a Service,
        key: &'a [u8],
        entry: Option<Entry>,
        effort: Effort,
    ) -> Evaluation<'a> {
        let state = KeyState::new(entry, service.store.date(), service.store.max_value());
        Evaluation {
            state,
            service,
            key,
            effort,
            receivers: Receivers::new(),
            script_time: Duration::ZERO,
            may_publish: false,
            failure: None,
        }
    }

    /// Applies a task, and gives its scripts a brief run.
    pub fn apply(&mut self, task: &Task, memory: &JobMemory) -> Result<Reply, Interrupt> {
        self.apply_and_pay(task, memory, Attempt::Brief)
    }

    /// Applies a task, and gives its scripts a long run if they need one and the thread can afford it.
    pub fn apply_patiently(&mut self, task: &Task, memory: &JobMemory) -> Result<Reply, Interrupt> {
        // While runaway scripts load the host, a short script can run out of time because its thread was not running.
        // It then gets more attempts before it queues up behind them.
        let long_run = self.limits(Attempt::Long).memory;
        for _ in 0..MAX_BRIEF_RUNS {
            match self.apply(task, memory) {
                Err(Interrupt::Slow) if self.effort == Effort::Unlimited => (),
                result => return result,
            }
            if !self.service.interpreters.are_busy() && memory.cover(long_run).is_ok() {
                break;
            }
        }
        memory.cover(long_run)?;
        let _permit = match self.service.interpreters.permit() {
            Ok(permit) => permit,
            Err(busy) => return Ok(busy),
        };
        match self.apply_and_pay(task, memory, Attempt::Long) {
            Err(Interrupt::Slow) => self.apply_and_pay(task, memory, Attempt::WithLoan),
            result => result,
        }
    }

    /// Returns the most memory that one connection may have without a loan.
    pub fn claim(&self) -> usize {
        self.service.store.work_memory().requests.claim()
    }

    /// Returns the limits of a script. They leave room for its arguments and for writing its value.
    fn limits(&self, attempt: Attempt) -> Limits {
        let claim = match attempt {
            Attempt::Brief => return BRIEF_RUN,
            Attempt::Long => self.claim(),
            Attempt::WithLoan => self.service.store.work_memory().requests.claim_with_loan(),
        };
        let memory = LONG_RUN.memory.min(claim / 3);
        Limits { memory, ..LONG_RUN }
    }

    /// Applies a task, unless there is no memory for its run or its reply.
    fn apply_and_pay(
        &mut self,
        task: &Task,
        memory: &JobMemory,
        attempt: Attempt,
    ) -> Result<Reply, Interrupt> {
        let limits = self.limits(attempt);
        // A brief run is not charged, so that short scripts never wait.
        let charged = match attempt {
            Attempt::Brief => 0,
            Attempt::Long | Attempt::WithLoan => limits.memory,
        };
        memory.cover_value(self.state.len())?;
        // A copy of the state would keep an operation from changing the value in place. It pays in advance instead.
        let mut before = None;
        match task {
            Task::Plain(_) => memory.cover(self.state.len())?,
            _ => before = Some(self.state.clone()),
        }
        memory.cover(charged)?;
        memory.keep(charged);
        let result = self.apply_within(
            task,
            &mut Run {
                memory,
                attempt,
                limits,
            },
        );
        memory.free(charged);
        let reply = result?;
        let bytes = reply.stored_bytes() + task.published_bytes();
        if bytes > INCLUDED {
            if let Some(before) = before {
                memory.cover(bytes).inspect_err(|_| self.state = before)?;
            }
            memory.keep(bytes);
        }
        Ok(reply)
    }

    fn apply_within(&mut self, task: &Task, run: &mut Run<'_>) -> Result<Reply, Interrupt> {
        match task {
            Task::Plain(operation) => {
                let length = operation.written_length(&self.state);
                run.memory.cover_value(length)?;
                let bytes = self.state.computed_bytes + length;
                let pay = |more: usize| {
                    if self.effort == Effort::Brief && bytes + more > BRIEF_RUN.memory {
                        return Err(Interrupt::Slow);
                    }
                    Ok(run.memory.cover(more)?)
                };
                pay(0)?;
                let reply = operation.apply(&self.service.store, &mut self.state, pay)?;
                if let Reply::Bytes(copied) = &reply {
                    self.state.computed_bytes += copied.len();
                }
                Ok(reply)
            }
            Task::Script(invocation) => self.run_script(invocation, run),
            Task::Publish(_) if self.effort == Effort::Brief => Err(Interrupt::Slow),
            Task::Publish(_) => Ok(Reply::Nil),
            Task::Transaction(_, Scope::Watching(version)) if !self.state.has_version(*version) => {
                Ok(Reply::NilArray)
            }
            Task::Transaction(tasks, scope) => {
                self.may_publish |= *scope == Scope::Part;
                let before = self.state.clone();
                let result = self.transact(tasks, run);
                if !matches!(result, Ok(Reply::Array(_))) {
                    self.state = before;
                }
                result
            }
        }
    }

    fn transact(&mut self, tasks: &[Task], run: &mut Run<'_>) -> Result<Reply, Interrupt> {
        let (mut replies, mut bytes) = (Vec::with_capacity(tasks.len()), 0);
        for task in tasks {
            let reply = match self.apply_within(task, run) {
                Err(Interrupt::Moved(_)) => return Ok(UNDECLARED_KEY),
                result => result?,
            };
            // The replies can keep every intermediate value in memory.
            bytes += reply.stored_bytes() + task.published_bytes();
            if bytes.min(self.state.computed_bytes) > MAX_WORKING_BYTES {
                return Ok(TOO_MUCH_DATA);
            }
            if self.state.computed_bytes > MAX_COPIED {
                return Ok(TOO_MUCH_WORK);
            }
            run.memory.cover(bytes)?;
            replies.push(reply);
        }
        Ok(Reply::Array(replies))
    }

    /// Runs a script without changing the state. Returns its result and what it has done.
    fn try_script(
        &self,
        invocation: &Invocation,
        Run { memory, limits, .. }: &mut Run<'_>,
    ) -> (Result<Reply, Stopped>, Trace) {
        let arguments = Arguments {
            keys: &invocation.keys,
            values: &invocation.values,
            seed: invocation.seed,
            resp: invocation.resp,
        };
        let receivers = (self.effort == Effort::Unlimited).then_some(&self.receivers);
        let mut host = ScriptHost::new(
            self.service,
            invocation,
            self.key,
            self.state.clone(),
            limits.memory,
            receivers,
            memory,
        );
        let result = self.service.interpreters.with(|interpreter| {
            let began = Instant::now();
            let result = interpreter.run(&invocation.cached.script, &arguments, *limits, &mut host);
            let time = began.elapsed();
            limits.time = limits.time.saturating_sub(time);
            invocation.nanos.fetch_add(time.as_nanos() as u64, Relaxed);
            result
        });
        (result.unwrap_or_else(Ok), host.trace)
    }

    /// Counts the receivers of the channels for which a script has assumed none. Returns true if it was wrong.
    fn count_receivers(&mut self, effects: &Effects) -> Result<bool, Interrupt> {
        if !effects.publications.is_empty() && !self.may_publish {
            return Err(Interrupt::TooEarly);
        }
        let names = effects.publications.iter().map(|message| &message.name);
        let unknown: BTreeSet<Vec<u8>> = names
            .filter(|name| !self.receivers.contains_key(*name))
            .cloned()
            .collect();
        if unknown.is_empty() {
            return Ok(false);
        }
        if let Some(error) = &self.failure {
            return Err(Interrupt::Failed(error.clone()));
        }
        let questions = unknown
            .iter()
            .map(|name| broadcast::message(BusTopic::COUNT_RECEIVERS, name, b""));
        let counts = broadcast::count(&self.service.store.bus, &Vec::from_iter(questions));
        let counts =
            counts.map_err(|error| Interrupt::Failed(self.failure.insert(error).clone()))?;
        let was_wrong = counts.iter().any(|count| *count != 0);
        self.receivers.extend(unknown.into_iter().zip(counts));
        Ok(was_wrong)
    }

    /// Reports the commands that a script was refused, unless an earlier run of the same call has reported them.
    fn report_refusals(
        &self,
        invocation: &Invocation,
        refused: &[(String, Reply)],
        has_failed: bool,
    ) {
        let (errors, reported) = (
            self.service.errors(),
            invocation.reported.fetch_max(refused.len(), Relaxed),
        );
        for (nth, (command, error)) in refused.iter().enumerate().skip(reported) {
            if let Reply::Error(text, Some(refusal)) = error {
                errors.refuse(
                    *refusal,
                    command,
                    format_args!("a script of {}", invocation.client),
                );
                // The connection counts the error with which a script ends.
                if !has_failed || nth + 1 < refused.len() {
                    errors.count(text);
                }
            }
        }
    }

    fn run_script(
        &mut self,
        invocation: &Invocation,
        run: &mut Run<'_>,
    ) -> Result<Reply, Interrupt> {
        *invocation.effects.lock() = Effects::default();
        let (cached, limits) = (&invocation.cached, run.limits);
        let (mut result, mut trace) = self.try_script(invocation, run);
        for _ in 0..MAX_RECOUNTS {
            if result.is_err() || !self.count_receivers(&trace.effects)? {
                break;
            }
            run.limits = limits;
            (result, trace) = self.try_script(invocation, run);
        }
        self.script_time += limits.time - run.limits.time;
        let has_failed = result.as_ref().is_ok_and(Reply::is_error);
        self.report_refusals(invocation, &trace.refused, has_failed);
        match (result, trace.halt) {
            // As in Redis, a script that ends with an error keeps what it has done until then.
            (Ok(reply), _) => {
                cached.has_run.store(true, Relaxed);
                // The script's intermediate values have been freed, but its reply and its messages remain.
                trace.state.computed_bytes =
                    self.state.computed_bytes + reply.stored_bytes() + trace.effects.bytes;
                self.state = trace.state;
                *invocation.effects.lock() = trace.effects;
                Ok(reply)
            }
            (_, Some(Halt::NeedsMemory(wanted))) => Err(wanted.into()),
            (_, Some(Halt::Publishes)) if !self.may_publish => Err(Interrupt::TooEarly),
            (_, Some(Halt::SecondKey)) => Ok(SECOND_KEY),
            (_, Some(Halt::OtherKey(key))) => {
                cached.has_strayed.store(true, Relaxed);
                Err(Interrupt::Moved(key))
            }
            _ if run.attempt == Attempt::Brief => Err(Interrupt::Slow),
            (Err(Stopped::Time), _) => Ok(Reply::refused(
                Refusal::OverLimit,
                format!(
                    "the script has exceeded its time limit of {:?}, so it has changed nothing",
                    LONG_RUN.time
                ),
            )),
            _ if run.attempt == Attempt::Long
                && self.limits(Attempt::WithLoan).memory > limits.memory =>
            {
                Err(Interrupt::Slow)
            }
            _ => Ok(Reply::refused(
                Refusal::OverLimit,
                format!(
                    "the script has exceeded its memory limit of {} MiB, so it has changed nothing",
                    limits.memory >> 20
                ),
            )),
        }
    }
}
