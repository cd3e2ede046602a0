//! `Exec`: turns the commands of a transaction into one task for each key, and their replies into the reply to `EXEC`.
//!
//! The commands that touch no key, such as `PUBLISH`, run after the tasks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::vec;

use super::order::position_of_part;
use super::task::{KeyTask, Task};
use crate::protocol::databases::Database;
use crate::protocol::placement::KeyBytes;
use crate::redis::commands::definition::{Command, Handler};
use crate::redis::commands::operation::Operation;
use crate::redis::commands::{pubsub, scripts};
use crate::redis::scripts::invocation::{Invocation, NO_KEY};
use crate::redis::state::client::Client;
use crate::redis::wire::reply::{OK, Reply};
use crate::redis::workers::Effort;

const NOT_PUBLISHED: Reply =
    Reply::error("ERR the message was not published, because a part of the transaction has failed");

pub(crate) struct Queued {
    pub command: &'static Command,
    pub arguments: Vec<Vec<u8>>,
    pub database: Database,
}

impl Queued {
    fn arguments(&self) -> Vec<&[u8]> {
        self.arguments.iter().map(Vec::as_slice).collect()
    }
}

/// What has become of a queued command.
enum Plan {
    /// This many operations.
    Operations(usize),
    Script(Arc<Invocation>),
}

/// The replies for one key's part of the transaction.
enum Part {
    Done(vec::IntoIter<Reply>),
    Failed(Reply),
}

impl Part {
    fn next_reply(&mut self) -> Reply {
        match self {
            Part::Done(replies) => replies.next().expect("every task has a reply"),
            Part::Failed(error) => error.clone(),
        }
    }
}

/// A running `EXEC`.
pub(crate) struct Exec {
    plans: Vec<(Queued, Result<Plan, Reply>)>,
    /// The number of the part to which each operation or script belongs.
    part_of: Vec<usize>,
}

impl Exec {
    /// Returns one task for each part. `watched` is the watched key with its version.
    pub fn begin(
        client: &Client,
        queue: Vec<Queued>,
        watched: Option<(KeyBytes, i64)>,
        effort: Effort,
    ) -> (Exec, Vec<KeyTask>) {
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
            } else {
                let add = |key, operation| tasks.push((key, Task::Plain(operation)));
                queued
                    .command
                    .plan(&arguments, database, now, add)
                    .map(Plan::Operations)
            };
            plans.push((queued, plan));
        }
        let (part_of, tasks) = by_key(tasks, watched);
        (Exec { plans, part_of }, tasks)
    }

    /// Returns the reply to `EXEC`, given the replies to its tasks. Blocks if a command is slow.
    pub fn end(self, replies: Vec<Reply>, client: &mut Client) -> Reply {
        let mut parts = Vec::from_iter(replies.into_iter().map(|reply| match reply {
            Reply::Array(replies) => Part::Done(replies.into_iter()),
            Reply::Error(_) | Reply::NilArray => Part::Failed(reply),
            single => Part::Done(vec![single].into_iter()),
        }));
        if let [Part::Failed(aborted)] = &parts[..] {
            return aborted.clone();
        }
        let has_failed = parts.iter().any(|part| matches!(part, Part::Failed(_)));
        let mut of_tasks = self
            .part_of
            .into_iter()
            .map(|number| parts[number].next_reply());
        let (mut replies, mut messages, mut publishers) = (Vec::new(), Vec::new(), Vec::new());
        let service = client.service.clone();
        for (queued, plan) in self.plans {
            if let Some(Ok(reply) | Err(reply)) = queued.command.run(client, &queued.arguments()) {
                replies.push(reply);
                continue;
            }
            let outcome = plan.and_then(|plan| match (queued.command.handler, plan) {
                // Only `UNWATCH` is ever queued, and `EXEC` ends the watch anyway.
                (Handler::Control(_), _) => Ok(OK),
                (Handler::Publish(_), _) if has_failed => Err(NOT_PUBLISHED),
                (Handler::Publish(kind), _) => {
                    messages.push(pubsub::publication(&service, kind, &queued.arguments())?);
                    publishers.push((replies.len(), messages.len() - 1));
                    // The number of receivers replaces this below.
                    Ok(Reply::Nil)
                }
                (_, Plan::Operations(count)) => Ok(queued.command.combine(&mut of_tasks, count)),
                (_, Plan::Script(invocation)) => {
                    messages.extend(scripts::take_effects(&invocation));
                    Ok(queued.command.combine(&mut of_tasks, 1))
                }
            });
            replies.push(outcome.unwrap_or_else(|error| error));
        }
        if publishers.is_empty() {
            pubsub::send(client, messages);
        } else {
            let receivers = pubsub::count(&service, messages);
            for (reply, message) in publishers {
                replies[reply] = receivers[message].clone();
            }
        }
        Reply::Array(replies)
    }
}

/// Combines the tasks of each key into one part. Returns the number of each task's part, and the parts in order.
fn by_key(tasks: Vec<KeyTask>, watched: Option<(KeyBytes, i64)>) -> (Vec<usize>, Vec<KeyTask>) {
    let (watched_key, version) = watched.unzip();
    // A task without a key joins the first key, so that it shares the fate of a transaction on one key.
    let mut keys = watched_key.iter().chain(tasks.iter().map(|(key, _)| key));
    let first_key = keys.find(|key| ***key != *NO_KEY).cloned();
    let mut parts = BTreeMap::from_iter(watched_key.map(|key| (key, Vec::new())));
    let mut part_of = vec![0; tasks.len()];
    for (position, (key, task)) in tasks.into_iter().enumerate() {
        let key = match &first_key {
            Some(first) if *key == *NO_KEY => first.clone(),
            _ => key,
        };
        parts.entry(key).or_default().push((position, task));
    }
    let mut parts = Vec::from_iter(parts);
    parts.sort_by_cached_key(|(_, tasks)| position_of_part(tasks));
    let (has_several, mut combined) = (parts.len() > 1, Vec::with_capacity(parts.len()));
    for (key, mut tasks) in parts {
        for (position, _) in &tasks {
            part_of[*position] = combined.len();
        }
        let task = match tasks[..] {
            // These can do without an update, and any error of theirs is a failure of the part.
            [(_, Task::Plain(Operation::Get | Operation::Put(_) | Operation::Delete))]
                if has_several =>
            {
                tasks.swap_remove(0).1
            }
            _ => Task::Transaction(tasks.into_iter().map(|(_, task)| task).collect(), version),
        };
        combined.push((key, task));
    }
    (part_of, combined)
}
