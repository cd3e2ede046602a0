//! `Session`: answers the requests of one connection, in order.
//!
//! Consecutive commands on keys are collected in a [`Pipeline`], and run as one batch. Any other command first waits
//! for that batch. A `GET` or a short read of a collection needs no batch if this node can answer at once.

mod dispatch;

use std::mem;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use crate::base::budget::{Shortage, UNIT, Use};
use crate::protocol::placement::KeyBytes;
use crate::redis::commands::definition::{Command, Verb};
use crate::redis::commands::table;
use crate::redis::execution::batch::Batch;
use crate::redis::execution::exec::Exec;
use crate::redis::execution::need::{Answer, Need, SLICE_BYTES, StoreCall};
use crate::redis::execution::pipeline::{Handled, MAX_PIPELINE, Pipeline};
use crate::redis::execution::transaction::Transaction;
use crate::redis::execution::updater::Updater;
use crate::redis::state::client::Client;
use crate::redis::wire::input::Input;
use crate::redis::wire::output::{BUFFER, Output};
use crate::redis::wire::reply::Reply;
use crate::redis::wire::request::ProtocolError;
use crate::redis::workers::Effort;
use crate::rpc::server_state::Closing;
use crate::rpc::stats::CloseReason;
use crate::store::store::Store;
use crate::sys::Instant;

/// The largest request of a client that has not authenticated, in bytes.
const MAX_ANONYMOUS_REQUEST: usize = 16 * 1024;

/// The memory that a word of a command takes in addition to its bytes, as a task, a write and a short reply.
const WORD: usize = 512;

/// The name under which the metrics count the commands that do not exist.
const UNKNOWN: &str = "other";

/// The commands that wait for the replies of a batch.
enum Purpose {
    Pipeline(Pipeline),
    Watch(KeyBytes),
    /// A transaction with this many tasks.
    Exec(Exec, usize),
}

/// The state of one connection's commands.
pub(crate) struct Session {
    pub client: Client,
    pub output: Output,
    /// Set once no further request will be handled. The replies so far should still be sent.
    pub end: Option<Result<(), Closing>>,
    pub transaction: Transaction,
    updater: Arc<Updater>,
    pipeline: Pipeline,
    running: Option<Box<(Batch, Purpose)>>,
    /// When the work for the next replies began. A wait for the client to read earlier replies is not included.
    began: Option<Instant>,
    max_message: usize,
    /// The memory of the commands in the pipeline, the transaction or the batch.
    command_bytes: usize,
    /// True if the last need was [`Need::Memory`] or [`Need::Login`].
    is_suspended: bool,
}

fn next_command(input: &Input) -> Option<&'static Command> {
    table::resolve(&[input.word(0), input.word(1)])
}

impl Session {
    /// Creates a session whose requests and transactions may have up to `max_message` bytes.
    pub fn new(client: Client, updater: Arc<Updater>, max_message: usize) -> Session {
        Session {
            client,
            updater,
            output: Output::default(),
            end: None,
            transaction: Transaction::default(),
            pipeline: Pipeline::default(),
            running: None,
            began: None,
            max_message,
            command_bytes: 0,
            is_suspended: false,
        }
    }

    /// Returns true while a batch is running.
    pub fn is_busy(&self) -> bool {
        self.running.is_some()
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
        (self.running, self.client.subscriber) = (None, None);
        self.settle();
        self.report();
    }

    fn held_bytes(&mut self) -> usize {
        if !self.is_busy() && self.pipeline.is_empty() && !self.transaction.is_queueing() {
            self.command_bytes = 0;
        }
        self.command_bytes + self.output.memory()
    }

    /// Handles requests from `input`, until one batch has replies. Returns what is needed to get there, if anything.
    pub fn advance(&mut self, input: &mut Input, effort: Effort) -> Option<Need> {
        let before = self.pipeline.len();
        let mut need = self.take_requests(input, effort);
        // A request that has been left in the input must wait for the pipeline.
        let may_grow = self.pipeline.len() > before || input.is_exhausted();
        if need.is_none() && !(may_grow && self.pipeline.gather()) {
            need = self.run_commands(input, effort);
        }
        self.is_suspended = matches!(need, Some(Need::Memory | Need::Login));
        self.report();
        need
    }

    /// Updates what `CLIENT LIST` shows about this connection.
    pub fn report(&self) {
        self.client
            .report(self.transaction.has_begun(), self.output.len());
    }

    fn take_time(&mut self) -> Duration {
        self.began
            .take()
            .map_or(Duration::ZERO, |began| began.elapsed())
    }

