//! Decides what becomes of one request: it is refused, answered at once, or added to a pipeline or a transaction.

use std::mem;
use std::task::Poll;

use super::{Purpose, Session, UNKNOWN};
use crate::auth::Principal;
use crate::base::budget::Use;
use crate::protocol::databases::Database;
use crate::protocol::header::has_header;
use crate::redis::commands::definition::{Command, Handler, Verb};
use crate::redis::commands::operation::Operation;
use crate::redis::commands::{pubsub, table};
use crate::redis::execution::need::SLICE_BYTES;
use crate::redis::execution::pipeline::{Handled, Pipeline};
use crate::redis::execution::task::Task;
use crate::redis::execution::transaction::Transaction;
use crate::redis::pubsub::inbox::Loss;
use crate::redis::run::steps::{Step, Words};
use crate::redis::sentinel::Port;
use crate::redis::wire::arguments::is;
use crate::redis::wire::excerpt;
use crate::redis::wire::reply::{OK, Reply, quoted};
use crate::redis::workers::Effort;
use crate::rpc::server_state::Closing;
use crate::rpc::stats::CloseReason;
use crate::sys::Instant;

/// The most keys of an `MGET` that is answered at once.
const MAX_KEYS_AT_ONCE: usize = 256;

impl Session {
    pub(super) fn handle(&mut self, words: &[&[u8]], effort: Effort) -> Handled {
        let [name, arguments @ ..] = words else {
            return Handled::Taken;
        };
        let port = self.client.service.kind;
        let command = table::resolve(words).filter(|command| table::is_offered(command, port));
        // A web page can make a browser post to localhost, and the lines of the body would be commands.
        if command.is_none() && (is(name, "post") || is(name, "host:")) {
            let why = "expected the Redis protocol, but got HTTP, which a web page may have sent";
            self.end = Some(Err(Closing::new(CloseReason::Malformed, why)));
            self.pipeline = Pipeline::default();
            self.forwarder.iter_mut().for_each(|it| it.clear());
            return Handled::Taken;
        }
        let counted_as = command.map_or(UNKNOWN, |command| command.name);
        self.client.traffic.last_command = counted_as;
        if !self.client.is_authenticated()
            && !command.is_some_and(Command::runs_before_login)
            && let Err(error) = self.client.principal()
        {
            return self.refuse(counted_as, &error);
        }
        let Some(command) = command else {
            return self.refuse_as(UNKNOWN, &quoted(name), &table::unknown(name, arguments));
        };
        if let Err(refusal) = self.admit(command, arguments) {
            // The only refusal that `admit` can return is for an unknown subcommand.
            let subcommand = quoted(arguments.first().copied().unwrap_or_default());
            return self.refuse_as(
                command.name,
                &format!("{}|{subcommand}", command.name),
                &refusal,
            );
        }
        if let Some(Principal::Client(user)) = &self.client.principal
            && let Some(right) = command.missing_right(user, self.database(), arguments)
            && !self.subscribes_to_sentinel(command, arguments)
        {
            // The request is handled again after the pipeline, and its denial must be counted only once.
            if !self.is_caught_up() {
                return Handled::AfterPipeline;
            }
            if command.is(Verb::Watch) {
                self.transaction.fail_watch();
            }
            let denial = user.deny(command.name, right);
            return self.refuse(command.name, &denial.into());
        }
        let service = &self.client.service;
        if command.is_slow()
            || service.hub.has_monitors()
            || service.slow_log.wants_brief_commands()
        {
            return self.route_observed(command, words, effort);
        }
        self.route(command, words, effort)
    }

