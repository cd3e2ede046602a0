//! `Exec`: turns the commands of a transaction into one task, and its reply into the reply to `EXEC`.
//!
//! That task publishes its messages with its writes. The commands about the server and the connection run after it.

use std::sync::Arc;
use std::time::Duration;

use super::task::{KeyTask, Scope, Task};
use crate::base::budget::{Reservation, Use};
use crate::node::redis_errors::Refusal;
use crate::protocol::databases::Database;
use crate::protocol::placement::KeyBytes;
use crate::redis::commands::definition::{Command, Handler};
use crate::redis::commands::pubsub::publication;
use crate::redis::scripts::invocation::{Invocation, NO_KEY};
use crate::redis::state::client::Client;
use crate::redis::wire::excerpt;
use crate::redis::wire::output::BUFFER;
use crate::redis::wire::reply::{OK, Reply};
use crate::redis::workers::Effort;

const REPLY_DROPPED: Reply = Reply::refusal(
    Refusal::OverLimit,
    "ERR the command was executed, but there is no memory for its reply; send it outside the transaction",
);

pub(crate) struct Queued {
    pub command: &'static Command,
    pub arguments: Vec<Vec<u8>>,
    pub database: Database,
}

impl Queued {
    pub fn arguments(&self) -> Vec<&[u8]> {
        self.arguments.iter().map(Vec::as_slice).collect()
    }

    /// Runs a command about the server or the connection, and adds the size of its reply to `memory`.
    pub fn run(&self, client: &mut Client, memory: &mut Reservation) -> Reply {
        // Only `UNWATCH` has nothing to run, because `EXEC` ends the watch anyway.
        let outcome = self.command.run(client, &self.arguments());
        let (Ok(reply) | Err(reply)) = outcome.unwrap_or(Ok(OK));
        let bytes = memory.bytes() + reply.stored_bytes();
        if bytes <= BUFFER {
            memory.set(bytes);
        } else if !memory.try_cover(bytes, Use::Buffer) {
            return REPLY_DROPPED;
        }
        reply
    }

    pub fn logged(&self) -> Vec<Vec<u8>> {
        let (name, mut words) = (
            self.command.first_name().to_ascii_uppercase(),
            self.arguments(),
        );
        words.insert(0, name.as_bytes());
        excerpt::logged(&self.command.redact(&words))
    }
}

/// What has become of a queued command.
enum Plan {
    /// This many operations.
    Operations(usize),
    Script(Arc<Invocation>),
    Message,
}

/// A running `EXEC`.
pub(crate) struct Exec {
    plans: Vec<(Queued, Result<Plan, Reply>)>,
}

impl Exec {
    /// Also returns the transaction's task, unless the store has nothing to do. `watched` has keys with their versions.
    pub fn begin(
        client: &Client,
        queue: Vec<Queued>,
        watched: Vec<(KeyBytes, i64)>,
        effort: Effort,
    ) -> Result<(Exec, Option<KeyTask>), Reply> {
        let mut tasks = Vec::new();
        let (mut plans, now) = (Vec::with_capacity(queue.len()), client.service.store.date());
        for queued in queue {
            let (arguments, database) = (queued.arguments(), queued.database);
            let plan = if let Handler::Script(eval) = queued.command.handler {
                eval.prepare(client, database, &arguments, effort)
                    .map(|(key, invocation)| {
                        tasks.push((key, Task::Script(invocation.clone())));
                        Plan::Script(invocation)
                    })
            } else if let Handler::Publish(kind) = queued.command.handler {
                publication(&client.service, kind, &arguments).map(|message| {
                    tasks.push((KeyBytes::from(NO_KEY), Task::Publish(message)));
                    Plan::Message
                })
            } else {
                let add = |key, operation| tasks.push((key, Task::Plain(operation)));
                queued
                    .command
                    .plan(&arguments, database, now, add)
                    .map(Plan::Operations)
            };
            match plan {
                Err(error) if error.aborts_request() => return Err(error),
                plan => plans.push((queued, plan)),
            }
        }
        Ok((Exec { plans }, combine(tasks, watched)))
    }

    /// Returns true if [`end`](Exec::end) may block.
    pub fn is_slow(&self) -> bool {
        self.plans
            .iter()
            .any(|(queued, _)| queued.command.is_slow())
    }

    /// Offers the commands to the slow log. Together they have taken `time`.
    pub fn record_time(&self, client: &Client, time: Duration) {
        let commands = self.plans.iter().map(|(queued, plan)| {
            let own = match plan {
                Ok(Plan::Script(invocation)) => invocation.time(),
                _ => Duration::ZERO,
            };
            (own, || queued.logged())
        });
        client
            .service
            .slow_log
            .record_all(&client.profile, time, commands);
    }

    /// Returns the reply to `EXEC`, given the reply to its task.
    pub fn end(&self, reply: Option<Reply>, client: &mut Client) -> Reply {
        let mut of_tasks = match reply {
            None => Vec::new().into_iter(),
            Some(Reply::Array(replies)) => replies.into_iter(),
            Some(aborted) => return aborted,
        };
        let mut replies = vec![Reply::Nil; self.plans.len()];
        // The batch has paid only for the replies to its tasks.
        let mut memory = client.memory.sibling();
        for ((queued, plan), reply) in self.plans.iter().zip(&mut replies) {
            match plan {
                Err(error) => *reply = error.clone(),
                Ok(Plan::Operations(0)) => *reply = queued.run(client, &mut memory),
                Ok(Plan::Operations(count)) => {
                    *reply = queued.command.combine(&mut of_tasks, *count)
                }
                Ok(Plan::Script(_) | Plan::Message) => {
                    *reply = of_tasks.next().expect("every task has a reply")
                }
            }
        }
        for ((queued, _), reply) in self.plans.iter().zip(&replies) {
            client.record_error(queued.command.name, reply);
        }
        Reply::Array(replies)
    }
}

/// Combines the tasks into one, unless there is nothing to run or to check.
fn combine(tasks: Vec<KeyTask>, watched: Vec<(KeyBytes, i64)>) -> Option<KeyTask> {
    if tasks.is_empty() && watched.is_empty() {
        return None;
    }
    let named = tasks
        .iter()
        .map(|(key, _)| key)
        .find(|key| ***key != *NO_KEY);
    let key = named.or(watched.first().map(|(key, _)| key));
    let key = key.map_or_else(|| NO_KEY.into(), KeyBytes::clone);
    Some((
        key,
        Task::Transaction(tasks.into(), Scope::Whole(watched.into())),
    ))
}
