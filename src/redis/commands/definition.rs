//! `Command`: the syntax and the properties of a command, and the function that carries it out.
//!
//! No property has a default. Each follows from the kind of [`Handler`], or must be stated with it.

use std::sync::Arc;

use super::operation::procedure::{Survey, procedure};
use super::operation::wait::Wait;
use super::operation::{Operation, Parsed};
use super::rights::{Requirement, Rights, matching};
use crate::auth::{Action, Guess, Names, Principal, Restricted, Right};
use crate::node::redis_errors::Refusal;
use crate::protocol::databases::Database;
use crate::protocol::placement::KeyBytes;
use crate::redis::pubsub::names::Kind;
use crate::redis::scripts::invocation::NO_KEY;
use crate::redis::state::client::Client;
use crate::redis::state::service::Service;
use crate::redis::wire::arguments::{integer, is, magnitude, stored_key};
use crate::redis::wire::excerpt::REDACTED;
use crate::redis::wire::reply::{OK, Outcome, Reply, quoted};
use crate::redis::workers::Effort;

/// One command.
pub(crate) struct Command {
    pub name: &'static str,
    /// The arguments, separated by commas. Optional ones are in brackets, and `...` stands for repetitions.
    pub syntax: &'static str,
    /// The number of words in a request, including the name. A negative number is a minimum.
    pub arity: i8,
    pub handler: Handler,
    /// The subcommands that need another handler. Their names have the form `parent|child`, and their arguments begin
    /// with the subcommand.
    children: &'static [Command],
}

/// How a command is run. The functions get the arguments after the command's name.
#[derive(Clone, Copy)]
pub(crate) enum Handler {
    /// The number is the key's position among the arguments.
    Key(Access, usize, Parse),
    Keys(EachKey),
    Across(Across),
    Script(Eval),
    /// Asks all members about their keys. It may block.
    AllKeys(
        Access,
        Requirement,
        fn(&mut Survey<'_>, &[&[u8]]) -> Outcome,
    ),
    Publish(Kind),
    Subscribe(Kind),
    Unsubscribe(Kind),
    Server(ServerCommand),
    Connection(&'static [Subcommand], ChangeClient),
    /// Inspects or changes what all clients of this node share. It may block.
    Operator(&'static [Subcommand], Requirement, ChangeClient),
    /// Runs before authentication too. The first function finds the password in the arguments.
    Login(for<'a> fn(&[&'a [u8]]) -> Option<Guess<'a>>, ChangeClient),
    /// Returns the database for the later commands of a connection, a transaction or a script.
    Select(fn(&Service, &[&[u8]]) -> Result<Database, Reply>),
    Control(Verb),
}

type Parse = fn(&Call<'_>) -> Parsed;
type ChangeClient = fn(&mut Client, &[&[u8]]) -> Outcome;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Read,
    Write,
}

/// Keys that a command reads or may change.
#[derive(Clone, Copy)]
pub(crate) struct Touch<'a> {
    pub access: Access,
    pub names: Names<'a>,
    /// None stands for the selected database.
    pub database: Option<Database>,
}

impl<'a> Touch<'a> {
    pub fn each(access: Access, names: &[&'a [u8]]) -> Vec<Touch<'a>> {
        let touch = |name: &&'a [u8]| Touch {
            access,
            names: Names::Exactly(name),
            database: None,
        };
        names.iter().map(touch).collect()
    }

    /// Returns the touches of a command that stores in `destination` what it has read from `sources`.
    pub fn storing(destination: &'a [u8], sources: &[&'a [u8]]) -> Vec<Touch<'a>> {
        [
            Touch::each(Access::Write, &[destination]),
            Touch::each(Access::Read, sources),
        ]
        .concat()
    }
}

/// A command on one key, or on several of which this is the first.
pub(crate) struct Call<'a> {
    /// The command's name in lower case.
    pub name: &'static str,
    /// The stored key.
    pub key: &'a [u8],
    pub arguments: &'a [&'a [u8]],
    /// The arguments after the key.
    pub rest: &'a [&'a [u8]],
    /// The present date, with which a time to live must not overflow.
    pub now: i64,
    pub database: Database,
}