    /// Works like [`route`](Session::route), and passes the request on to the monitors and the slow log.
    fn route_observed(
        &mut self,
        command: &'static Command,
        words: &[&[u8]],
        effort: Effort,
    ) -> Handled {
        // `CLIENT LIST` must show its own connection as it is now.
        self.report();
        let began = Instant::now();
        let handled = self.route(command, words, effort);
        if !matches!(handled, Handled::Taken) {
            return handled;
        }
        let (client, shown) = (&self.client, command.redact(words));
        // A command that has yet to run is timed with its pipeline or its transaction.
        if self.is_caught_up() && !self.is_busy() && !self.transaction.has_begun() {
            client
                .service
                .slow_log
                .record(&client.profile, began.elapsed(), || excerpt::logged(&shown));
        }
        if client.service.hub.has_monitors() && !matches!(command.handler, Handler::Operator(..)) {
            client.show_to_monitors(self.database(), &shown);
        }
        handled
    }

    fn subscribes_to_sentinel(&self, command: &Command, arguments: &[&[u8]]) -> bool {
        matches!(command.handler, Handler::Subscribe(_))
            && arguments
                .iter()
                .all(|text| self.client.service.is_sentinel_event(text))
    }

    /// Returns the database in which the next command will run.
    fn database(&self) -> Database {
        self.transaction.database().unwrap_or(self.client.database)
    }

    /// Handles a valid request that the client is allowed to make.
    fn route(&mut self, command: &'static Command, words: &[&[u8]], effort: Effort) -> Handled {
        let arguments = &words[1..];
        let is_pipelined = matches!(
            command.handler,
            Handler::Key(..)
                | Handler::Keys(_)
                | Handler::Across(_)
                | Handler::Script(_)
                | Handler::Publish(_)
        );
        let (has_log, has_begun) = (self.forwarder.is_some(), self.transaction.has_begun());
        if has_log && !has_begun && command.runs_at_leader() {
            return self.forward(command, words, effort);
        }
        if is_pipelined && !has_begun {
            return self.add(command, words, effort);
        }
        if !self.is_caught_up() && !(has_log && self.is_part_of_transaction(command)) {
            return Handled::AfterPipeline;
        }
        let is_behind = has_log && self.may_lack_messages(command);
        if let Some(forwarder) = &mut self.forwarder
            && forwarder.must_catch_up(is_behind, self.client.resp)
        {
            return Handled::AfterPipeline;
        }
        if self.vouches_for_messages(command) {
            if has_log {
                // The step through the log follows all earlier messages, or ends the connection.
            } else if effort == Effort::Brief {
                if !self.store().bus.receiver.review() {
                    return Handled::NeedsWorker;
                }
            } else if let Err(error) = self.store().bus.wait_for_contact() {
                return self.refuse(command.name, &error.into());
            }
            if let Err(loss) = self.flush_messages() {
                self.end = Some(Err(Closing::new(loss.reason, loss.text)));
                return Handled::Taken;
            }
        }
        if let Handler::Login(find_guess, _) = command.handler
            && let Some(guess) = find_guess(arguments)
        {
            match self.client.poll_login(guess) {
                Poll::Ready(Ok(())) => (),
                Poll::Ready(Err(error)) => return self.refuse(command.name, &error),
                Poll::Pending => return Handled::AfterLogin,
            }
        }
        let is_slow = command.is_slow() || (command.is(Verb::Exec) && self.transaction.is_slow());
        if is_slow && effort == Effort::Brief {
            return Handled::NeedsWorker;
        }
        if let Ok(Some(reply)) | Err(reply) = self.execute(command, arguments, effort) {
            self.answer(command.name, &reply);
        }
        Handled::Taken
    }

    /// Returns true for the commands that only build or end a transaction. They depend on no earlier reply.
    fn is_part_of_transaction(&self, command: &Command) -> bool {
        match command.handler {
            Handler::Control(verb) => verb != Verb::Quit && verb != Verb::Reset,
            _ => self.transaction.has_begun() && command.runs_at_leader(),
        }
    }

    /// Returns true if a command must wait until this node has all messages that the log has so far.
    fn may_lack_messages(&self, command: &Command) -> bool {
        match command.handler {
            Handler::Unsubscribe(_) | Handler::Control(Verb::Quit | Verb::Reset) => {
                self.client.is_subscribed()
            }
            _ if !self.vouches_for_messages(command) => false,
            // A node without a lease may be about to learn of a gap, which would close the new subscriber.
            Handler::Subscribe(_) => {
                !self.client.service.store.has_contact() && self.check_leader().is_ok()
            }
            _ => true,
        }
    }

