//! `ScriptHost`: runs the commands that a script calls, on the state of one key.

use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::memory::{JobMemory, Shortfall};
use crate::auth::Principal;
use crate::node::redis_errors::Refusal;
use crate::protocol::databases::Database;
use crate::protocol::placement::KeyBytes;
use crate::redis::commands::definition::{Access, Caller, Command, Context, Handler};
use crate::redis::commands::key_state::KeyState;
use crate::redis::commands::pubsub::{self, MESSAGE_OVERHEAD};
use crate::redis::commands::table;
use crate::redis::pubsub::names::Kind;
use crate::redis::scripts::invocation::{Effects, Invocation};
use crate::redis::scripts::lua::Host;
use crate::redis::state::service::Service;
use crate::redis::wire::reply::{OK, Reply, quoted};

/// The most lines that one script logs, and the most of its refusals that are reported.
const MAX_LINES: usize = 16;

/// The numbers of receivers, by the names of the channels.
pub(crate) type Receivers = BTreeMap<Vec<u8>, i64>;

/// Why the host has stopped a script.
pub(crate) enum Halt {
    /// It needs a worker.
    Slow,
    /// It needs a worker, because it publishes.
    Publishes,
    /// The first key that it touches is not the key of the state.
    OtherKey(KeyBytes),
    SecondKey,
    Memory,
    NeedsMemory(Shortfall),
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

impl From<Shortfall> for Failure {
    fn from(wanted: Shortfall) -> Failure {
        Failure::Halt(Halt::NeedsMemory(wanted))
    }
}

/// What one run of a script has done.
pub(crate) struct Trace {
    pub state: KeyState,
    pub effects: Effects,
    pub halt: Option<Halt>,
    /// The commands that were refused, with their errors.
    pub refused: Vec<(String, Reply)>,
}

pub(crate) struct ScriptHost<'a> {
    pub trace: Trace,
    service: &'a Service,
    key: &'a [u8],
    /// The most bytes of one value, and of all messages.
    max_bytes: usize,
    is_read_only: bool,
    principal: &'a Principal,
    database: Database,
    has_touched_key: bool,
    /// What `TIME` returns during this run. It is not the time of the round, because sliding windows use it as a
    /// member that must be unique.
    micros: Option<i64>,
    /// None if this thread must not block, and so cannot count receivers.
    receivers: Option<&'a Receivers>,
    memory: &'a JobMemory,
}

impl Host for ScriptHost<'_> {
    fn call(&mut self, words: &[&[u8]]) -> Option<Reply> {
        match self.execute(words) {
            Ok(reply) | Err(Failure::Error(reply)) => {
                if matches!(reply, Reply::Error(_, Some(_))) && self.trace.refused.len() < MAX_LINES
                {
                    self.trace
                        .refused
                        .push((quoted(words[0]).into(), reply.clone()));
                }
                Some(reply)
            }
            Err(Failure::Halt(halt)) => {
                self.trace.halt = Some(halt);
                None
            }
        }
    }

    fn may_call(&self, words: &[&[u8]]) -> Option<bool> {
        let (command, arguments) = (table::resolve(words)?, &words[1..]);
        let Principal::Client(user) = self.principal else {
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

impl<'a> ScriptHost<'a> {
    pub fn new(
        service: &'a Service,
        invocation: &'a Invocation,
        key: &'a [u8],
        state: KeyState,
        max_bytes: usize,
        receivers: Option<&'a Receivers>,
        memory: &'a JobMemory,
    ) -> ScriptHost<'a> {
        ScriptHost {
            trace: Trace {
                state,
                effects: Effects::default(),
                halt: None,
                refused: Vec::new(),
            },
            service,
            key,
            max_bytes,
            is_read_only: invocation.is_read_only,
            principal: &invocation.principal,
            database: invocation.database,
            has_touched_key: false,
            micros: None,
            receivers,
            memory,
        }
    }

    fn may_block(&self) -> bool {
        self.receivers.is_some()
    }

    fn execute(&mut self, words: &[&[u8]]) -> Result<Reply, Failure> {
        let (name, arguments) = (words[0], &words[1..]);
        let Some(command) = table::resolve(words) else {
            let unknown = Reply::refusal(
                Refusal::Unsupported,
                "ERR Unknown command called from script",
            );
            return Err(table::unsupported(name).unwrap_or(unknown).into());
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
        if let Principal::Client(user) = self.principal
            && let Some(right) = command.missing_right(user, self.database, arguments)
        {
            return Err(Reply::from(user.deny(command.name, right)).into());
        }
        match command.handler {
            Handler::Key(..) | Handler::Keys(_) => self.apply(command, arguments),
            Handler::AllKeys(..) => Err(Failure::Halt(Halt::SecondKey)),
            Handler::Publish(kind) => self.publish(kind, arguments),
            Handler::Server(server) if server.also_for.contains(&Caller::Script) => {
                if command.is_slow() && !self.may_block() {
                    return Err(Failure::Halt(Halt::Slow));
                }
                command.check(arguments)?;
                let context = Context {
                    service: self.service,
                    principal: self.principal,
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
            _ => Err(Reply::error("ERR This command is not allowed from script").into()),
        }
    }

    fn apply(&mut self, command: &Command, arguments: &[&[u8]]) -> Result<Reply, Failure> {
        let mut operations: SmallVec<[_; 1]> = SmallVec::new();
        let count = command.plan(
            arguments,
            self.database,
            self.trace.state.now,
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
            let length = operation.written_length(&self.trace.state);
            // All scripts of a round share the work of rewriting a collection. On a worker, a brief run is enough.
            let is_shared_work = self.trace.state.kind().is_some() && self.may_block();
            if length > self.max_bytes && !is_shared_work {
                return Err(Failure::Halt(Halt::Memory));
            }
            self.memory.cover_value(length)?;
            self.has_touched_key = true;
            let pay = |bytes: usize| {
                if bytes > self.max_bytes {
                    return Err(Failure::Halt(Halt::Memory));
                }
                Ok(self.memory.cover(bytes)?)
            };
            replies.push(operation.apply(&self.service.store, &mut self.trace.state, pay)?);
        }
        Ok(command.combine(&mut replies.into_iter(), count))
    }

    /// Holds a message back, and returns the number of receivers of its channel, or 0 if that is not known yet.
    fn publish(&mut self, kind: Kind, arguments: &[&[u8]]) -> Result<Reply, Failure> {
        let receivers = self.receivers.ok_or(Failure::Halt(Halt::Publishes))?;
        let message = pubsub::publication(self.service, kind, arguments)?;
        self.trace.effects.bytes += message.name.len() + message.body.len() + MESSAGE_OVERHEAD;
        if self.trace.effects.bytes > self.max_bytes {
            return Err(Failure::Halt(Halt::Memory));
        }
        self.memory.cover(self.trace.effects.bytes)?;
        let count = receivers.get(&message.name).copied();
        self.trace.effects.publications.push(message);
        Ok(Reply::Integer(count.unwrap_or(0)))
    }
}
