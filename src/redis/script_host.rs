//! `ScriptHost`: runs the commands that a script calls, on the state of one key.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::client::database_of;
use super::commands::{self, Access, Command, Handler};
use super::hub::Kind;
use super::interpreters::{BRIEF_RUN, LONG_RUN};
use super::lua::Host;
use super::need::Effort;
use super::operation::State;
use super::pubsub;
use super::reply::{OK, Reply};
use super::service::Service;
use super::task::{Effects, Invocation};
use crate::diststore::{BusMessage, BusTopic};
use crate::protocol::databases::Database;
use crate::protocol::placement::KeyBytes;

/// The most lines that one script logs. Further lines are dropped.
const MAX_LINES: usize = 16;

/// The bytes that a publication takes in addition to its channel and its payload.
const OVERHEAD: usize = 128;

/// Why the host has stopped a script.
pub(super) enum Halt {
    /// It needs a long run.
    Slow,
    /// The first key that it touches is not the key of the state.
    OtherKey(KeyBytes),
    SecondKey,
    Memory,
}

/// Why a command has no ordinary reply. A script can catch only an error.
enum Failure {
    Error(Reply),
    Halt(Halt),
}

impl From<Reply> for Failure {
    fn from(error: Reply) -> Failure {
        Failure::Error(error)
    }
}

pub(super) struct ScriptHost<'a> {
    pub state: State,
    pub effects: Effects,
    pub halt: Option<Halt>,
    service: &'a Service,
    key: &'a [u8],
    effort: Effort,
    is_read_only: bool,
    database: Database,
    has_touched_key: bool,
    /// The number of receivers of each channel to which the script has published.
    receivers: BTreeMap<Vec<u8>, Reply>,
    published_bytes: usize,
}

impl Host for ScriptHost<'_> {
    fn call(&mut self, words: &[&[u8]]) -> Option<Reply> {
        match self.execute(words[0], &words[1..]) {
            Ok(reply) | Err(Failure::Error(reply)) => Some(reply),
            Err(Failure::Halt(halt)) => {
                self.halt = Some(halt);
                None
            }
        }
    }

    fn log(&mut self, level: log::Level, message: String) {
        if self.effects.log.len() < MAX_LINES {
            self.effects.log.push((level, message));
        }
    }
}

impl<'a> ScriptHost<'a> {
    pub fn new(
        service: &'a Service,
        invocation: &Invocation,
        key: &'a [u8],
        state: State,
        effort: Effort,
    ) -> ScriptHost<'a> {
        ScriptHost {
            state,
            effects: Effects::default(),
            halt: None,
            service,
            key,
            effort,
            is_read_only: invocation.is_read_only,
            database: invocation.database,
            has_touched_key: false,
            receivers: BTreeMap::new(),
            published_bytes: 0,
        }
    }

    fn execute(&mut self, name: &[u8], arguments: &[&[u8]]) -> Result<Reply, Failure> {
        let Some(command) = commands::find(name) else {
            let unknown = Reply::error("ERR Unknown command called from script");
            return Err(commands::unsupported(name).unwrap_or(unknown).into());
        };
        if !command.accepts(arguments.len()) {
            return Err(
                Reply::error("ERR Wrong number of args calling command from script").into(),
            );
        }
        if self.is_read_only
            && (command.access() == Some(Access::Write)
                || matches!(command.handler, Handler::Publish(_)))
        {
            return Err(
                Reply::error("ERR Write commands are not allowed from read-only scripts.").into(),
            );
        }
        match command.handler {
            Handler::Key(..) | Handler::Keys(_) => self.apply(command, arguments),
            Handler::AllKeys(..) => Err(Failure::Halt(Halt::SecondKey)),
            Handler::Publish(kind) => self.publish(kind, arguments),
            Handler::Server(run) if ["ping", "echo", "time", "wait"].contains(&command.name) => {
                Ok(run(self.service, arguments)?)
            }
            _ if command.name == "select" => {
                self.database = database_of(self.service, arguments[0])?;
                Ok(OK)
            }
            _ => Err(Reply::error("ERR This command is not allowed from script").into()),
        }
    }

    fn apply(&mut self, command: &Command, arguments: &[&[u8]]) -> Result<Reply, Failure> {
        let mut operations: SmallVec<[_; 1]> = SmallVec::new();
        let count = command.plan(
            arguments,
            self.database,
            self.state.now,
            |key, operation| operations.push((key, operation)),
        )?;
        let mut replies: SmallVec<[Reply; 1]> = SmallVec::new();
        for (key, operation) in operations {
            if *key != *self.key {
                let halt = if self.has_touched_key {
                    Halt::SecondKey
                } else {
                    Halt::OtherKey(key)
                };
                return Err(Failure::Halt(halt));
            }
            if self.effort == Effort::Brief && operation.cost(self.state.len()) > BRIEF_RUN.memory {
                return Err(Failure::Halt(Halt::Slow));
            }
            self.has_touched_key = true;
            replies.push(self.state.apply(&operation));
        }
        Ok(command.combine(&mut replies.into_iter(), count))
    }

    /// Holds a message back, and returns the number of receivers that it would have now.
    fn publish(&mut self, kind: Kind, arguments: &[&[u8]]) -> Result<Reply, Failure> {
        if self.effort == Effort::Brief {
            return Err(Failure::Halt(Halt::Slow));
        }
        let message = pubsub::publication(self.service, kind, arguments)?;
        self.published_bytes += 2 * message.name.len() + message.body.len() + OVERHEAD;
        if self.published_bytes > LONG_RUN.memory {
            return Err(Failure::Halt(Halt::Memory));
        }
        let receivers = self
            .receivers
            .entry(message.name.clone())
            .or_insert_with_key(|name| {
                let question = BusMessage::new(BusTopic::COUNT_RECEIVERS, name.clone(), Vec::new());
                pubsub::count(self.service, vec![question]).swap_remove(0)
            });
        self.effects.publications.push(message);
        Ok(receivers.clone())
    }
}