    /// Returns true if the reply tells the client that it is getting all messages. A subscriber's `PING` does.
    fn vouches_for_messages(&self, command: &Command) -> bool {
        match command.handler {
            _ if self.transaction.has_begun() || self.client.service.kind == Port::Sentinel => {
                false
            }
            Handler::Subscribe(_) => true,
            Handler::Server(_) => self.client.is_subscribed() && command.is_for_listeners(),
            _ => false,
        }
    }

    /// Moves the waiting messages to the output, so that the next reply does not overtake them.
    fn flush_messages(&mut self) -> Result<(), Loss> {
        if let Some(subscriber) = &self.client.subscriber {
            for message in subscriber.inbox.take(usize::MAX) {
                message.add_to(&mut self.output, self.client.resp);
                self.output.mark_prepaid();
            }
            subscriber.inbox.waiting_bytes()?;
        }
        Ok(())
    }

    /// Checks that a command may run with these arguments.
    fn admit(&mut self, command: &Command, arguments: &[&[u8]]) -> Result<(), Reply> {
        if command.is(Verb::Exec) && !arguments.is_empty() {
            self.transaction = Transaction::default();
            return Err(Reply::error(
                "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command",
            ));
        }
        command.check(arguments)?;
        if self.client.only_listens() && !command.is_for_listeners() {
            return Err(Reply::failure(format!(
                "Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this \
                 context",
                command.name
            )));
        }
        Ok(())
    }

    /// Adds a command to the pipeline, unless it can be answered at once.
    fn add(&mut self, command: &'static Command, words: &[&[u8]], effort: Effort) -> Handled {
        if matches!(command.handler, Handler::Across(across) if across.may_block)
            && let Some(handled) = self.block(command, &words[1..])
        {
            return handled;
        }
        if self.pipeline.is_empty()
            && let Some((reply, [hits, misses])) = self.read_at_once(command, &words[1..])
            && self
                .client
                .memory
                .try_cover(self.output.memory() + reply.stored_bytes(), Use::Buffer)
        {
            self.client.service.statistics.record_reads(hits, misses);
            self.answer(command.name, &reply);
            return Handled::Taken;
        }
        let added = self.pipeline.add(&self.client, command, words, effort);
        added.unwrap_or_else(|error| self.refuse(command.name, &error))
    }

    /// Returns the reply to a read that needs neither a message nor much work, and how many keys do and do not exist.
    fn read_at_once(&self, command: &Command, arguments: &[&[u8]]) -> Option<(Reply, [u64; 2])> {
        let counted = |is_hit: bool| [is_hit, !is_hit].map(u64::from);
        let (store, database) = (self.store(), self.client.database);
        if command.name == "get" {
            let value = store.value_at_hand(&database.stored(arguments[0])?)?;
            if value.as_deref().is_some_and(has_header) {
                return None;
            }
            let is_hit = value.is_some();
            return Some((Reply::value(value), counted(is_hit)));
        }
        if command.name == "mget" && arguments.len() <= MAX_KEYS_AT_ONCE {
            let keys =
                Option::<Vec<_>>::from_iter(arguments.iter().map(|name| database.stored(name)))?;
            let values = store.values_at_hand(&keys, SLICE_BYTES)?;
            if values.iter().flatten().any(|value| has_header(value)) {
                return None;
            }
            let hits = values.iter().flatten().count();
            let reply = Reply::Array(values.into_iter().map(Reply::value).collect());
            return Some((reply, [hits, keys.len() - hits].map(|count| count as u64)));
        }
        if !matches!(command.handler, Handler::Key(..) | Handler::Across(_))
            || command.may_write(arguments)
        {
            return None;
        }
        let (key, query @ Operation::Query(..)) =
            command.plan_one(arguments, database, store.date()).ok()?
        else {
            return None;
        };
        let (reply, is_hit) = store.inspect_at_hand(&key, |value| {
            Some((query.query_stored(value)?, value.is_some()))
        })??;
        Some((reply, counted(is_hit)))
    }