    fn run_commands(&mut self, input: &Input, effort: Effort) -> Option<Need> {
        // A publication keeps the memory for its second copy, which the hub makes.
        if !self.pipeline.publications.is_empty() {
            self.began = Some(Instant::now());
            return Some(Need::Store(StoreCall::Publish(mem::take(
                &mut self.pipeline.publications,
            ))));
        }
        if effort == Effort::Brief && self.pipeline.len() > MAX_PIPELINE {
            return Some(Need::Worker);
        }
        self.settle();
        if !self.pipeline.is_empty() {
            let mut pipeline = mem::take(&mut self.pipeline);
            let batch = pipeline.start(&self.client);
            self.running = Some(Box::new((batch, Purpose::Pipeline(pipeline))));
        }
        let has_room = self.has_room(input);
        let (batch, purpose) = self.running.as_deref_mut()?;
        let count = match purpose {
            Purpose::Pipeline(_) if !has_room => return None,
            Purpose::Pipeline(pipeline) => pipeline.next_count(),
            Purpose::Watch(_) => 1,
            Purpose::Exec(_, count) => *count,
        };
        self.began.get_or_insert_with(Instant::now);
        let mut need = batch.advance(&self.client.service, effort, count);
        while matches!(need, Some(Need::Memory)) {
            match batch.poll_memory() {
                Poll::Ready(Ok(())) => (),
                // The replies that are waiting may be all that is in the way.
                Poll::Ready(Err(shortage)) if self.output.is_empty() => batch.refuse(shortage),
                _ => break,
            }
            need = batch.advance(&self.client.service, effort, count);
        }
        if need.is_none() {
            if effort == Effort::Brief
                && matches!(purpose, Purpose::Exec(exec, _) if exec.is_slow())
            {
                return Some(Need::Worker);
            }
            self.answer_batch(count);
        }
        need
    }

    /// Takes the answer to the last need.
    pub fn accept(&mut self, answer: Answer, effort: Effort) {
        if let Answer::Published(answers) = answer {
            let (pipeline, time) = (mem::take(&mut self.pipeline), self.take_time());
            return pipeline.answer_publications(answers, &self.client, &mut self.output, time);
        }
        let (batch, _) = self
            .running
            .as_deref_mut()
            .expect("only a batch calls the store");
        batch.accept(&self.client.service, answer, effort);
    }

    /// Meets `need` on this thread, and then all further needs up to the end of the batch or a wait for memory.
    pub fn work(&mut self, input: &mut Input, need: Need) {
        let (mut next, effort) = (Some(need), Effort::Unlimited);
        while let Some(need) = next {
            match need {
                Need::Store(call @ StoreCall::Publish(_)) => {
                    return self.accept(call.wait(self.store()), effort);
                }
                Need::Store(call) => self.accept(call.wait(self.store()), effort),
                Need::Update(jobs) => {
                    self.accept(Answer::Updated(self.updater.run_jobs(jobs)), effort)
                }
                Need::Worker => (),
                Need::Memory | Need::Login => return,
            }
            next = self.advance(input, effort);
        }
    }

    fn store(&self) -> &Store {
        &self.client.service.store
    }

    /// Answers requests or adds them to the pipeline, until a batch has to run or the connection's slice is over.
    fn take_requests(&mut self, input: &mut Input, effort: Effort) -> Option<Need> {
        let mut bytes = 0;
        while !self.is_busy()
            && self.end.is_none()
            && self.has_room(input)
            && bytes < SLICE_BYTES
            && !self.pipeline.is_full(self.command_bytes, &self.client)
        {
            let length = match input.peek(self.max_request())? {
                Ok(length) => length,
                Err(error) => {
                    if self.pipeline.is_empty() {
                        self.end_with(error);
                    }
                    break;
                }
            };
            // The arguments are copied twice. Only a transaction keeps both copies.
            let mut kept = length + input.word_count() * WORD;
            match self.reserve(kept + length, input) {
                Poll::Ready(Ok(())) => (),
                _ if !self.pipeline.is_empty() => break,
                Poll::Ready(Err(shortage)) if self.output.is_empty() => {
                    self.refuse_for(shortage, input);
                    input.consume(length);
                    break;
                }
                _ => return Some(Need::Memory),
            }
            if self.transaction.is_queueing() {
                // The reply of a command about the server can be far larger than the command.
                let is_slow = next_command(input).is_some_and(Command::is_slow);
                kept += length + if is_slow { BUFFER } else { 0 };
            }
            let is_large = length > SLICE_BYTES || input.word_count() > MAX_PIPELINE;
            if is_large && effort == Effort::Brief {
                return Some(Need::Worker);
            }
            let handled = self.handle(&input.words(), effort);
            match handled {
                Handled::Taken => input.consume(length),
                Handled::AfterPipeline => break,
                Handled::NeedsWorker => return Some(Need::Worker),
                Handled::AfterLogin => return Some(Need::Login),
            }
            self.client.traffic.commands += 1;
            self.command_bytes += kept;
            bytes += length;
        }
        None
    }