impl Call<'_> {
    pub fn stored(&self, name: &[u8]) -> Result<KeyBytes, Reply> {
        stored_key(self.database, name)
    }

    pub fn stored_each(&self, names: &[&[u8]]) -> Result<Vec<KeyBytes>, Reply> {
        names.iter().map(|name| self.stored(name)).collect()
    }
}

/// A command that may need several keys at one instant.
#[derive(Clone, Copy)]
pub(crate) struct Across {
    /// The positions of the first and the last key among the words of a request, and the distance between two keys. If
    /// the request states the number of keys, these cover only the first key. If the keys follow options, all are 0.
    pub positions: [i8; 3],
    /// `Write` if any call of the command may write.
    pub access: Access,
    /// Returns all keys that a call may use. It must accept any arguments of a valid number.
    pub touches: Touches,
    pub parse: Parse,
    /// True if its operation may have a [`Wait`].
    pub may_block: bool,
}

type Touches = for<'a> fn(&[&'a [u8]]) -> Vec<Touch<'a>>;

/// A command that does the same to each of several keys.
#[derive(Clone, Copy)]
pub(crate) struct EachKey {
    pub access: Access,
    /// The number of arguments for each key, including the key.
    pub step: usize,
    pub parse: Parse,
    /// Returns the command's reply, given the replies for the keys, none of which is an error.
    pub combine: fn(Vec<Reply>) -> Reply,
}

/// One of `EVAL`, `EVALSHA`, `EVAL_RO` and `EVALSHA_RO`.
#[derive(Clone, Copy)]
pub(crate) struct Eval {
    pub by_sha: bool,
    pub is_read_only: bool,
}

/// A command that touches neither a key nor its connection.
#[derive(Clone, Copy)]
pub(crate) struct ServerCommand {
    pub subcommands: &'static [Subcommand],
    pub requires: Requirement,
    pub effort: Effort,
    pub place: Place,
    /// Who may call it besides an ordinary client.
    pub also_for: &'static [Caller],
    pub run: fn(&Context<'_>, &[&[u8]]) -> Outcome,
}

/// Where a [`ServerCommand`] runs, if the store has a log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    Origin,
    /// It needs what only the leader knows.
    Leader,
}

/// A subcommand, with the least and the most arguments after it.
type Subcommand = (&'static str, usize, usize);

pub(super) const ANY: usize = usize::MAX;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    Client,
    Script,
    /// A client that [only listens](Client::only_listens).
    Listener,
}

/// What a [`ServerCommand`] knows about its call.
pub(crate) struct Context<'a> {
    pub service: &'a Service,
    pub principal: &'a Principal,
    pub caller: Caller,
    /// The present date in microseconds.
    pub micros: i64,
}

/// The commands that change the state of a session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verb {
    Watch,
    Unwatch,
    Multi,
    Exec,
    Discard,
    Reset,
    Quit,
}

pub(super) const fn command(
    name: &'static str,
    arity: i8,
    syntax: &'static str,
    handler: Handler,
) -> Command {
    Command {
        name,
        syntax,
        arity,
        handler,
        children: &[],
    }
}

/// Defines a command that reads one key.
pub(super) const fn reads(
    name: &'static str,
    arity: i8,
    syntax: &'static str,
    parse: Parse,
) -> Command {
    command(name, arity, syntax, Handler::Key(Access::Read, 0, parse))
}

/// Defines a command that may change one key.
pub(super) const fn writes(
    name: &'static str,
    arity: i8,
    syntax: &'static str,
    parse: Parse,
) -> Command {
    command(name, arity, syntax, Handler::Key(Access::Write, 0, parse))
}

