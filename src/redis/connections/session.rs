//! `Session`: answers the requests of one connection, in order.
//!
//! Consecutive commands on keys are collected in a [`Pipeline`], and run as one batch. Any other command first waits
//! for that batch. A `GET`, an `MGET` or a short read of a collection needs no batch if this node can answer at once.
//!
//! `intake` takes each request from the input, `dispatch` decides what becomes of it, and `batches` runs the batches.
//! `blocked` runs a blocking command, for which all later requests wait.
//!
//! If the store has a log, `forwarding` takes the place of the pipeline, `batches` and `blocked`.

mod batches;
mod blocked;
mod dispatch;
mod forwarding;
mod intake;

use std::iter;
use std::sync::Arc;
use std::time::Duration;

use self::blocked::Blocked;
use super::forwarder::Forwarder;
use crate::base::budget::{Shortage, UNIT};
use crate::protocol::placement::KeyBytes;
use crate::redis::execution::batch::Batch;
use crate::redis::execution::exec::Exec;
use crate::redis::execution::pipeline::{Handled, Pipeline};
use crate::redis::execution::task::KeyTask;
use crate::redis::execution::transaction::Transaction;
use crate::redis::execution::updater::Updater;
use crate::redis::sentinel::Port;
use crate::redis::state::client::Client;
use crate::redis::state::clients::Backlog;
use crate::redis::wire::input::Input;
use crate::redis::wire::output::Output;
use crate::redis::wire::reply::Reply;
use crate::rpc::server_state::Closing;
use crate::rpc::stats::CloseReason;
use crate::store::store::Store;
use crate::sys::Instant;

/// The name under which the metrics count the commands that do not exist.
const UNKNOWN: &str = "other";

/// The commands that wait for the replies of a batch.
enum Purpose {
    Pipeline(Pipeline),
    Watch(Vec<KeyBytes>),
    /// A transaction with this many tasks.
    Exec(Exec, usize),
    /// One attempt of the blocked command.
    Attempt,
    /// Returns what an attempt has popped for a client that has left. The number counts the tries.
    PutBack(KeyTask, usize),
}

/// The state of one connection's commands.
pub(crate) struct Session {
    pub client: Client,
    pub output: Output,
    /// Set once no further request will be handled. The replies so far should still be sent.
    pub end: Option<Result<(), Closing>>,
    pub transaction: Transaction,
    /// A session has an updater or, if the store has a log, a forwarder.
    updater: Option<Arc<Updater>>,
    forwarder: Option<Box<Forwarder>>,
    pipeline: Pipeline,
    running: Option<Box<(Batch, Purpose)>>,
    blocked: Option<Box<Blocked>>,
    /// When the work for the next replies began. A wait for the client to read earlier replies is not included.
    began: Option<Instant>,
    max_message: usize,
    /// The memory of the commands in the pipeline, the transaction or the batch.
    command_bytes: usize,
    /// True if the last need was for memory or a login.
    is_suspended: bool,
}

impl Session {
    /// Creates a session whose requests and transactions may have up to `max_message` bytes.
    pub fn new(client: Client, updater: Option<Arc<Updater>>, max_message: usize) -> Session {
        let log = client.service.store.log().map(|store| &store.log);
        let log = log.filter(|_| client.service.kind == Port::Data);
        Session {
            forwarder: log.map(|log| Box::new(Forwarder::new(log, &client))),
            client,
            updater,
            output: Output::default(),
            end: None,
            transaction: Transaction::default(),
            pipeline: Pipeline::default(),
            running: None,
            blocked: None,
            began: None,
            max_message,
            command_bytes: 0,
            is_suspended: false,
        }
    }

    /// Returns true while a batch is running.
    pub fn is_busy(&self) -> bool {
        self.running.is_some() || self.forwarder.as_ref().is_some_and(|it| it.is_closed())
    }

    /// Returns true if no earlier command waits for its reply, apart from the commands in a running batch.
    fn is_caught_up(&self) -> bool {
        self.pipeline.is_empty() && self.forwarder.as_ref().is_none_or(|it| it.is_empty())
    }

    /// Returns the time until which a bulk edit may wait for more commands, if one is waiting.
    pub fn gathers_until(&self) -> Option<Instant> {
        self.pipeline.gathers_until
    }

    pub fn stop_gathering(&mut self) {
        self.pipeline.gathers_until = Some(Instant::now());
    }

    /// Returns true if the replies that wait leave room for more. Many clients send a whole pipeline before they read.
    /// Something must then pile up, and this keeps the replies from taking more memory than the requests that wait.
    pub fn has_room(&self, input: &Input) -> bool {
        !self.output.is_full() || self.output.len() < input.len()
    }

