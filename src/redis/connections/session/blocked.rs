//! Runs a blocking command: makes its attempts, and lets the connection sleep between them.
//!
//! A timeout, a signal or the end of the connection counts only between two attempts, so none of them can overtake a
//! pop. If the client has left by the time that its pop has committed, the item is put back.

use std::sync::Arc;
use std::time::Duration;

use log::warn;

use super::{Purpose, Session};
use crate::base::budget::{Reservation, UNIT, Use};
use crate::node::redis_errors::Refusal;
use crate::redis::commands::definition::Command;
use crate::redis::commands::operation::Operation;
use crate::redis::commands::operation::wait::Wait;
use crate::redis::execution::pipeline::Handled;
use crate::redis::execution::task::{KeyTask, Task};
use crate::redis::state::waiters::{Signal, Waiter};
use crate::redis::wire::reply::Reply;
use crate::sys::Instant;

/// The most keys on which one command may wait.
pub(super) const MAX_KEYS: usize = 4096;

pub(super) const TOO_MANY_KEYS: Reply = Reply::refusal(
    Refusal::OverLimit,
    "ERR a command can wait for at most 4096 keys",
);

/// The pause after an attempt that has failed without effect.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// How often an item is put back, if that fails without effect. Each try goes on for up to ten seconds.
const MAX_PUT_BACKS: usize = 3;

/// The memory that a waiter takes for each key, apart from the copies of the key.
const KEY_OVERHEAD: usize = 512;

pub(super) const NO_MEMORY: Reply = Reply::refusal(
    Refusal::OutOfSpace,
    "OOM the waiting clients have used up their memory; wait for fewer keys, or see --max-work-memory",
);

/// A blocking command that has no reply yet.
pub(super) struct Blocked {
    name: &'static str,
    task: KeyTask,
    wait: Arc<Wait>,
    waiter: Arc<Waiter>,
    deadline: Option<Instant>,
    /// The error of the last attempt, if that has failed, and the time for the next.
    failure: Option<(Reply, Instant)>,
    _memory: Reservation,
}

impl Drop for Blocked {
    fn drop(&mut self) {
        self.wait.end();
    }
}

impl Session {
    /// Returns true while closing the connection could lose an item.
    pub fn is_popping(&self) -> bool {
        let purpose = self.running.as_deref().map(|(_, purpose)| purpose);
        matches!(purpose, Some(Purpose::Attempt | Purpose::PutBack(..))) && !self.is_suspended
    }

    /// Returns the time at which a blocked connection needs a slice even if nothing wakes it.
    pub fn wakes_at(&self) -> Option<Instant> {
        if let Some(forwarder) = &self.forwarder {
            return forwarder.blocked.as_ref()?.deadline;
        }
        let blocked = self.blocked.as_ref()?;
        let retry_at = blocked.failure.as_ref().map(|(_, at)| *at);
        blocked.deadline.into_iter().chain(retry_at).min()
    }

    /// Begins a command that may block. Returns None if this call of it does not, or is invalid.
    pub(super) fn block(
        &mut self,
        command: &'static Command,
        arguments: &[&[u8]],
    ) -> Option<Handled> {
        let planned = command.plan_one(arguments, self.client.database, self.store().date());
        let (key, Operation::Across(procedure)) = planned.ok()? else {
            return None;
        };
        let wait = procedure.wait.clone()?;
        let timeout = wait.timeout?;
        if !self.pipeline.is_empty() {
            return Some(Handled::AfterPipeline);
        }
        if wait.keys.len() > MAX_KEYS {
            return Some(self.refuse(command.name, &TOO_MANY_KEYS));
        }
        let Some(memory) = self.reserve_for_wait(arguments) else {
            return Some(self.refuse(command.name, &NO_MEMORY));
        };
        let task = (key, Task::Plain(Operation::Across(procedure)));
        self.blocked = Some(Box::new(Blocked {
            name: command.name,
            task: task.clone(),
            waiter: wait.begin(&self.client),
            wait,
            deadline: Instant::now().checked_add(timeout),
            failure: None,
            _memory: memory,
        }));
        self.start(vec![task], Purpose::Attempt);
        Some(Handled::Taken)
    }

