//! Runs a script at the leader. Its effects stay private until it has ended.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use log::log;

use super::steps::RefusedCall;
use super::workspace::Workspace;
use crate::auth::Principal;
use crate::protocol::databases::Database;
use crate::redis::commands::definition::{Caller, Command, Context, Eval, Handler, declared_keys};
use crate::redis::commands::key_state::Undo;
use crate::redis::commands::scripts::{self, NO_SCRIPT};
use crate::redis::commands::table;
use crate::redis::scripts::cache::Origin;
use crate::redis::scripts::interpreters::LONG_RUN;
use crate::redis::scripts::lua::{Arguments, Host, Limits, Stopped};
use crate::redis::wire::reply::{OK, Outcome, Reply, Resp, quoted};

/// The most lines that one script logs, and the most of its refusals that are reported.
const MAX_LINES: usize = 16;

/// Runs a command on keys or a publication.
pub(super) type RunCommand = fn(&mut Workspace<'_>, &Command, Database, &[&[u8]]) -> Reply;

/// Runs `EVAL` or a relative. A script that is stopped has changed nothing, but one that fails keeps what it has done
/// until then, as in Redis.
pub(super) fn eval(
    workspace: &mut Workspace<'_>,
    run_command: RunCommand,
    (eval, arguments): (Eval, &[&[u8]]),
    (principal, database, resp): (Principal, Database, Resp),
) -> Outcome {
    let (service, keys) = (workspace.service, declared_keys(arguments)?);
    let cached = if eval.by_sha {
        service.scripts.get(arguments[0]).ok_or(NO_SCRIPT)?
    } else {
        service.scripts.add(arguments[0], Origin::Eval)?
    };
    let arguments = Arguments {
        keys,
        values: &arguments[2 + keys.len()..],
        seed: service.next_seed.fetch_add(1, Relaxed),
        resp,
    };
    let time = LONG_RUN.time.saturating_sub(workspace.script_time);
    // Only one script runs at a time, so nothing is reserved for it. It must leave room for its arguments and reply.
    let memory = LONG_RUN.memory.min(service.requests.claim_with_loan() / 3);
    let limits = Limits {
        time,
        memory,
        ..LONG_RUN
    };
    let earlier = workspace.refused.len();
    let outcome = workspace.atomically(Undo::Rare, |workspace| {
        let mut host = ScriptHost {
            workspace,
            run_command,
            principal,
            database,
            is_read_only: eval.is_read_only || cached.script.is_read_only,
            micros: None,
            abort: None,
            lines: 0,
        };
        let result = service
            .interpreters
            .with(|lua| lua.run(&cached.script, &arguments, limits, &mut host))?;
        let reply = result.map_err(|stopped| match stopped {
            Stopped::ByHost => host.abort.expect("the host has said why"),
            Stopped::Time => scripts::out_of_time(),
            Stopped::Memory => scripts::out_of_memory(memory),
            Stopped::Values => scripts::TOO_MANY_VALUES,
        })?;
        workspace.quota.afford(reply.stored_bytes()).map(|()| reply)
    });
    if let Ok(Reply::Error(..)) | Err(_) = outcome
        && let [.., last] = &mut workspace.refused[earlier..]
    {
        last.error = None;
    }
    outcome
}

struct ScriptHost<'w, 'a> {
    workspace: &'w mut Workspace<'a>,
    run_command: RunCommand,
    principal: Principal,
    database: Database,
    is_read_only: bool,
    /// What `TIME` returns during this run. It is not the time of the frame, because sliding windows use it as a
    /// member that must be unique.
    micros: Option<i64>,
    /// The error of the command that has [aborted](Reply::aborts_request) the script.
    abort: Option<Reply>,
    /// The number of lines that it has logged, and of refusals that have been reported.
    lines: usize,
}

impl ScriptHost<'_, '_> {
    fn execute(&mut self, words: &[&[u8]]) -> Outcome {
        let (service, arguments) = (self.workspace.service, &words[1..]);
        let command = table::resolve_call(words, self.is_read_only)?;
        if let Principal::Client(user) = &self.principal
            && let Some(right) = command.missing_right(user, self.database, arguments)
        {
            return Err(user.deny(command.name, right).into());
        }
        match command.handler {
            Handler::Key(..)
            | Handler::Keys(_)
            | Handler::Across(_)
            | Handler::AllKeys(..)
            | Handler::Publish(_) => {
                let run = self.run_command;
                Ok(run(self.workspace, command, self.database, arguments))
            }
            Handler::Server(server) if server.also_for.contains(&Caller::Script) => {
                command.check(arguments)?;
                let now = || service.store.local_node().date_in_micros();
                let context = Context {
                    service,
                    principal: &self.principal,
                    caller: Caller::Script,
                    micros: *self.micros.get_or_insert_with(now),
                };
                (server.run)(&context, arguments)
            }
            Handler::Select(select) => {
                self.database = select(service, arguments)?;
                Ok(OK)
            }
            _ => Err(scripts::NOT_FROM_SCRIPT),
        }
    }

    fn may_report(&mut self) -> bool {
        self.lines += 1;
        self.lines <= MAX_LINES
    }
}

impl Host for ScriptHost<'_, '_> {
    fn call(&mut self, words: &[&[u8]]) -> Option<Reply> {
        let (Ok(reply) | Err(reply)) = self.execute(words);
        if let Reply::Error(text, Some(refusal)) = &reply
            && self.may_report()
        {
            self.workspace.refused.push(RefusedCall {
                command: quoted(words[0]).into(),
                refusal: *refusal,
                error: Some(text.to_string()),
            });
        }
        if reply.aborts_request() {
            self.abort = Some(reply);
            return None;
        }
        Some(reply)
    }

    fn waiting_time(&self) -> Duration {
        Duration::ZERO
    }

    fn may_call(&self, words: &[&[u8]]) -> Option<bool> {
        let (command, arguments) = (table::resolve(words)?, &words[1..]);
        let Principal::Client(user) = &self.principal else {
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
        if self.may_report() {
            log!(level, "a script logs: {message:?}");
        }
    }
}
