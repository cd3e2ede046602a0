//! `ScriptHost`: runs the commands that a script calls, on the keys of its round.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use smallvec::SmallVec;

use super::operator::{Allowance, Operator};
use super::task::Interrupt;
use super::workspace::Workspace;
use crate::auth::Principal;
use crate::protocol::databases::Database;
use crate::redis::commands::definition::{Caller, Command, Context, Handler};
use crate::redis::commands::pubsub::{self, MESSAGE_OVERHEAD};
use crate::redis::commands::scripts::NOT_FROM_SCRIPT;
use crate::redis::commands::table;
use crate::redis::pubsub::names::Kind;
use crate::redis::scripts::invocation::{Effects, Invocation};
use crate::redis::scripts::lua::Host;
use crate::redis::state::service::Service;
use crate::redis::wire::reply::{OK, Reply, quoted};
use crate::redis::workers::Effort;

/// The most lines that one script logs, and the most of its refusals that are reported.
const MAX_LINES: usize = 16;

/// The numbers of receivers, by the names of the channels.
pub(crate) type Receivers = BTreeMap<Vec<u8>, i64>;

/// Why a command has no ordinary reply. A script can catch only an error that does not abort it.
enum Failure {
    Error(Reply),
    Interrupt(Interrupt),
}

impl From<Reply> for Failure {
    fn from(error: Reply) -> Failure {
        Failure::Error(error)
    }
}

impl From<Interrupt> for Failure {
    fn from(interrupt: Interrupt) -> Failure {
        Failure::Interrupt(interrupt)
    }
}

/// What one run of a script has done, apart from changing keys.
#[derive(Default)]
pub(super) struct Trace {
    pub effects: Effects,
    pub interrupt: Option<Interrupt>,
    /// The error of the command that has [aborted](Reply::aborts_request) the script.
    pub abort: Option<Reply>,
    /// The commands that were refused, with their errors.
    pub refused: Vec<(String, Reply)>,
    pub waiting_time: Duration,
}

pub(super) struct ScriptHost<'w, 'a> {
    pub trace: Trace,
    service: &'w Service,
    invocation: &'w Invocation,
    workspace: &'w mut Workspace<'a>,
    allowance: Allowance<'w>,
    database: Database,
    /// What `TIME` returns during this run. It is not the time of the round, because sliding windows use it as a
    /// member that must be unique.
    micros: Option<i64>,
    /// None if the script may not publish in this round.
    receivers: Option<&'w Receivers>,
    /// How long the last command has waited for other nodes.
    waited: Duration,
}

impl Host for ScriptHost<'_, '_> {
    fn call(&mut self, words: &[&[u8]]) -> Option<Reply> {
        let before = self.workspace.waiting_time;
        let result = self.execute(words);
        self.waited = self.workspace.waiting_time - before;
        self.trace.waiting_time += self.waited;
        match result {
            Ok(reply) | Err(Failure::Error(reply)) => {
                if matches!(reply, Reply::Error(_, Some(_))) && self.trace.refused.len() < MAX_LINES
                {
                    self.trace
                        .refused
                        .push((quoted(words[0]).into(), reply.clone()));
                }
                if reply.aborts_request() {
                    self.trace.abort = Some(reply);
                    return None;
                }
                Some(reply)
            }
            Err(Failure::Interrupt(interrupt)) => {
                self.trace.interrupt = Some(interrupt);
                None
            }
        }
    }

    fn waiting_time(&self) -> Duration {
        self.waited
    }

    fn may_call(&self, words: &[&[u8]]) -> Option<bool> {
        let (command, arguments) = (table::resolve(words)?, &words[1..]);
        let Principal::Client(user) = &self.invocation.principal else {
            return Some(true);
        };
        Some(
            command.accepts(arguments.len())
                && command
                    .missing_right(user, self.database, arguments)
                    .is_none(),
        )
    }