    /// A wait can last for ever, so it must not hold memory for which a push may be waiting. It therefore uses the
    /// subscribers' budget.
    pub(super) fn reserve_for_wait(&self, arguments: &[&[u8]]) -> Option<Reservation> {
        let budget = &self.client.service.store.work_memory().subscribers;
        let bytes = arguments
            .iter()
            .map(|word| 4 * word.len() + KEY_OVERHEAD)
            .sum();
        let mut memory = budget.open(Duration::ZERO);
        let leaves_room = bytes < UNIT || budget.used() + bytes <= budget.claim() / 2;
        (leaves_room && memory.try_cover(bytes, Use::Buffer)).then_some(memory)
    }

    /// Decides what becomes of a command that is between two attempts.
    pub(super) fn review_wait(&mut self) {
        let Some(blocked) = &mut self.blocked else {
            return;
        };
        let (signal, now) = (blocked.waiter.take_signal(), Instant::now());
        if blocked.wait.has_input_ended() || matches!(signal, Some(Signal::Disconnect)) {
            return self.disconnect_waiter();
        }
        if let Some(Signal::Unblock(reply)) = signal {
            return self.end_wait(&reply);
        }
        if blocked.deadline.is_some_and(|deadline| now >= deadline) {
            // Items may be waiting while the key is unavailable, so nil would be misleading.
            let error = blocked.failure.take().map(|(error, _)| error);
            return self.end_wait(&error.unwrap_or(Reply::NilArray));
        }
        if signal.is_some() || blocked.failure.as_ref().is_some_and(|(_, at)| now >= *at) {
            let task = blocked.task.clone();
            self.start(vec![task], Purpose::Attempt);
        }
    }

    pub(super) fn end_attempt(&mut self, reply: Reply) {
        let (blocked, service) = (self.blocked.as_mut(), &self.client.service);
        let blocked = blocked.expect("an attempt belongs to a blocked command");
        if reply.is_nil() {
            blocked.failure = None;
            blocked.wait.sleep();
        } else if !reply.is_unavailable() {
            return self.deliver(&reply);
        } else if service.store.serves_clients() {
            blocked.failure = Some((reply, Instant::now() + RETRY_PAUSE));
            service.waiters.suspend(&blocked.waiter);
        } else {
            // Workers reconnect by themselves, but many exit after an error reply.
            return self.disconnect_waiter();
        }
        self.client.pin_if_possible();
        // The connection may have got its signal or its last event during the attempt.
        self.review_wait();
    }

    fn deliver(&mut self, reply: &Reply) {
        let wait = &self.blocked.as_ref().expect("a command is blocked").wait;
        // A node that stops ends the input of all its connections, but their clients still read.
        let may_still_read =
            || self.client.service.server.is_stopping() && !self.client.entry.closer.is_requested();
        if let Some(undo) = &wait.undo
            && wait.has_input_ended()
            && !may_still_read()
            && let Some((key, operation)) = undo(reply)
        {
            return self.put_back((key, Task::Plain(operation)), 1);
        }
        self.end_wait(reply);
    }

    fn put_back(&mut self, task: KeyTask, tries: usize) {
        self.start(vec![task.clone()], Purpose::PutBack(task, tries));
    }

    pub(super) fn end_put_back(&mut self, task: KeyTask, tries: usize, reply: &Reply) {
        if reply.is_unavailable() && tries < MAX_PUT_BACKS {
            return self.put_back(task, tries + 1);
        }
        if let Reply::Error(error, _) = reply {
            let client = &self.client.profile;
            warn!(
                "{client} left while it popped an item, which may not have been put back: {error}"
            );
        }
        self.disconnect_waiter();
    }

    fn end_wait(&mut self, reply: &Reply) {
        let name = self.blocked.take().expect("a command is blocked").name;
        self.client.unpin_unless_subscribed();
        // The wait counts neither as idle time nor as the time of a command.
        self.client.traffic.last_received = Instant::now();
        self.answer(name, reply);
    }

    fn disconnect_waiter(&mut self) {
        (self.blocked, self.end) = (None, Some(Ok(())));
    }
}
