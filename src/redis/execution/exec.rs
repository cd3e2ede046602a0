//! `Exec`: turns the commands of a transaction into one task, and its reply into the reply to `EXEC`.
//!
//! That task publishes its messages with its writes. With `--redis-transactions per-key` there is a task for each key
//! instead, and the messages go out after all of them. The commands about the server and the connection also run then.

use std::collections::BTreeMap;
use std::time::Duration;
use std::vec;

use super::order::position_of_part;
use super::outbox::Outbox;
use super::task::{KeyTask, Scope, Task};
use crate::base::budget::Use;
use crate::node::redis_errors::Refusal;
use crate::protocol::databases::Database;
use crate::protocol::placement::KeyBytes;
use crate::redis::commands::definition::{Command, Handler};
use crate::redis::commands::operation::Operation;
use crate::redis::commands::pubsub::publication;
use crate::redis::pubsub::announcement::Announcement;
use crate::redis::scripts::invocation::NO_KEY;
use crate::redis::state::client::Client;
use crate::redis::state::service::Transactions;
use crate::redis::wire::excerpt;
use crate::redis::wire::output::BUFFER;
use crate::redis::wire::reply::{OK, Outcome, Reply, WRONG_TYPE};
use crate::redis::workers::Effort;

const NOT_PUBLISHED: Reply =
    Reply::error("ERR the message was not published, because a part of the transaction has failed");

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
    fn arguments(&self) -> Vec<&[u8]> {
        self.arguments.iter().map(Vec::as_slice).collect()
    }

    fn logged(&self) -> Vec<Vec<u8>> {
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
    /// A script or a message.
    Publisher(Task),
}

/// The replies for one key's part of the transaction.
enum Part {
    Done(vec::IntoIter<Reply>),
    Failed(Reply),
}

/// A running `EXEC`.
pub(crate) struct Exec {
    plans: Vec<(Queued, Result<Plan, Reply>)>,
    /// The number of the part to which each task belongs. A message that waits for several parts belongs to none.
    part_of: Vec<Option<usize>>,
    announcement: Option<Announcement>,
}

