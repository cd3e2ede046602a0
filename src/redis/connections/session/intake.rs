//! Takes requests from the input, as far as the connection's memory and its slice allow.

use std::mem;
use std::task::Poll;

use super::{Session, UNKNOWN};
use crate::base::budget::{Shortage, UNIT, Use};
use crate::redis::commands::definition::{Command, Verb};
use crate::redis::commands::table;
use crate::redis::execution::need::{Answer, LogCall, Need, SLICE_BYTES, StoreCall};
use crate::redis::execution::pipeline::{Handled, MAX_PIPELINE};
use crate::redis::wire::input::Input;
use crate::redis::wire::output::BUFFER;
use crate::redis::wire::reply::Reply;
use crate::redis::wire::request::ProtocolError;
use crate::redis::workers::Effort;
use crate::rpc::server_state::Closing;
use crate::rpc::stats::CloseReason;

/// The largest request of a client that has not authenticated, in bytes.
const MAX_ANONYMOUS_REQUEST: usize = 16 * 1024;

/// The memory that a word of a command takes in addition to its bytes, as a task, a write and a short reply.
const WORD: usize = 512;

fn next_command(input: &Input) -> Option<&'static Command> {
    table::resolve(&[input.word(0), input.word(1)])
}

impl Session {
    /// Handles requests from `input`, until one batch has replies. Returns what is needed to get there, if anything.
    pub fn advance(&mut self, input: &mut Input, effort: Effort) -> Option<Need> {
        if self.forwarder.is_some() {
            self.review_blocked();
        } else if !self.is_busy() {
            self.review_wait();
        }
        let before = self.pipeline.len();
        let mut need = self.take_requests(input, effort);
        // A request that has been left in the input must wait for the pipeline.
        let may_grow = self.pipeline.len() > before || input.is_exhausted();
        if need.is_none() && self.forwarder.is_some() {
            need = self.run_forwarded(input, effort);
        } else if need.is_none() && !(may_grow && self.pipeline.gather()) {
            need = self.run_commands(input, effort);
        }
        self.is_suspended = matches!(need, Some(Need::Memory | Need::Login));
        self.client.traffic.bytes_waiting = input.len();
        self.report();
        need
    }

    /// Takes the answer to the last need.
    pub fn accept(&mut self, answer: Answer, effort: Effort) {
        if let Answer::Log(result) = answer {
            return self.accept_from_log(result);
        }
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
            let is_pop = self.is_popping() && matches!(need, Need::Update(_));
            match need {
                Need::Store(call @ StoreCall::Publish(_)) => {
                    return self.accept(call.wait(self.store()), effort);
                }
                Need::Store(call) => self.accept(call.wait(self.store()), effort),
                Need::Update(job) => {
                    let updater = self.updater.as_ref().expect("a job has an updater");
                    self.accept(Answer::Updated(updater.run_job(job)), effort)
                }
                Need::Log(call) => {
                    let forwarder = self.forwarder.as_ref().expect("this node runs the log");
                    self.accept_from_log(call.wait(&forwarder.log))
                }
                Need::Worker => (),
                Need::Memory | Need::Login => return,
            }
            // The connection must first look whether its client is still there.
            if is_pop {
                return;
            }
            next = self.advance(input, effort);
        }
    }

    /// Answers requests or adds them to the pipeline, until a batch has to run or the connection's slice is over.
    fn take_requests(&mut self, input: &mut Input, effort: Effort) -> Option<Need> {
        let mut bytes = 0;
        while !self.is_busy()
            && !self.is_blocked()
            && self.end.is_none()
            && self.has_room(input)
            && bytes < SLICE_BYTES
            && !self.pipeline.is_full(self.command_bytes, &self.client)
        {
            let length = match input.peek(self.max_request())? {
                Ok(length) => length,
                Err(error) => {
                    if self.is_caught_up() {
                        self.end_with(error);
                    }
                    break;
                }
            };
            // The arguments are copied twice. Only a transaction keeps both copies.
            let mut kept = length + input.word_count() * WORD;
            match self.reserve(kept + length, input) {
                Poll::Ready(Ok(())) => (),
                _ if !self.is_caught_up() => break,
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
                Handled::AfterMemory => return Some(Need::Memory),
                Handled::AfterLogin => return Some(Need::Login),
                Handled::AfterFrame(index) => return Some(Need::Log(LogCall::Await(index))),
            }
            // The requests that have arrived together are probably alike.
            self.pipeline.reserve(input.len() / length.max(1));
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
}