    fn log(&mut self, level: log::Level, message: String) {
        if self.trace.effects.log.len() < MAX_LINES {
            self.trace.effects.log.push((level, message));
        }
    }
}

impl<'w, 'a> ScriptHost<'w, 'a> {
    pub fn new(
        service: &'w Service,
        invocation: &'w Invocation,
        workspace: &'w mut Workspace<'a>,
        allowance: Allowance<'w>,
        receivers: Option<&'w Receivers>,
    ) -> ScriptHost<'w, 'a> {
        ScriptHost {
            trace: Trace::default(),
            service,
            invocation,
            workspace,
            allowance,
            database: invocation.database,
            micros: None,
            receivers,
            waited: Duration::ZERO,
        }
    }

    fn require_worker(&self) -> Result<(), Interrupt> {
        match self.allowance.effort {
            Effort::Brief => Err(Interrupt::Slow),
            Effort::Unlimited => Ok(()),
        }
    }

    fn execute(&mut self, words: &[&[u8]]) -> Result<Reply, Failure> {
        let command = table::resolve_call(words, self.invocation.is_read_only)?;
        let arguments = &words[1..];
        if let Principal::Client(user) = &self.invocation.principal
            && let Some(right) = command.missing_right(user, self.database, arguments)
        {
            return Err(Reply::from(user.deny(command.name, right)).into());
        }
        match command.handler {
            Handler::Key(..) | Handler::Keys(_) | Handler::Across(_) | Handler::AllKeys(..) => {
                self.apply(command, arguments)
            }
            Handler::Publish(kind) => self.publish(kind, arguments),
            Handler::Server(server) if server.also_for.contains(&Caller::Script) => {
                if command.is_slow() {
                    self.require_worker()?;
                }
                command.check(arguments)?;
                let context = Context {
                    service: self.service,
                    principal: &self.invocation.principal,
                    caller: Caller::Script,
                    micros: *self
                        .micros
                        .get_or_insert_with(|| self.service.store.local_node().date_in_micros()),
                };
                Ok((server.run)(&context, arguments)?)
            }
            Handler::Select(select) => {
                self.database = select(self.service, arguments)?;
                Ok(OK)
            }
            _ => Err(NOT_FROM_SCRIPT.into()),
        }
    }

    fn apply(&mut self, command: &Command, arguments: &[&[u8]]) -> Result<Reply, Failure> {
        let mut operations: SmallVec<_, 1> = SmallVec::new();
        let count = command.plan(
            arguments,
            self.database,
            self.workspace.now,
            |key, operation| operations.push((key, operation)),
        )?;
        if count > 1 {
            self.workspace
                .expect(operations.iter().map(|(key, _)| key.clone()));
        }
        let mut operator = Operator::new(self.service, self.workspace, self.allowance);
        let mut replies: SmallVec<Reply, 1> = SmallVec::new();
        for (key, operation) in operations {
            replies.push(operator.run(&key, &operation)?);
        }
        Ok(command.combine(&mut replies.into_iter(), count))
    }

    /// Holds a message back, and returns the number of receivers of its channel, or 0 if that is not known yet.
    fn publish(&mut self, kind: Kind, arguments: &[&[u8]]) -> Result<Reply, Failure> {
        self.invocation.cached.has_published.store(true, Relaxed);
        let receivers = self.receivers.ok_or(Interrupt::OtherPublisher)?;
        self.require_worker()?;
        let message = pubsub::publication(self.service, kind, arguments)?;
        self.trace.effects.bytes += message.name.len() + message.body.len() + MESSAGE_OVERHEAD;
        if Some(self.trace.effects.bytes) > self.allowance.in_script {
            return Err(Interrupt::Slow.into());
        }
        self.allowance
            .memory
            .cover(self.trace.effects.bytes)
            .map_err(Interrupt::from)?;
        let count = receivers.get(&message.name).copied();
        self.trace.effects.publications.push(message);
        Ok(Reply::Integer(count.unwrap_or(0)))
    }
}