impl Exec {
    /// Returns one task for each part. `watched` has keys with their versions. Blocks if a command publishes.
    pub fn begin(
        client: &Client,
        queue: Vec<Queued>,
        watched: Vec<(KeyBytes, i64)>,
        effort: Effort,
    ) -> Result<(Exec, Vec<KeyTask>), Reply> {
        let (mut tasks, mut messages, mut script_publishes) = (Vec::new(), Vec::new(), false);
        let (mut plans, now) = (Vec::with_capacity(queue.len()), client.service.store.date());
        for queued in queue {
            let (arguments, database) = (queued.arguments(), queued.database);
            let plan = if let Handler::Script(eval) = queued.command.handler {
                eval.prepare(client, database, &arguments, effort)
                    .map(|(key, invocation)| {
                        script_publishes |= effort == Effort::Unlimited
                            && eval.may_publish(&client.service, &arguments);
                        tasks.push((key, Task::Script(invocation.clone())));
                        Plan::Publisher(Task::Script(invocation))
                    })
            } else if let Handler::Publish(kind) = queued.command.handler {
                publication(&client.service, kind, &arguments).map(|message| {
                    messages.push(message.clone());
                    tasks.push((KeyBytes::from(NO_KEY), Task::Publish(message.clone())));
                    Plan::Publisher(Task::Publish(message))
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
        let is_per_key = client.service.settings.transactions == Transactions::PerKey;
        let (part_of, tasks) = if is_per_key && watched.is_empty() && is_divisible(&tasks) {
            by_key(tasks)
        } else {
            as_a_whole(tasks, watched)
        };
        let mut announcement = None;
        if tasks.len() > 1 && (script_publishes || !messages.is_empty()) {
            // The channels of a script are not known before it runs.
            if script_publishes {
                messages.clear();
            }
            announcement = Some(Announcement::open(&client.service.store, None, &messages)?);
        }
        Ok((
            Exec {
                plans,
                part_of,
                announcement,
            },
            tasks,
        ))
    }

    /// Returns true if [`end`](Exec::end) may block, once the tasks have run.
    pub fn is_slow(&self) -> bool {
        self.announcement.is_some()
            || self.plans.iter().any(|(queued, plan)| match plan {
                Ok(Plan::Publisher(task)) => task.published_bytes() > 0,
                _ => queued.command.is_slow(),
            })
    }

    /// Offers the commands to the slow log. Together they have taken `time`.
    pub fn record_time(&self, client: &Client, time: Duration) {
        let commands = self.plans.iter().map(|(queued, plan)| {
            let own = match plan {
                Ok(Plan::Publisher(Task::Script(invocation))) => invocation.time(),
                _ => Duration::ZERO,
            };
            (own, || queued.logged())
        });
        client
            .service
            .slow_log
            .record_all(&client.profile, time, commands);
    }

    /// Returns the reply to `EXEC`, given the replies to its tasks.
    pub fn end(&mut self, replies: Vec<Reply>, client: &mut Client) -> Reply {
        let mut parts = Vec::from_iter(replies.into_iter().map(|reply| match reply {
            Reply::Array(replies) => Part::Done(replies.into_iter()),
            Reply::Error(..) | Reply::NilArray if reply != WRONG_TYPE => Part::Failed(reply),
            single => Part::Done(vec![single].into_iter()),
        }));
        if let [Part::Failed(aborted)] = &parts[..] {
            return aborted.clone();
        }
        let has_failed = parts.iter().any(|part| matches!(part, Part::Failed(_)));
        let has_several = parts.len() > 1;
        let mut of_tasks =
            self.part_of
                .iter()
                .map(|number| match number.map(|number| &mut parts[number]) {
                    Some(Part::Done(replies)) => {
                        Ok(replies.next().expect("every task has a reply"))
                    }
                    Some(Part::Failed(error)) => Err(error.clone()),
                    None if has_failed => Err(NOT_PUBLISHED),
                    None => Ok(Reply::Nil),
                });
        let either = |(Ok(reply) | Err(reply)): Outcome| reply;
        let (mut replies, mut outbox) = (vec![Reply::Nil; self.plans.len()], Outbox::default());
        // The batch has paid only for the replies to its tasks.
        let mut memory = client.memory.sibling();
        for ((queued, plan), reply) in self.plans.iter().zip(&mut replies) {
            match plan {
                Err(error) => *reply = error.clone(),
                // Only `UNWATCH` has nothing to run, because `EXEC` ends the watch anyway.
                Ok(Plan::Operations(0)) => {
                    *reply = queued
                        .command
                        .run(client, &queued.arguments())
                        .map_or(OK, either);
                    let bytes = memory.bytes() + reply.stored_bytes();
                    if bytes <= BUFFER {
                        memory.set(bytes);
                    } else if !memory.try_cover(bytes, Use::Buffer) {
                        *reply = REPLY_DROPPED;
                    }
                }
                Ok(Plan::Operations(count)) => {
                    *reply = queued
                        .command
                        .combine(&mut of_tasks.by_ref().map(either), *count)
                }
                Ok(Plan::Publisher(task)) => {
                    let outcome = of_tasks.next().expect("every task has a reply");
                    let is_due = has_several && outcome.is_ok();
                    *reply = either(outcome);
                    if is_due {
                        outbox.add(task, reply);
                    }
                }
            }
        }
        // Some keys may have been written without their messages, so the announcement is then abandoned.
        let announcement = if has_failed {
            None
        } else {
            self.announcement.take()
        };
        outbox.send(&client.service.store.bus, announcement);
        for ((queued, _), reply) in self.plans.iter().zip(&replies) {
            client.record_error(queued.command.name, reply);
        }
        Reply::Array(replies)
    }
}

/// Returns the first key that one of `tasks` names.
fn first_key(tasks: &[KeyTask]) -> Option<&KeyBytes> {
    tasks
        .iter()
        .map(|(key, _)| key)
        .find(|key| ***key != *NO_KEY)
}

/// Returns true if the tasks are on several keys, and none of them needs two of those at one instant.
fn is_divisible(tasks: &[KeyTask]) -> bool {
    let is_other = |key: &KeyBytes| **key != *NO_KEY && Some(key) != first_key(tasks);
    let is_on_one_key = |(key, task): &KeyTask| match task {
        Task::Plain(operation) => !matches!(operation, Operation::Across(_)),
        _ => !task.names_other_keys(key),
    };
    tasks.iter().any(|(key, _)| is_other(key)) && tasks.iter().all(is_on_one_key)
}

/// Combines all tasks into one part. Returns the number of each task's part, and the parts.
fn as_a_whole(
    tasks: Vec<KeyTask>,
    watched: Vec<(KeyBytes, i64)>,
) -> (Vec<Option<usize>>, Vec<KeyTask>) {
    if tasks.is_empty() && watched.is_empty() {
        return (Vec::new(), Vec::new());
    }
    let key = first_key(&tasks).or(watched.first().map(|(key, _)| key));
    let (key, part_of) = (
        key.map_or_else(|| NO_KEY.into(), KeyBytes::clone),
        vec![Some(0); tasks.len()],
    );
    (
        part_of,
        vec![(
            key,
            Task::Transaction(tasks.into(), Scope::Whole(watched.into())),
        )],
    )
}

/// Works like [`as_a_whole`], but makes a part of the tasks of each key. The parts are in order.
fn by_key(tasks: Vec<KeyTask>) -> (Vec<Option<usize>>, Vec<KeyTask>) {
    let first_key = first_key(&tasks).cloned().unwrap_or_default();
    let (mut parts, mut part_of) = (BTreeMap::<_, Vec<_>>::new(), vec![None; tasks.len()]);
    for (position, (key, task)) in tasks.into_iter().enumerate() {
        if !matches!(task, Task::Publish(_)) {
            let key = if *key == *NO_KEY {
                first_key.clone()
            } else {
                key
            };
            parts.entry(key).or_default().push((position, task));
        }
    }
    let mut parts = Vec::from_iter(parts);
    parts.sort_by_cached_key(|(_, tasks)| position_of_part(tasks));
    let mut combined = Vec::with_capacity(parts.len());
    for (key, mut tasks) in parts {
        for (position, _) in &tasks {
            part_of[*position] = Some(combined.len());
        }
        let task = match tasks[..] {
            // These can do without an update, and any error of theirs but `WRONGTYPE` is a failure of the part.
            [
                (
                    _,
                    Task::Plain(
                        Operation::Get
                        | Operation::GetOrNil
                        | Operation::Put(_)
                        | Operation::Delete,
                    ),
                ),
            ] => tasks.swap_remove(0).1,
            _ => Task::Transaction(
                tasks
                    .into_iter()
                    .map(|(_, task)| (key.clone(), task))
                    .collect(),
                Scope::Part,
            ),
        };
        combined.push((key, task));
    }
    (part_of, combined)
}