    /// Runs or queues a command that does not belong in a pipeline. Returns None if its reply comes another way.
    fn execute(
        &mut self,
        command: &'static Command,
        arguments: &[&[u8]],
        effort: Effort,
    ) -> Result<Option<Reply>, Reply> {
        let has_begun = self.transaction.has_begun();
        if matches!(command.handler, Handler::Connection(..)) {
            // `CLIENT INFO` must see the effects of the requests that have arrived with it.
            self.report();
        }
        if !has_begun && let Some(outcome) = command.run(&mut self.client, arguments) {
            return outcome.map(Some);
        }
        let outcome = match command.handler {
            Handler::Control(Verb::Quit) => {
                self.client.is_closing = true;
                Ok(OK)
            }
            Handler::Control(Verb::Reset) => {
                if !self.end_subscriptions() {
                    return Ok(None);
                }
                self.transaction = Transaction::default();
                self.client.reset();
                if let Some(forwarder) = &mut self.forwarder {
                    forwarder.forget(self.client.resp);
                }
                Ok(Reply::status("RESET"))
            }
            Handler::Control(Verb::Exec | Verb::Discard) if !has_begun => {
                let name = command.name.to_ascii_uppercase();
                Err(Reply::failure(format!("{name} without MULTI")))
            }
            Handler::Control(Verb::Exec) if self.forwarder.is_some() => return self.forward_exec(),
            Handler::Control(Verb::Exec) => {
                let (exec, task) =
                    mem::take(&mut self.transaction).begin_exec(&self.client, effort)?;
                let tasks = Vec::from_iter(task);
                let purpose = Purpose::Exec(exec, tasks.len());
                self.start(tasks, purpose);
                return Ok(None);
            }
            Handler::Control(Verb::Multi | Verb::Watch)
            | Handler::Subscribe(_)
            | Handler::Unsubscribe(_)
                if has_begun =>
            {
                self.transaction.fail();
                let name = command.name;
                let message = format!("Command '{name}' not allowed inside a transaction");
                Err(Reply::failure(message))
            }
            Handler::Control(Verb::Multi) => {
                self.transaction.begin(self.client.database);
                Ok(OK)
            }
            Handler::Control(Verb::Watch) if self.forwarder.is_some() => {
                return self.forward_watch(arguments);
            }
            Handler::Control(Verb::Watch) => {
                let keys =
                    self.transaction
                        .begin_watch(&self.client, arguments, self.max_message)?;
                if keys.is_empty() {
                    return Ok(Some(OK));
                }
                let tasks = keys
                    .iter()
                    .map(|key| (key.clone(), Task::Plain(Operation::Version)));
                self.start(tasks.collect(), Purpose::Watch(keys));
                return Ok(None);
            }
            Handler::Control(verb) if verb == Verb::Discard || !has_begun => {
                self.transaction = Transaction::default();
                Ok(OK)
            }
            Handler::Subscribe(kind) => {
                let is_shared = !self.subscribes_to_sentinel(command, arguments);
                if is_shared {
                    self.check_leader()?;
                }
                pubsub::subscribe(
                    &mut self.client,
                    &mut self.output,
                    (command.name, kind),
                    arguments,
                )?;
                if is_shared {
                    self.tell_leader(&Step::Subscribe(kind, Words::of(arguments)));
                }
                return Ok(None);
            }
            Handler::Unsubscribe(kind) => {
                pubsub::unsubscribe(
                    &mut self.client,
                    &mut self.output,
                    (command.name, kind),
                    arguments,
                );
                self.tell_leader(&Step::Unsubscribe(kind, Words::of(arguments)));
                return Ok(None);
            }
            _ => {
                let queued =
                    self.transaction
                        .queue(&self.client, command, arguments, self.max_message);
                queued.inspect_err(|_| self.transaction.fail())
            }
        };
        outcome.map(Some)
    }
}
