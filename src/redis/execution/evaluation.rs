//! `Evaluation`: applies tasks to a workspace, within the effort that the thread can afford.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::memory::{INCLUDED, JobMemory};
use super::operator::{Allowance, Operator};
use super::script_host::{Receivers, ScriptHost, Trace};
use super::task::{Interrupt, KeyTask, Scope, Task};
use super::workspace::Workspace;
use crate::diststore::BusTopic;
use crate::redis::commands::operation::Operation;
use crate::redis::commands::scripts::{self, TOO_MANY_VALUES};
use crate::redis::pubsub::broadcast;
use crate::redis::scripts::interpreters::{BRIEF_RUN, LONG_RUN};
use crate::redis::scripts::invocation::{Effects, Invocation};
use crate::redis::scripts::lua::{Arguments, Limits, Stopped};
use crate::redis::state::service::Service;
use crate::redis::wire::reply::{MAX_WORKING_BYTES, Reply, TOO_MUCH_DATA, TOO_MUCH_WORK};
use crate::redis::workers::Effort;
use crate::sys::Instant;

/// How often a script is run again with better counts of receivers. Its channels could depend on those counts.
const MAX_RECOUNTS: usize = 2;

/// The most brief runs of a script before it waits for a long run.
const MAX_BRIEF_RUNS: usize = 4;

/// The most bytes that a transaction may copy. A change after a `GET` copies the whole value.
const MAX_COPIED: usize = 3 << 30;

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

pub(super) struct Evaluation<'a> {
    pub workspace: Workspace<'a>,
    /// How long the scripts have run so far.
    pub script_time: Duration,
    /// Whether the next task may publish.
    pub may_publish: bool,
    service: &'a Service,
    effort: Effort,
    receivers: Receivers,
    /// Set once receivers could not be counted. Each further attempt could take until its timeout.
    failure: Option<Reply>,
}

