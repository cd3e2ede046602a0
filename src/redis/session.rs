//! `Session`: answers the requests of one connection, in order.
//!
//! Consecutive commands on keys are collected in a [`Pipeline`], and run as one batch. Any other command first waits
//! for that batch. A `GET` that this node can answer at once needs no batch.

use std::mem;

use super::batch::{Answer, Batch, Effort, Need, TURN_BYTES};
use super::client::Client;
use super::commands::{self, Command, Handler, Verb};
use super::input::Input;
use super::operation::Operation;
use super::output::Output;
use super::reply::{OK, Reply};
use super::request::ProtocolError;
use super::syntax::{KeyOperation, is};
use super::transaction::{Exec, Transaction};
use crate::protocol::placement::KeyBytes;
use crate::rpc::server_state::Closing;
use crate::rpc::stats::CloseReason;
use crate::store::store::Store;
use crate::sys::thread;

/// A batch is run once it has this many operations. A request with more words needs a worker.
const MAX_BATCH: usize = 1024;

/// The largest request of a client that has not authenticated, in bytes.
const MAX_ANONYMOUS_REQUEST: usize = 16 * 1024;

/// The name under which the metrics count the commands that do not exist.
const UNKNOWN: &str = "other";

/// The commands that wait to be run as a batch.
#[derive(Default)]
struct Pipeline {
    /// Each command with the number of its operations.
    commands: Vec<(&'static Command, usize)>,
    operations: Vec<KeyOperation>,
}

/// The commands that wait for the replies of a batch.
enum Purpose {
    Pipeline(Vec<(&'static Command, usize)>),
    Watch(KeyBytes),
    Exec(Exec),
}

/// What has become of a request. Unless it is taken, it stays in the input.
enum Handled {
    Taken,
    AfterPipeline,
    NeedsWorker,
}

/// The state of one connection's commands.
pub(super) struct Session {
    pub client: Client,
    pub output: Output,
    /// Set once no further request will be handled. The replies so far should still be sent.
    pub end: Option<Result<(), Closing>>,
    transaction: Transaction,
    pipeline: Pipeline,
    running: Option<Box<(Batch, Purpose)>>,
    max_message: usize,
}

impl Session {
    /// Creates a session whose requests and transactions may have up to `max_message` bytes.
    pub fn new(client: Client, max_message: usize) -> Session {
        Session {
            client,
            output: Output::default(),
            end: None,
            transaction: Transaction::default(),
            pipeline: Pipeline::default(),
            running: None,
            max_message,
        }
    }

    /// Returns true while a batch is running.
    pub fn is_busy(&self) -> bool {
        self.running.is_some()
    }

    /// Handles requests from `input`, up to the end of one batch. Returns what is needed to get there, if anything.
    pub fn advance(&mut self, input: &mut Input, effort: Effort) -> Option<Need> {
        if let Some(need) = self.take_requests(input, effort) {
            return Some(need);
        }
        if !self.pipeline.commands.is_empty() {
            let pipeline = mem::take(&mut self.pipeline);
            self.start(pipeline.operations, Purpose::Pipeline(pipeline.commands));
        }
        let (batch, _) = self.running.as_deref_mut()?;
        if let Some(need) = batch.advance(&self.client.service.store, effort) {
            return Some(need);
        }
        let (batch, purpose) = *self.running.take()?;
        self.answer_batch(batch.into_replies(), purpose);
        None
    }

    /// Takes the answer to the last need.
    pub fn accept(&mut self, answer: Answer) {
        let (batch, _) = self
            .running
            .as_deref_mut()
            .expect("only a batch calls the store");
        batch.accept(answer);
    }

    /// Meets `need` on this thread, and then all further needs up to the end of the batch. Blocks.
    pub fn work(&mut self, input: &mut Input, need: Need) {
        let mut next = Some(need);
        while let Some(need) = next {
            match need {
                Need::Read(keys, deadline) => {
                    self.accept(Answer::Read(self.store().read_some(&keys, deadline)))
                }
                Need::Write(writes) => self.accept(Answer::Written(self.store().write_all(writes))),
                Need::Pause(time) => thread::sleep(time),
                Need::Worker => (),
            }
            next = self.advance(input, Effort::Unlimited);
        }
    }

    fn store(&self) -> &Store {
        &self.client.service.store
    }

    /// Answers requests or adds them to the pipeline, until a batch has to run or the connection's turn is over.
    fn take_requests(&mut self, input: &mut Input, effort: Effort) -> Option<Need> {
        let mut bytes = 0;
        while !self.is_busy()
            && self.end.is_none()
            && !self.output.is_full()
            && bytes < TURN_BYTES
            && self.pipeline.operations.len() < MAX_BATCH
        {
            let length = match input.peek(self.max_request())? {
                Ok(length) => length,
                Err(error) => {
                    if self.pipeline.commands.is_empty() {
                        self.end_with(error);
                    }
                    break;
                }
            };
            let is_large = length > TURN_BYTES || input.word_count() > MAX_BATCH;
            if is_large && effort == Effort::Brief {
                return Some(Need::Worker);
            }
            let handled = self.handle(&input.words(), effort);
            match handled {
                Handled::Taken => input.consume(length),
                Handled::AfterPipeline => break,
                Handled::NeedsWorker => return Some(Need::Worker),
            }
            bytes += length;
        }
        None
    }

    fn max_request(&self) -> usize {
        if self.client.is_authenticated {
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

    fn handle(&mut self, words: &[&[u8]], effort: Effort) -> Handled {
        let [name, arguments @ ..] = words else {
            return Handled::Taken;
        };
        let command = commands::find(name);
        // A web page can make a browser post to localhost, and the lines of the body would be commands.
        if command.is_none() && (is(name, "post") || is(name, "host:")) {
            let why = "expected the Redis protocol, but got HTTP, which a web page may have sent";
            self.end = Some(Err(Closing::new(CloseReason::Malformed, why)));
            self.pipeline = Pipeline::default();
            return Handled::Taken;
        }
        let Some(command) = command else {
            return self.refuse(UNKNOWN, &commands::unknown(name, arguments));
        };
        if let Err(refusal) = self.admit(command, arguments) {
            return self.refuse(command.name, &refusal);
        }
        if matches!(command.handler, Handler::Key(..) | Handler::Keys(_))
            && !self.transaction.has_begun()
        {
            return self.add(command, arguments);
        }
        if !self.pipeline.commands.is_empty() {
            return Handled::AfterPipeline;
        }
        let is_slow = command.is_slow() || (command.name == "exec" && self.transaction.is_slow());
        if is_slow && effort == Effort::Brief {
            return Handled::NeedsWorker;
        }
        if let Ok(Some(reply)) | Err(reply) = self.execute(command, arguments) {
            self.answer(command.name, &reply);
        }
        Handled::Taken
    }

    /// Answers a command that cannot run, unless the replies to earlier commands must come first.
    fn refuse(&mut self, name: &'static str, error: &Reply) -> Handled {
        if !self.pipeline.commands.is_empty() {
            return Handled::AfterPipeline;
        }
        self.transaction.fail();
        self.answer(name, error);
        Handled::Taken
    }

    fn answer(&mut self, name: &'static str, reply: &Reply) {
        self.output.reply(name, reply, self.client.resp);
    }

    /// Checks that a command may run with these arguments.
    fn admit(&mut self, command: &Command, arguments: &[&[u8]]) -> Result<(), Reply> {
        if !command.accepts(arguments.len()) {
            if command.name == "exec" {
                self.transaction = Transaction::default();
                return Err(Reply::error(
                    "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command",
                ));
            }
            return Err(Reply::wrong_arity(command.name));
        }
        if !self.client.is_authenticated
            && !["auth", "hello", "quit", "reset"].contains(&command.name)
        {
            return Err(Reply::error("NOAUTH Authentication required."));
        }
        Ok(())
    }

    /// Adds a command on keys to the pipeline, unless it can be answered at once.
    fn add(&mut self, command: &'static Command, arguments: &[&[u8]]) -> Handled {
        if command.name == "get"
            && self.pipeline.commands.is_empty()
            && let Some(value) = self.store().value_at_hand(arguments[0])
        {
            self.answer(command.name, &Reply::value(value));
            return Handled::Taken;
        }
        match command.plan(
            arguments,
            self.store().date(),
            &mut self.pipeline.operations,
        ) {
            Ok(count) => self.pipeline.commands.push((command, count)),
            Err(error) => return self.refuse(command.name, &error),
        }
        Handled::Taken
    }

    fn start(&mut self, operations: Vec<KeyOperation>, purpose: Purpose) {
        self.running = Some(Box::new((Batch::new(operations), purpose)));
    }

    fn answer_batch(&mut self, mut replies: Vec<Reply>, purpose: Purpose) {
        match purpose {
            Purpose::Pipeline(commands) => {
                let mut replies = replies.into_iter();
                for (command, count) in commands {
                    self.answer(command.name, &command.combine(&mut replies, count));
                }
            }
            Purpose::Watch(key) => {
                let reply = self.transaction.end_watch(key, replies.swap_remove(0));
                self.answer("watch", &reply);
            }
            Purpose::Exec(exec) => {
                let reply = exec.end(replies.pop(), &mut self.client);
                self.answer("exec", &reply);
            }
        }
    }

    /// Runs or queues a command that does not belong in a pipeline. Returns None if it has started a batch.
    fn execute(
        &mut self,
        command: &'static Command,
        arguments: &[&[u8]],
    ) -> Result<Option<Reply>, Reply> {
        let has_begun = self.transaction.has_begun();
        let outcome = match command.handler {
            Handler::Control(Verb::Quit) => {
                self.end = Some(Ok(()));
                Ok(OK)
            }
            Handler::Control(Verb::Reset) => {
                self.transaction = Transaction::default();
                self.client.reset();
                Ok(Reply::status("RESET"))
            }
            Handler::Control(Verb::Exec | Verb::Discard) if !has_begun => {
                let name = command.name.to_ascii_uppercase();
                Err(Reply::failure(format!("{name} without MULTI")))
            }
            Handler::Control(Verb::Exec) => {
                let now = self.store().date();
                let (exec, operation) = mem::take(&mut self.transaction).begin_exec(now)?;
                self.start(Vec::from_iter(operation), Purpose::Exec(exec));
                return Ok(None);
            }
            Handler::Control(Verb::Multi | Verb::Watch) if has_begun => {
                self.transaction.fail();
                let name = command.name;
                let message = format!("Command '{name}' not allowed inside a transaction");
                Err(Reply::failure(message))
            }
            Handler::Control(Verb::Multi) => {
                self.transaction.begin();
                Ok(OK)
            }
            Handler::Control(Verb::Watch) => {
                if let Some(key) = self.transaction.begin_watch(arguments)? {
                    self.start(vec![(key.clone(), Operation::Version)], Purpose::Watch(key));
                    return Ok(None);
                }
                Ok(OK)
            }
            Handler::Control(verb) if verb == Verb::Discard || !has_begun => {
                self.transaction = Transaction::default();
                Ok(OK)
            }
            Handler::AllKeys(_, run) if !has_begun => run(self.store(), arguments),
            Handler::Server(run) if !has_begun => run(&mut self.client, arguments),
            _ => {
                let queued = self.transaction.queue(command, arguments, self.max_message);
                queued.inspect_err(|_| self.transaction.fail())
            }
        };
        outcome.map(Some)
    }
}