    /// Reserves memory for the next request.
    fn reserve(&mut self, bytes: usize, input: &Input) -> Poll<Result<(), Shortage>> {
        let held = self.held_bytes();
        let covered = self.client.memory.poll_cover(held + bytes, Use::Buffer);
        // Small requests can always run a few at a time, and a transaction can always end. Both make room.
        let ends_transaction = || {
            next_command(input)
                .is_some_and(|command| command.is(Verb::Exec) || command.is(Verb::Discard))
        };
        if covered != Poll::Ready(Ok(()))
            && bytes < UNIT
            && self.output.is_empty()
            && (held + bytes < UNIT || ends_transaction())
        {
            self.client.memory.set(held + bytes);
            return Poll::Ready(Ok(()));
        }
        covered
    }

    /// Answers the next request, for which there is no memory.
    fn refuse_for(&mut self, shortage: Shortage, input: &Input) {
        match next_command(input) {
            // The commands that follow a `WATCH` must not run without it.
            Some(command) if command.is(Verb::Watch) => self.end_for(shortage),
            command => _ = self.refuse(command.map_or(UNKNOWN, |it| it.name), &shortage.into()),
        }
    }

    /// Ends the session with an error that explains the shortage.
    pub fn end_for(&mut self, shortage: Shortage) {
        self.answer(UNKNOWN, &shortage.into());
        let reason = match shortage {
            Shortage::TooLarge(_) => CloseReason::TooLarge,
            Shortage::TimedOut => CloseReason::TimedOut,
        };
        self.end = Some(Err(Closing::new(reason, shortage.to_string())));
    }

    fn max_request(&self) -> usize {
        if self.client.is_authenticated() {
            self.max_message
        } else {
            MAX_ANONYMOUS_REQUEST
        }
    }

    fn end_with(&mut self, error: ProtocolError) {
        self.answer(UNKNOWN, &Reply::failure(format!("Protocol error: {error}")));
        let reason = match error {
            ProtocolError::TooLarge(_) | ProtocolError::LongInline => CloseReason::TooLarge,
            _ => CloseReason::Malformed,
        };
        self.end = Some(Err(Closing::new(
            reason,
            format!("invalid Redis request: {error}"),
        )));
    }

    /// Answers a command that cannot run, unless the replies to earlier commands must come first.
    fn refuse(&mut self, name: &'static str, error: &Reply) -> Handled {
        self.refuse_as(name, name, error)
    }

    /// Works like [`refuse`](Session::refuse), and reports a refusal under the name that the client has sent.
    fn refuse_as(&mut self, name: &'static str, sent: &str, error: &Reply) -> Handled {
        if !self.pipeline.is_empty() {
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
        self.client.record_error(name, reply);
        self.output.reply(name, reply, self.client.resp);
        if self.client.is_closing {
            (self.end, self.client.subscriber) = (Some(Ok(())), None);
        }
    }

    /// Answers the commands for which the batch has replies. The first of them has `count` tasks.
    fn answer_batch(&mut self, count: usize) {
        let (mut batch, purpose) = *self.running.take().expect("a batch is running");
        let mut replies =
            || Vec::from_iter(batch.take(count).expect("the batch has these replies"));
        match purpose {
            Purpose::Pipeline(mut pipeline) => {
                let time = self.take_time();
                pipeline.answer(&mut batch, &self.client, &mut self.output, time);
                if !pipeline.is_empty() {
                    self.running = Some(Box::new((batch, Purpose::Pipeline(pipeline))));
                }
            }
            Purpose::Watch(key) => {
                self.began = None;
                let reply = self.transaction.end_watch(key, replies().swap_remove(0));
                self.answer("watch", &reply);
            }
            Purpose::Exec(mut exec, _) => {
                let reply = exec.end(replies(), &mut self.client);
                let time = self.take_time();
                exec.record_time(&self.client, time);
                self.answer("exec", &reply);
            }
        }
        // The output takes over the replies first, so that nobody else gets their memory in between.
        self.settle();
        if let Some((batch, _)) = self.running.as_deref() {
            batch.release();
        }
    }
}