impl<'a> Evaluation<'a> {
    pub fn new(service: &'a Service, workspace: Workspace<'a>, effort: Effort) -> Evaluation<'a> {
        Evaluation {
            workspace,
            service,
            effort,
            receivers: Receivers::new(),
            script_time: Duration::ZERO,
            may_publish: true,
            failure: None,
        }
    }

    /// Applies a task, and gives its scripts a brief run.
    pub fn apply(&mut self, task: &KeyTask, memory: &JobMemory) -> Result<Reply, Interrupt> {
        self.apply_and_pay(task, memory, Attempt::Brief)
    }

    /// Applies a task, and gives its scripts a long run if they need one and the thread can afford it.
    pub fn apply_patiently(
        &mut self,
        task: &KeyTask,
        memory: &JobMemory,
    ) -> Result<Reply, Interrupt> {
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
        task: &KeyTask,
        memory: &JobMemory,
        attempt: Attempt,
    ) -> Result<Reply, Interrupt> {
        let limits = self.limits(attempt);
        // A brief run is not charged, so that short scripts never wait.
        let charged = match attempt {
            Attempt::Brief => 0,
            Attempt::Long | Attempt::WithLoan => limits.memory,
        };
        let mut run = Run {
            memory,
            attempt,
            limits,
        };
        // A savepoint would keep an operation from changing the value in place. It pays for its reply in advance.
        if let (key, Task::Plain(operation)) = task
            && !matches!(operation, Operation::Across(_))
        {
            let position = self.workspace.open(key)?;
            self.workspace.pay_for(position, 0, memory)?;
            memory.cover(self.workspace.state(position).footprint())?;
            let reply = self.apply_within(task, &mut run)?;
            if reply.stored_bytes() > INCLUDED {
                memory.keep(reply.stored_bytes());
            }
            return Ok(reply);
        }
        memory.cover_values(charged)?;
        self.workspace.save();
        let result = self.apply_within(task, &mut run);
        memory.free(charged);
        let result = result.and_then(|reply| {
            let bytes = reply.stored_bytes() + task.1.published_bytes();
            if bytes > INCLUDED {
                memory.cover_values(bytes)?;
            }
            Ok(reply)
        });
        self.workspace.keep_if(result.is_ok());
        result
    }

    fn apply_within(
        &mut self,
        (key, task): &KeyTask,
        run: &mut Run<'_>,
    ) -> Result<Reply, Interrupt> {
        match task {
            Task::Plain(operation) => {
                let allowance = Allowance {
                    memory: run.memory,
                    effort: self.effort,
                    in_script: None,
                };
                Operator::new(self.service, &mut self.workspace, allowance).run(key, operation)
            }
            Task::Script(invocation) => self.run_script(invocation, run),
            Task::Publish(_) if !self.may_publish => Err(Interrupt::OtherPublisher),
            Task::Publish(_) if self.effort == Effort::Brief => Err(Interrupt::Slow),
            Task::Publish(_) => Ok(Reply::Nil),
            Task::Transaction(tasks, scope) => {
                for (key, version) in task.watched() {
                    let position = self.workspace.open(key)?;
                    self.workspace.pay_for(position, 0, run.memory)?;
                    if !self.workspace.state(position).has_version(*version) {
                        return Ok(Reply::NilArray);
                    }
                }
                self.workspace.save();
                let mut reply_bytes = 0;
                let result = self.transact(tasks, scope, run, &mut reply_bytes);
                run.memory.free(reply_bytes);
                self.workspace
                    .keep_if(matches!(result, Ok(Reply::Array(_))));
                result
            }
        }
    }

    /// Applies the tasks of a transaction. Adds the memory that it keeps for their replies to `reply_bytes`.
    fn transact(
        &mut self,
        tasks: &[KeyTask],
        scope: &Scope,
        run: &mut Run<'_>,
        reply_bytes: &mut usize,
    ) -> Result<Reply, Interrupt> {
        let mut replies = Vec::with_capacity(tasks.len());
        let before = self.workspace.tally.computed_bytes;
        for task in tasks {
            let reply = self.apply_within(task, run)?;
            if reply.aborts_request() || (reply.is_error() && matches!(scope, Scope::Command)) {
                return Ok(reply);
            }
            // The replies can keep every intermediate value in memory, and the value of every key.
            let bytes = reply.stored_bytes() + task.1.published_bytes();
            let computed = self.workspace.tally.computed_bytes - before;
            if *reply_bytes + bytes > MAX_WORKING_BYTES
                && (computed > MAX_WORKING_BYTES || self.workspace.is_for_several_keys())
            {
                return Ok(TOO_MUCH_DATA);
            }
            if computed > MAX_COPIED {
                return Ok(TOO_MUCH_WORK);
            }
            run.memory.cover_values(bytes)?;
            *reply_bytes += bytes;
            replies.push(reply);
        }
        Ok(Reply::Array(replies))
    }

    /// Runs a script after a savepoint, which the caller must end. Returns its result and what else it has done.
    fn try_script(
        &mut self,
        invocation: &Invocation,
        Run { memory, limits, .. }: &mut Run<'_>,
    ) -> (Result<Reply, Stopped>, Trace) {
        let [keys, values] = [&invocation.keys, &invocation.values]
            .map(|words| Vec::from_iter(words.iter().map(Vec::as_slice)));
        let arguments = Arguments {
            keys: &keys,
            values: &values,
            seed: invocation.seed,
            resp: invocation.resp,
        };
        let allowance = Allowance {
            memory,
            effort: self.effort,
            in_script: Some(limits.memory),
        };
        let receivers = self.may_publish.then_some(&self.receivers);
        self.workspace.save();
        let mut host = ScriptHost::new(
            self.service,
            invocation,
            &mut self.workspace,
            allowance,
            receivers,
        );
        let result = self.service.interpreters.with(|interpreter| {
            let began = Instant::now();
            let result = interpreter.run(&invocation.cached.script, &arguments, *limits, &mut host);
            let time = began.elapsed().saturating_sub(host.trace.waiting_time);
            limits.time = limits.time.saturating_sub(time);
            invocation.nanos.fetch_add(time.as_nanos() as u64, Relaxed);
            result
        });
        (result.unwrap_or_else(Ok), host.trace)
    }

    /// Counts the receivers of the channels for which a script has assumed none. Returns true if it was wrong.
    fn count_receivers(&mut self, effects: &Effects) -> Result<bool, Interrupt> {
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
        let counts = broadcast::count(
            &self.service.store.per_key().bus,
            &Vec::from_iter(questions),
        );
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
        let limits = run.limits;
        let computed_bytes = self.workspace.tally.computed_bytes;
        let (mut result, mut trace) = self.try_script(invocation, run);
        for _ in 0..MAX_RECOUNTS {
            if result.is_err()
                || !self
                    .count_receivers(&trace.effects)
                    .inspect_err(|_| self.workspace.undo())?
            {
                break;
            }
            self.workspace.undo();
            run.limits = limits;
            (result, trace) = self.try_script(invocation, run);
        }
        // As in Redis, a script that ends with an error keeps what it has done until then.
        self.workspace.keep_if(result.is_ok());
        self.script_time += limits.time - run.limits.time;
        let has_failed = result.as_ref().is_ok_and(Reply::is_error) || trace.abort.is_some();
        self.report_refusals(invocation, &trace.refused, has_failed);
        match (result, trace.interrupt) {
            (Ok(reply), _) => {
                // The script's intermediate values have been freed, but its reply and its messages remain.
                self.workspace.tally.computed_bytes =
                    computed_bytes + reply.stored_bytes() + trace.effects.bytes;
                *invocation.effects.lock() = trace.effects;
                Ok(reply)
            }
            _ if let Some(error) = trace.abort => Ok(error),
            (Err(Stopped::Values), _) => Ok(TOO_MANY_VALUES),
            (_, Some(interrupt)) if !matches!(interrupt, Interrupt::Slow) => Err(interrupt),
            _ if run.attempt == Attempt::Brief => Err(Interrupt::Slow),
            (Err(Stopped::Time), _) => Ok(scripts::out_of_time()),
            _ if run.attempt == Attempt::Long
                && self.limits(Attempt::WithLoan).memory > limits.memory =>
            {
                Err(Interrupt::Slow)
            }
            _ => Ok(scripts::out_of_memory(limits.memory)),
        }
    }
}