/// Defines a command that may need several keys at one instant.
pub(super) const fn across(
    name: &'static str,
    arity: i8,
    syntax: &'static str,
    (access, positions, touches): (Access, [i8; 3], Touches),
    parse: Parse,
) -> Command {
    let across = Across {
        positions,
        access,
        touches,
        parse,
        may_block: false,
    };
    command(name, arity, syntax, Handler::Across(across))
}

/// Defines a command that may wait for its keys to change.
pub(super) const fn blocks(
    name: &'static str,
    arity: i8,
    syntax: &'static str,
    key_use: KeyUse,
    parse: Parse,
) -> Command {
    let mut command = across(name, arity, syntax, key_use, parse);
    if let Handler::Across(across) = &mut command.handler {
        across.may_block = true;
    }
    command
}

/// Where the keys of a command are, and what it does with them.
pub(super) type KeyUse = (Access, [i8; 3], Touches);

pub(super) const READS_ALL: KeyUse = (Access::Read, [1, -1, 1], |keys| {
    Touch::each(Access::Read, keys)
});
pub(super) const READS_COUNTED: KeyUse = (Access::Read, [2, 2, 1], |words| {
    Touch::each(Access::Read, counted(words))
});
pub(super) const WRITES_COUNTED: KeyUse = (Access::Write, [2, 2, 1], |words| {
    Touch::each(Access::Write, counted(words))
});
pub(super) const MOVES: KeyUse = (Access::Write, [1, 2, 1], |words| {
    Touch::each(Access::Write, &words[..2])
});
pub(super) const STORES_ONE: KeyUse = (Access::Write, [1, 2, 1], |words| {
    Touch::storing(words[0], &words[1..2])
});
pub(super) const STORES_ALL: KeyUse = (Access::Write, [1, -1, 1], |words| {
    Touch::storing(words[0], &words[1..])
});

/// Returns the keys that follow their number, or only the first if that number is invalid.
pub(super) fn counted<'a, 'b>(words: &'a [&'b [u8]]) -> &'a [&'b [u8]] {
    let count = integer(words[0]).map_or(1, |count| magnitude(count.max(1)));
    words[1..].get(..count).unwrap_or(&words[1..2])
}

impl Command {
    pub(super) const fn with_children(self, children: &'static [Command]) -> Command {
        Command { children, ..self }
    }

    /// Returns the child that the first argument names, or else this command.
    pub(super) fn resolve(&self, first_argument: &[u8]) -> &Command {
        let mut children = self.children.iter();
        children
            .find(|child| is(first_argument, child.last_name()))
            .unwrap_or(self)
    }

