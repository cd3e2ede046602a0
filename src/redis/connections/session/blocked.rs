//! Runs a blocking command: makes its attempts, and lets the connection sleep between them.
//!
//! A timeout, a signal or the end of the connection counts only between two attempts, so none of them can overtake a
//! pop. If the client has left by the time that its pop has committed, the item is put back.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use log::warn;

use super::{Purpose, Session};
use crate::node::redis_errors::{QUEUE_WARNING, Refusal};
use crate::redis::commands::definition::Command;
use crate::redis::commands::operation::Operation;
use crate::redis::commands::operation::wait::Wait;
use crate::redis::execution::pipeline::Handled;
use crate::redis::execution::task::{KeyTask, Task};
use crate::redis::state::waiters::{Demand, Signal, Waiter};
use crate::redis::wire::reply::Reply;
use crate::sys::Instant;

/// The most keys on which one command may wait.
const MAX_KEYS: usize = 4096;

const TOO_MANY_KEYS: Reply = Reply::refusal(
    Refusal::OverLimit,
    "ERR a command can wait for at most 4096 keys",
);

/// The pause after an attempt that has failed without effect.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A blocking command that has no reply yet.
pub(super) struct Blocked {
    name: &'static str,
    task: KeyTask,
    wait: Arc<Wait>,
    waiter: Arc<Waiter>,
    deadline: Option<Instant>,
    /// The error of the last attempt, if that has failed, and the time for the next.
    failure: Option<(Reply, Instant)>,
}

impl Drop for Blocked {
    fn drop(&mut self) {
        self.wait.end();
    }
}

impl Session {
    pub fn is_blocked(&self) -> bool {
        self.blocked.is_some()
    }

    /// Returns true while closing the connection could lose an item.
    pub fn is_popping(&self) -> bool {
        let purpose = self.running.as_deref().map(|(_, purpose)| purpose);
        matches!(purpose, Some(Purpose::Attempt | Purpose::PutBack)) && !self.is_suspended
    }

    /// Returns the time at which a blocked connection needs a slice even if nothing wakes it.
    pub fn wakes_at(&self) -> Option<Instant> {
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
        let (now, mut planned) = (self.store().date(), None);
        let keep = |key, operation| planned = Some((key, operation));
        command
            .plan(arguments, self.client.database, now, keep)
            .ok()?;
        let (key, Operation::Across(procedure)) = planned? else {
            return None;
        };
        let wait = procedure.wait.clone()?;
        if wait.demand != Demand::Entries {
            self.check_split_mode();
        }
        let timeout = wait.timeout?;
        if !self.pipeline.is_empty() {
            return Some(Handled::AfterPipeline);
        }
        if wait.keys.len() > MAX_KEYS {
            return Some(self.refuse(command.name, &TOO_MANY_KEYS));
        }
        let task = (key, Task::Plain(Operation::Across(procedure)));
        self.blocked = Some(Box::new(Blocked {
            name: command.name,
            task: task.clone(),
            waiter: wait.begin(&self.client),
            wait,
            deadline: Instant::now().checked_add(timeout),
            failure: None,
        }));
        self.start(vec![task], Purpose::Attempt);
        Some(Handled::Taken)
    }

    /// Warns once if a queue is being used in a cluster that goes on serving on both sides of a partition.
    fn check_split_mode(&self) {
        let has_warned = &self.client.service.errors().has_unsafe_queue;
        if self.store().continues_on_split() && !has_warned.swap(true, Relaxed) {
            warn!("{QUEUE_WARNING}");
        }
    }

    /// Decides what becomes of a command that is between two attempts.
    pub(super) fn review_wait(&mut self) {
        let Some(blocked) = &mut self.blocked else {
            return;
        };
        let is_due = |time: Instant| Instant::now() >= time;
        match blocked.waiter.take_signal() {
            _ if blocked.wait.has_client_left() => self.disconnect_waiter(),
            Some(Signal::Disconnect) => self.disconnect_waiter(),
            Some(Signal::Unblock(reply)) => self.end_wait(&reply),
            // Items may be waiting while the key is unavailable, so nil would be misleading.
            _ if blocked.deadline.is_some_and(is_due) => match blocked.failure.take() {
                Some((error, _)) => self.end_wait(&error),
                None => self.end_wait(&Reply::NilArray),
            },
            None if !blocked.failure.as_ref().is_some_and(|(_, at)| is_due(*at)) => (),
            Some(Signal::Attempt) | None => {
                let task = blocked.task.clone();
                self.start(vec![task], Purpose::Attempt);
            }
        }
    }

    pub(super) fn end_attempt(&mut self, reply: Reply) {
        let (blocked, service) = (self.blocked.as_mut(), &self.client.service);
        let blocked = blocked.expect("an attempt belongs to a blocked command");
        blocked.failure = match &reply {
            Reply::Nil | Reply::NilArray => None,
            Reply::Error(text, _) if text.starts_with("TRYAGAIN") => {
                // Workers reconnect by themselves, but many exit after an error reply.
                if !service.store.serves_clients() {
                    return self.disconnect_waiter();
                }
                Some((reply, Instant::now() + RETRY_PAUSE))
            }
            _ => return self.deliver(&reply),
        };
        self.client.pin_if_possible();
        blocked.wait.sleep(blocked.failure.is_some());
        // The connection may have got its signal or its last event during the attempt.
        self.review_wait();
    }

    fn deliver(&mut self, reply: &Reply) {
        let wait = &self.blocked.as_ref().expect("a command is blocked").wait;
        // A node that stops ends the input of all its connections, but their clients still read.
        let may_still_read =
            || self.client.service.server.is_stopping() && !self.client.entry.closer.is_requested();
        if let Some(undo) = &wait.undo
            && wait.has_client_left()
            && !may_still_read()
            && let Some((key, put_back)) = undo(reply)
        {
            return self.start(vec![(key, Task::Plain(put_back))], Purpose::PutBack);
        }
        self.end_wait(reply);
    }

    pub(super) fn end_put_back(&mut self, reply: &Reply) {
        if let Reply::Error(error, _) = reply {
            let client = &self.client.profile;
            warn!("{client} left while it popped an item, which could not be put back: {error}");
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
