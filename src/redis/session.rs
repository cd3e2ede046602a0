//! `Session`: answers the requests of one connection.
//!
//! Consecutive commands on keys are collected in a [`Pipeline`], and run as one batch when no further request
//! has arrived. Any other command first waits for that batch. Two cases are faster:
//!
//! * A `GET` that this node can answer at once needs no batch.
//! * A lone `GET` or direct write is handed to the store, and the thread that gets the result sends the reply.
//!   The connection's thread then need not be woken.

use std::mem;

use super::batch::{self, direct_write};
use super::client::Client;
use super::commands::{self, Command, Handler, Verb};
use super::operation::Operation;
use super::output::Output;
use super::reply::{OK, Outcome, Reply, Resp};
use super::syntax::{KeyOperation, is};
use super::transaction::Transaction;
use crate::rpc::responder::Responder;
use crate::store::access::QuickRead;
use crate::store::store::Store;

/// A batch is run once it has this many operations.
const MAX_BATCH: usize = 1024;

/// The name under which the metrics count the commands that do not exist.
pub(super) const UNKNOWN: &str = "other";

/// The commands that wait to be run as a batch. They borrow from the connection's input.
#[derive(Default)]
pub(super) struct Pipeline<'a> {
    /// Each command with the number of its operations.
    commands: Vec<(&'static Command, usize)>,
    operations: Vec<KeyOperation<'a>>,
}

/// What becomes of the connection after a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flow {
    Continue,
    Quit,
    /// The request is a line of an HTTP request.
    Http,
}

/// The state of one connection.
pub(super) struct Session<'s> {
    pub client: Client<'s>,
    pub output: Output<'s>,
    store: &'s Store,
    transaction: Transaction,
    max_transaction: usize,
}