    pub fn first_name(&self) -> &'static str {
        self.name
            .split_once('|')
            .map_or(self.name, |(parent, _)| parent)
    }

    fn last_name(&self) -> &'static str {
        self.name
            .split_once('|')
            .map_or(self.name, |(_, child)| child)
    }

    /// Returns the words of a request without any that may be a password.
    pub fn redact<'a>(&self, words: &[&'a [u8]]) -> Vec<&'a [u8]> {
        let mut shown = words.to_vec();
        match self.handler {
            Handler::Login(..) => shown[1..].fill(REDACTED),
            _ if self.name == "config|set" => shown[3..].fill(REDACTED),
            _ => (),
        }
        shown
    }

    /// Returns true if the command can have this many arguments after its name.
    pub fn accepts(&self, arguments: usize) -> bool {
        let (words, arity) = (arguments + 1, usize::from(self.arity.unsigned_abs()));
        words == arity || (self.arity < 0 && words > arity)
    }

    /// Checks the number of arguments, and the subcommand if the command has any. The handlers rely on this.
    pub fn check(&self, arguments: &[&[u8]]) -> Result<(), Reply> {
        if !self.accepts(arguments.len()) {
            return Err(Reply::wrong_arity(self.name));
        }
        let (Handler::Server(ServerCommand { subcommands, .. })
        | Handler::Connection(subcommands, _)
        | Handler::Operator(subcommands, ..)) = self.handler
        else {
            return Ok(());
        };
        let ([_, ..], [given, rest @ ..]) = (subcommands, arguments) else {
            return Ok(());
        };
        match subcommands.iter().find(|(name, ..)| is(given, name)) {
            Some((_, least, most)) if (*least..=*most).contains(&rest.len()) => Ok(()),
            Some((name, ..)) => Err(Reply::wrong_arity(&format!("{}|{name}", self.name))),
            None => {
                let names = subcommands.iter().map(|(name, ..)| *name);
                let names =
                    Vec::from_iter(names.chain(self.children.iter().map(Command::last_name)))
                        .join(", ");
                let (given, supported) = (
                    quoted(given),
                    format!("{} {names}", self.name).to_uppercase(),
                );
                let message =
                    format!("unknown subcommand '{given}'. This server supports only {supported}.");
                Err(Reply::refused(Refusal::Unsupported, message))
            }
        }
    }

    pub fn is(&self, verb: Verb) -> bool {
        matches!(self.handler, Handler::Control(own) if own == verb)
    }

    /// Returns true if the handler may block or compute for long, even for a short request.
    pub fn is_slow(&self) -> bool {
        match self.handler {
            Handler::AllKeys(..) | Handler::Operator(..) => true,
            Handler::Server(server) => server.effort == Effort::Unlimited,
            _ => false,
        }
    }

    /// Returns true if the leader of the log runs the command, unless its origin can answer it as a read.
    pub fn runs_at_leader(&self) -> bool {
        match self.handler {
            Handler::Key(..)
            | Handler::Keys(_)
            | Handler::Across(_)
            | Handler::Script(_)
            | Handler::AllKeys(..)
            | Handler::Publish(_) => true,
            Handler::Server(server) => server.place == Place::Leader,
            Handler::Subscribe(_)
            | Handler::Unsubscribe(_)
            | Handler::Connection(..)
            | Handler::Operator(..)
            | Handler::Login(..)
            | Handler::Select(_)
            | Handler::Control(_) => false,
        }
    }

    /// Returns true if the command does nothing with these arguments but look keys up by their names.
    pub fn only_reads_named_keys(&self, arguments: &[&[u8]]) -> bool {
        matches!(
            self.handler,
            Handler::Key(..) | Handler::Keys(_) | Handler::Across(_)
        ) && !self.may_write(arguments)
    }

    pub fn runs_before_login(&self) -> bool {
        matches!(
            self.handler,
            Handler::Login(..) | Handler::Control(Verb::Quit | Verb::Reset)
        )
    }

    /// Returns true if a client that [only listens](Client::only_listens) may send the command.
    pub fn is_for_listeners(&self) -> bool {
        match self.handler {
            Handler::Subscribe(_) | Handler::Unsubscribe(_) => true,
            Handler::Server(server) => server.also_for.contains(&Caller::Listener),
            _ => self.is(Verb::Quit) || self.is(Verb::Reset),
        }
    }

    /// Returns what the command does with keys, if its name tells.
    pub fn access(&self) -> Option<Access> {
        match self.handler {
            Handler::Key(access, ..) | Handler::AllKeys(access, ..) => Some(access),
            Handler::Keys(EachKey { access, .. }) | Handler::Across(Across { access, .. }) => {
                Some(access)
            }
            _ => None,
        }
    }

    /// Returns true if the command may change a key when it has these arguments.
    pub fn may_write(&self, arguments: &[&[u8]]) -> bool {
        match self.handler {
            Handler::Across(across) => (across.touches)(arguments)
                .iter()
                .any(|it| it.access == Access::Write),
            _ => self.access() == Some(Access::Write),
        }
    }

    /// Returns the first right that `user` lacks for the command, which must have a valid number of arguments.
    pub fn missing_right<'a>(
        &self,
        user: &Restricted,
        database: Database,
        arguments: &[&'a [u8]],
    ) -> Option<Right<'a>> {
        let on_keys = match self.access() {
            Some(Access::Write) => Action::Write(database.into()),
            Some(Access::Read) | None => Action::Read(database.into()),
        };
        let rights = Rights { user, on_keys };
        match self.handler {
            Handler::Key(_, at, _) => rights.need_keys(Names::Exactly(arguments[at])),
            Handler::Keys(each) => rights.need_each(on_keys, arguments.iter().step_by(each.step)),
            Handler::Across(across) => (across.touches)(arguments).into_iter().find_map(|touch| {
                let databases = touch.database.unwrap_or(database).into();
                let action = match touch.access {
                    Access::Read => Action::Read(databases),
                    Access::Write => Action::Write(databases),
                };
                rights.need(Right::To(action, touch.names))
            }),
            Handler::Control(Verb::Watch) => rights.need_each(on_keys, arguments),
            Handler::Script(_) => {
                rights.need_each(on_keys, declared_keys(arguments).unwrap_or_default())
            }
            Handler::Publish(_) => rights.need_each(Action::Publish, &arguments[..1]),
            Handler::Subscribe(Kind::Pattern) => arguments
                .iter()
                .find_map(|pattern| rights.need(Right::To(Action::Subscribe, matching(pattern)))),
            Handler::Subscribe(_) => rights.need_each(Action::Subscribe, arguments),
            Handler::AllKeys(_, requires, _)
            | Handler::Operator(_, requires, _)
            | Handler::Server(ServerCommand { requires, .. }) => requires(&rights, arguments),
            // Some clients ignore a failure of `SELECT`, and would then write to the wrong database.
            Handler::Select(_)
            | Handler::Unsubscribe(_)
            | Handler::Connection(..)
            | Handler::Login(..)
            | Handler::Control(_) => None,
        }
    }

    /// Returns the keys among the arguments. For a script, that is its first declared key.
    pub fn keys<'a>(&self, arguments: &[&'a [u8]]) -> Vec<&'a [u8]> {
        match self.handler {
            Handler::Key(_, at, _) => vec![arguments[at]],
            Handler::Keys(each) => arguments.iter().copied().step_by(each.step).collect(),
            Handler::Across(across) => {
                let touches = (across.touches)(arguments).into_iter();
                let named = touches.filter_map(|touch| match touch.names {
                    Names::Exactly(name) => Some(name),
                    _ => None,
                });
                named.collect()
            }
            Handler::Script(_) => {
                let declared = declared_keys(arguments).unwrap_or_default();
                Vec::from_iter(declared.first().copied())
            }
            _ => Vec::new(),
        }
    }

    /// Passes the operations of a command on keys to `add` with their stored keys, and returns their number. Passes
    /// none if it fails. `now` is the present date.
    pub fn plan(
        &self,
        arguments: &[&[u8]],
        database: Database,
        now: i64,
        mut add: impl FnMut(KeyBytes, Operation),
    ) -> Result<usize, Reply> {
        let name = self.name;
        let plan_one = |parse: Parse, arguments: &[&[u8]], at: usize| -> Result<_, Reply> {
            let (key, rest) = (stored_key(database, arguments[at])?, &arguments[at + 1..]);
            let operation = parse(&Call {
                name,
                key: &key,
                arguments,
                rest,
                now,
                database,
            })?;
            Ok((key, operation))
        };
        let (key, operation) = match self.handler {
            Handler::Key(_, at, parse) => plan_one(parse, arguments, at)?,
            // The keys follow options, so only the command can find them. It does not use the key of its call.
            Handler::Across(Across {
                positions: [0, ..],
                parse,
                ..
            }) => {
                let (_, operation) = plan_one(parse, arguments, 0)?;
                (stored_key(database, self.keys(arguments)[0])?, operation)
            }
            Handler::Across(Across {
                positions: [first, ..],
                parse,
                ..
            }) => plan_one(parse, arguments, first as usize - 1)?,
            Handler::AllKeys(.., run) => {
                let words = Vec::from_iter(arguments.iter().map(|word| word.to_vec()));
                let operation = procedure(Vec::new(), move |keys, _| {
                    let words = Vec::from_iter(words.iter().map(Vec::as_slice));
                    keys.survey(database, &|survey| run(survey, &words))
                });
                (KeyBytes::from(NO_KEY), operation?)
            }
            Handler::Keys(each) if !arguments.len().is_multiple_of(each.step) => {
                return Err(Reply::wrong_arity(name));
            }
            Handler::Keys(EachKey { step, parse, .. }) => {
                let planned = arguments
                    .chunks(step)
                    .map(|of_key| plan_one(parse, of_key, 0));
                for (key, operation) in planned.collect::<Result<Vec<_>, _>>()? {
                    add(key, operation);
                }
                return Ok(arguments.len() / step);
            }
            _ => return Ok(0),
        };
        add(key, operation);
        Ok(1)
    }

    /// Works like [`plan`](Command::plan) for a command that has one operation.
    pub fn plan_one(
        &self,
        arguments: &[&[u8]],
        database: Database,
        now: i64,
    ) -> Result<(KeyBytes, Operation), Reply> {
        let mut planned = None;
        let keep = |key, operation| planned = Some((key, operation));
        self.plan(arguments, database, now, keep)?;
        Ok(planned.expect("the command has an operation"))
    }

    /// Returns the operation of a command that may block, and what it waits for. Returns None if this call does not.
    pub fn plan_wait(
        &self,
        arguments: &[&[u8]],
        database: Database,
        now: i64,
    ) -> Result<Option<(Operation, Arc<Wait>)>, Reply> {
        let (_, operation) = self.plan_one(arguments, database, now)?;
        let Operation::Across(procedure) = &operation else {
            return Ok(None);
        };
        let wait = procedure.wait.clone().filter(|it| it.timeout.is_some());
        Ok(wait.map(|wait| (operation, wait)))
    }

    /// Takes the replies to the command's `count` operations, and returns the command's reply.
    pub fn combine(&self, replies: &mut dyn Iterator<Item = Reply>, count: usize) -> Reply {
        let Handler::Keys(each) = self.handler else {
            return replies.next().expect("every operation has a reply");
        };
        let replies: Vec<Reply> = replies.take(count).collect();
        match replies.iter().find(|reply| reply.is_error()) {
            Some(error) => error.clone(),
            None => (each.combine)(replies),
        }
    }

    /// Runs the command if it needs nothing but its client. Blocks if the command is slow.
    pub fn run(&self, client: &mut Client, arguments: &[&[u8]]) -> Option<Outcome> {
        Some(match self.handler {
            Handler::AllKeys(.., run) => {
                let mut survey = Survey {
                    service: &client.service,
                    catalog: &**client.service.store.per_key(),
                    database: client.database,
                    memory: client.memory.sibling(),
                    transaction: None,
                };
                run(&mut survey, arguments)
            }
            Handler::Server(server) => {
                Context::of(client).and_then(|context| (server.run)(&context, arguments))
            }
            Handler::Connection(_, run) | Handler::Login(_, run) | Handler::Operator(.., run) => {
                run(client, arguments)
            }
            Handler::Select(select) => select(&client.service, arguments).map(|database| {
                client.database = database;
                OK
            }),
            _ => return None,
        })
    }
}

impl Context<'_> {
    fn of(client: &Client) -> Result<Context<'_>, Reply> {
        Ok(Context {
            service: &client.service,
            principal: client.principal()?,
            caller: if client.only_listens() {
                Caller::Listener
            } else {
                Caller::Client
            },
            micros: client.service.store.local_node().date_in_micros(),
        })
    }
}

pub(crate) fn declared_keys<'a, 'b>(arguments: &'a [&'b [u8]]) -> Result<&'a [&'b [u8]], Reply> {
    let count = usize::try_from(integer(arguments[1])?);
    let count = count.map_err(|_| Reply::error("ERR Number of keys can't be negative"))?;
    arguments[2..].get(..count).ok_or(Reply::error(
        "ERR Number of keys can't be greater than number of args",
    ))
}
