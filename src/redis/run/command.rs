//! Runs one command, script or transaction in a workspace.

use std::time::Duration;

use smallvec::SmallVec;

use super::script;
use super::steps::{Call, Message};
use super::workspace::Workspace;
use crate::auth::Principal;
use crate::base::encoding::encode;
use crate::protocol::databases::Database;
use crate::protocol::placement::KeyBytes;
use crate::redis::commands::definition::{Caller, Command, Context, Handler, declared_keys};
use crate::redis::commands::key_state::Undo;
use crate::redis::commands::{pubsub, table};
use crate::redis::pubsub::names::Kind;
use crate::redis::sentinel::is_event;
use crate::redis::state::client::Client;
use crate::redis::wire::reply::{Outcome, Reply, Resp, count};
use crate::sys::Instant;

/// The reply to a command, and the time that it has taken if it is a script.
pub(super) type Timed = (Reply, Duration);

impl Command {
    /// Returns the client's rights if the leader has to check more than the origin can.
    pub(crate) fn warrant_of(&self, client: &Client) -> Vec<u8> {
        match (&self.handler, &client.principal) {
            (Handler::Script(_) | Handler::Server(_), Some(principal)) => principal.warrant(),
            _ => Vec::new(),
        }
    }
}

impl Call<'_> {
    fn principal(&self, workspace: &Workspace<'_>) -> Principal {
        Principal::from_warrant(
            self.warrant,
            &workspace.service.store.local_node().endpoint().gate.audit,
        )
    }

    pub(super) fn command(&self) -> &'static Command {
        table::resolve(&self.words.0).expect("the origin has found the command")
    }

    pub(super) fn arguments(&self) -> &[&[u8]] {
        &self.words.0[1..]
    }

    /// Returns the stored form of the keys that the command names.
    pub(super) fn keys(&self) -> Vec<KeyBytes> {
        let (command, arguments) = (self.command(), self.arguments());
        let names = match command.handler {
            Handler::Script(_) => declared_keys(arguments).unwrap_or_default().to_vec(),
            _ if command.check(arguments).is_ok() => command.keys(arguments),
            _ => Vec::new(),
        };
        names
            .into_iter()
            .filter_map(|name| self.database.stored(name))
            .collect()
    }
}

/// Runs any command that a client can send to the leader.
pub(super) fn run(workspace: &mut Workspace<'_>, call: &Call<'_>, resp: Resp) -> Timed {
    let (command, arguments, mut time) = (call.command(), call.arguments(), Duration::ZERO);
    let outcome = match command.handler {
        Handler::Script(eval) => {
            let (began, client) = (
                Instant::now(),
                (call.principal(workspace), call.database, resp),
            );
            let outcome = script::eval(workspace, run_on_keys, (eval, arguments), client);
            time = began.elapsed();
            workspace.script_time += time;
            outcome
        }
        Handler::Server(server) => {
            let context = Context {
                service: workspace.service,
                principal: &call.principal(workspace),
                caller: Caller::Client,
                micros: workspace.now * 1000,
            };
            (server.run)(&context, arguments)
        }
        _ => Ok(run_on_keys(workspace, command, call.database, arguments)),
    };
    let (Ok(reply) | Err(reply)) = outcome;
    (reply, time)
}

/// Runs the commands of a transaction. If one of them is refused, none has any effect.
pub(super) fn exec(
    workspace: &mut Workspace<'_>,
    calls: &[Call<'_>],
    resp: Resp,
) -> Result<Vec<Timed>, Reply> {
    workspace.atomically(Undo::Rare, |workspace| {
        let (mut replies, mut bytes) = (Vec::with_capacity(calls.len()), 0);
        for call in calls {
            let (reply, time) = run(workspace, call, resp);
            bytes += match &reply {
                Reply::Stored(_, range) => range.len(),
                other => other.stored_bytes(),
            };
            if reply.aborts_request() {
                return Err(reply);
            }
            workspace.quota.afford(bytes)?;
            replies.push((reply, time));
        }
        Ok(replies)
    })
}

/// Runs a command on keys, or a publication.
pub(super) fn run_on_keys(
    workspace: &mut Workspace<'_>,
    command: &Command,
    database: Database,
    arguments: &[&[u8]],
) -> Reply {
    let (Ok(reply) | Err(reply)) = match command.handler {
        Handler::Publish(kind) => publish(workspace, kind, arguments),
        Handler::Keys(_) => run_on_each(workspace, command, database, arguments),
        _ => {
            let (now, mut reply) = (workspace.now, Reply::Nil);
            let run = |key: KeyBytes, operation| reply = workspace.run(&key, &operation);
            command.plan(arguments, database, now, run).map(|_| reply)
        }
    };
    reply
}

/// Runs a command such as `MSET`. If it fails for one key, it has no effect on any.
fn run_on_each(
    workspace: &mut Workspace<'_>,
    command: &Command,
    database: Database,
    arguments: &[&[u8]],
) -> Outcome {
    let mut operations = SmallVec::<_, 1>::new();
    let add = |key, operation| operations.push((key, operation));
    let count = command.plan(arguments, database, workspace.now, add)?;
    workspace.atomically(Undo::Rare, |workspace| {
        let (mut replies, mut bytes) = (Vec::with_capacity(operations.len()), 0);
        for (key, operation) in &operations {
            let reply = replies.push_mut(workspace.run(key, operation));
            if reply.is_error() {
                return Err(reply.clone());
            }
            bytes += reply.stored_bytes();
            workspace.quota.afford(bytes)?;
        }
        Ok(command.combine(&mut replies.into_iter(), count))
    })
}

/// Adds a message for the members that have receivers, and returns the number of those receivers.
fn publish(workspace: &mut Workspace<'_>, kind: Kind, arguments: &[&[u8]]) -> Outcome {
    pubsub::check_publication(workspace.service, kind, arguments)?;
    // A forged event could send other users' clients, and their passwords, to any address.
    if is_event(arguments[0]) && workspace.has_sentinels() {
        return Ok(count(0));
    }
    let (name, payload) = (&kind.name(arguments[0]), arguments[1]);
    let (members, receivers) = workspace.service.directory.audience(name);
    for member in members {
        workspace.send(member, encode(&Message::Published { name, payload }))?;
    }
    Ok(count(receivers))
}