impl<'s> Session<'s> {
    /// Creates a session whose transactions may have up to `max_transaction` bytes.
    pub fn new(client: Client<'s>, output: Output<'s>, max_transaction: usize) -> Session<'s> {
        let service = client.service;
        Session {
            store: &service.store,
            client,
            output,
            transaction: Transaction::default(),
            max_transaction,
        }
    }

    /// Answers a request, or adds it to `pipeline`. `is_last` says that no further request has arrived.
    pub fn handle<'a>(
        &mut self,
        name: &[u8],
        arguments: &[&'a [u8]],
        pipeline: &mut Pipeline<'a>,
        is_last: bool,
    ) -> Flow {
        let Some(command) = commands::find(name) else {
            // A web page can make a browser post to localhost, and the lines of the body would be commands.
            if is(name, "post") || is(name, "host:") {
                return Flow::Http;
            }
            self.transaction.fail();
            self.answer(UNKNOWN, Err(commands::unknown(name, arguments)), pipeline);
            return Flow::Continue;
        };
        if let Err(refusal) = self.admit(command, arguments) {
            self.transaction.fail();
            self.answer(command.name, Err(refusal), pipeline);
            return Flow::Continue;
        }
        if matches!(command.handler, Handler::Key(..) | Handler::Keys(_))
            && !self.transaction.has_begun()
        {
            self.add(command, arguments, pipeline, is_last);
            return Flow::Continue;
        }
        self.run(pipeline);
        let outcome = self.execute(command, arguments);
        self.answer(command.name, outcome, pipeline);
        match command.handler {
            Handler::Control(Verb::Quit) => Flow::Quit,
            _ => Flow::Continue,
        }
    }

    /// Runs the commands in `pipeline`, and adds their replies to the output.
    pub fn run(&mut self, pipeline: &mut Pipeline<'_>) {
        if pipeline.commands.is_empty() {
            return;
        }
        let mut replies = batch::run(self.store, &pipeline.operations).into_iter();
        pipeline.operations.clear();
        for (command, count) in pipeline.commands.drain(..) {
            let reply = command.combine(&mut replies, count);
            self.output.reply(command.name, &reply, self.client.resp);
        }
    }

    /// Adds a reply to the output, after the replies to the commands in `pipeline`.
    pub fn answer(&mut self, name: &'static str, outcome: Outcome, pipeline: &mut Pipeline<'_>) {
        self.run(pipeline);
        let (Ok(reply) | Err(reply)) = outcome;
        self.output.reply(name, &reply, self.client.resp);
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

    /// Adds a command on keys to the pipeline, unless there is a faster way.
    fn add<'a>(
        &mut self,
        command: &'static Command,
        arguments: &[&'a [u8]],
        pipeline: &mut Pipeline<'a>,
        is_last: bool,
    ) {
        let is_first = pipeline.commands.is_empty();
        if is_first && command.name == "get" && self.try_get(arguments[0], is_last) {
            return;
        }
        let count = match command.plan(arguments, self.store.date(), &mut pipeline.operations) {
            Ok(count) => count,
            Err(error) => return self.answer(command.name, Err(error), pipeline),
        };
        if is_first
            && is_last
            && let [(key, operation)] = &pipeline.operations[..]
            && self.try_start_write(command, key, operation)
        {
            pipeline.operations.clear();
            return;
        }
        pipeline.commands.push((command, count));
        if pipeline.operations.len() >= MAX_BATCH {
            self.run(pipeline);
        }
    }

    /// Answers or forwards a `GET` without waiting. Returns false if that is not possible.
    fn try_get(&mut self, key: &[u8], is_last: bool) -> bool {
        let resp = self.client.resp;
        match self.store.read_quickly(key) {
            QuickRead::Done(value) => self.output.reply("get", &Reply::value(value), resp),
            QuickRead::Remote(route) if is_last => {
                let Some(responder) = self.output.defer("get") else {
                    return false;
                };
                self.store.start_read(key, route, move |result| {
                    let reply = result.map(|entry| Reply::value(entry.and_then(|it| it.value)));
                    respond(responder, &reply.unwrap_or_else(Reply::from), resp);
                });
            }
            QuickRead::Remote(_) | QuickRead::Slow => return false,
        }
        true
    }

    /// Starts the only operation of a command as a direct write. Returns false if that is not possible.
    fn try_start_write(
        &mut self,
        command: &'static Command,
        key: &[u8],
        operation: &Operation<'_>,
    ) -> bool {
        let Some((write, acknowledgement)) = direct_write(self.store, key, operation) else {
            return false;
        };
        let Some(responder) = self.output.defer(command.name) else {
            return false;
        };
        let resp = self.client.resp;
        self.store.start_write(write, move |result| {
            respond(responder, &acknowledgement.reply(result), resp);
        });
        true
    }

    /// Runs or queues a command that does not belong in a pipeline.
    fn execute(&mut self, command: &'static Command, arguments: &[&[u8]]) -> Outcome {
        let has_begun = self.transaction.has_begun();
        match command.handler {
            Handler::Control(Verb::Quit) => Ok(OK),
            Handler::Control(Verb::Reset) => {
                self.transaction = Transaction::default();
                self.client.reset();
                Ok(Reply::Status("RESET"))
            }
            Handler::Control(Verb::Exec | Verb::Discard) if !has_begun => {
                let name = command.name.to_ascii_uppercase();
                Err(Reply::failure(format!("{name} without MULTI")))
            }
            Handler::Control(Verb::Exec) => {
                mem::take(&mut self.transaction).execute(&mut self.client)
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
            Handler::Control(Verb::Watch) => self.transaction.watch(self.store, arguments),
            Handler::Control(verb) if verb == Verb::Discard || !has_begun => {
                self.transaction = Transaction::default();
                Ok(OK)
            }
            Handler::AllKeys(_, run) if !has_begun => run(self.store, arguments),
            Handler::Server(run) if !has_begun => run(&mut self.client, arguments),
            _ => {
                let queued = self
                    .transaction
                    .queue(command, arguments, self.max_transaction);
                queued.inspect_err(|_| self.transaction.fail())
            }
        }
    }
}

fn respond(responder: Responder, reply: &Reply, resp: Resp) {
    let mut bytes = Vec::with_capacity(reply.stored_bytes() + 32);
    reply.encode(resp, &mut bytes);
    responder.reply(&bytes, reply.is_error());
}