    pub fn is_suspended(&self) -> bool {
        self.is_suspended
    }

    /// Returns true if the commands that wait for `EXEC` are charged to the budget.
    pub fn has_large_transaction(&self) -> bool {
        self.transaction.is_queueing() && self.command_bytes >= UNIT
    }

    /// Adjusts the reserved memory to the commands and replies that are left. A suspended session then tries again.
    pub fn settle(&mut self) {
        let held = self.held_bytes();
        self.client.memory.set(held);
        self.is_suspended = false;
    }

    /// Frees what a connection that has failed no longer needs.
    pub fn clear(&mut self) {
        (self.output, self.transaction, self.pipeline) = Default::default();
        (self.running, self.blocked, self.client.subscriber) = (None, None, None);
        self.forwarder.iter_mut().for_each(|it| it.clear());
        self.settle();
        self.report();
    }

    fn held_bytes(&mut self) -> usize {
        if !self.is_busy() && self.is_caught_up() && !self.transaction.is_queueing() {
            self.command_bytes = 0;
        }
        self.command_bytes + self.transaction.watched_bytes() + self.output.memory()
    }

    pub fn is_blocked(&self) -> bool {
        self.blocked.is_some()
            || self
                .forwarder
                .as_ref()
                .is_some_and(|it| it.blocked.is_some())
    }

    /// Updates what `CLIENT LIST` shows about this connection.
    pub fn report(&self) {
        self.client.report(Backlog {
            queued: self.transaction.queued(),
            is_blocked: self.is_blocked(),
            command_bytes: self.command_bytes,
            output_bytes: self.output.len(),
        });
    }

    fn take_time(&mut self) -> Duration {
        self.began
            .take()
            .map_or(Duration::ZERO, |began| began.elapsed())
    }

    fn start(&mut self, tasks: Vec<KeyTask>, purpose: Purpose) {
        let commands = iter::repeat_n(1, tasks.len());
        let batch = Batch::new(&self.client, tasks, commands);
        self.running = Some(Box::new((batch, purpose)));
    }

    fn store(&self) -> &Store {
        self.client.service.store.per_key()
    }

    /// Ends the session with an error that explains the shortage.
    pub fn end_for(&mut self, shortage: Shortage) {
        self.blocked = None;
        self.forwarder.iter_mut().for_each(|it| it.clear());
        self.answer(UNKNOWN, &shortage.into());
        let reason = match shortage {
            Shortage::TooLarge(_) => CloseReason::TooLarge,
            Shortage::TimedOut => CloseReason::TimedOut,
        };
        self.end = Some(Err(Closing::new(reason, shortage.to_string())));
    }

    /// Answers a command that cannot run, unless the replies to earlier commands must come first.
    fn refuse(&mut self, name: &'static str, error: &Reply) -> Handled {
        self.refuse_as(name, name, error)
    }

    /// Works like [`refuse`](Session::refuse), and reports a refusal under the name that the client has sent.
    fn refuse_as(&mut self, name: &'static str, sent: &str, error: &Reply) -> Handled {
        if !self.is_caught_up() {
            return Handled::AfterPipeline;
        }
        self.transaction.fail();
        *self
            .client
            .service
            .statistics
            .rejected
            .lock()
            .entry(name)
            .or_default() += 1;
        self.client.record_error(sent, error);
        self.output.reply(name, error, self.client.resp);
        Handled::Taken
    }

    fn answer(&mut self, name: &'static str, reply: &Reply) {
        if let Some(forwarder) = &mut self.forwarder
            && !forwarder.is_empty()
        {
            return forwarder.add_reply(name, reply.clone());
        }
        if self.client.is_closing {
            self.end = Some(Ok(()));
            if !self.end_subscriptions() {
                return;
            }
        }
        self.client.record_error(name, reply);
        self.output.reply(name, reply, self.client.resp);
    }

    /// Ends all subscriptions, and moves the messages that publishers have counted to the output. If some are lost, it
    /// ends the session and returns false, because a reply would tell the client that it has them all.
    fn end_subscriptions(&mut self) -> bool {
        let Some(inbox) = self
            .client
            .subscriber
            .take()
            .map(|subscriber| subscriber.inbox.clone())
        else {
            return true;
        };
        for message in inbox.take(usize::MAX) {
            message.add_to(&mut self.output, self.client.resp);
        }
        if let Err(loss) = inbox.waiting_bytes() {
            self.end = Some(Err(Closing::new(loss.reason, loss.text)));
            return false;
        }
        true
    }
}
