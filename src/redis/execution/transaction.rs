//! `Transaction`: the watched keys and the queued commands of a connection.

use std::collections::BTreeMap;
use std::mem;

use super::exec::{Exec, Queued};
use super::need::SLICE_BYTES;
use super::task::KeyTask;
use crate::node::redis_errors::Refusal;
use crate::protocol::databases::Database;
use crate::protocol::placement::KeyBytes;
use crate::redis::commands::definition::{Command, Handler};
use crate::redis::state::client::Client;
use crate::redis::wire::arguments::stored_key;
use crate::redis::wire::output::BUFFER;
use crate::redis::wire::reply::{OK, Outcome, Reply};
use crate::redis::workers::Effort;

const NOT_QUEUED: &str = "EXECABORT Transaction discarded because of previous errors.";
const STALLED: &str = "EXECABORT Transaction discarded because it was idle while other clients waited for its memory.";

/// The memory that a queued command or argument takes in addition to its bytes.
const OVERHEAD: usize = 64;

/// The state of a connection's transaction. The default is the state without one.
#[derive(Default)]
pub(crate) struct Transaction {
    /// The version that each stored key had when it was watched.
    watched: BTreeMap<KeyBytes, i64>,
    watched_bytes: usize,
    /// True if a `WATCH` has failed. A client that pipelines its commands sends the transaction anyway.
    is_unguarded: bool,
    /// The database that the queued commands leave selected.
    database: Database,
    stage: Stage,
}

#[derive(Default)]
enum Stage {
    /// There has been no `MULTI`.
    #[default]
    Closed,
    Open(Queue),
    /// `EXEC` will fail with this error.
    Failed(&'static str),
}

#[derive(Default)]
struct Queue {
    commands: Vec<Queued>,
    bytes: usize,
    /// True if a command may block or compute for long.
    is_slow: bool,
}

impl Transaction {
    /// Returns true between `MULTI` and `EXEC`.
    pub fn has_begun(&self) -> bool {
        !matches!(self.stage, Stage::Closed)
    }

    /// Returns the number of commands that wait for `EXEC`, or None before `MULTI`.
    pub fn queued(&self) -> Option<usize> {
        match &self.stage {
            Stage::Closed => None,
            Stage::Open(queue) => Some(queue.commands.len()),
            Stage::Failed(_) => Some(0),
        }
    }

    pub fn begin(&mut self, database: Database) {
        self.database = database;
        self.stage = Stage::Open(Queue::default());
    }

    /// Returns the database in which the next queued command will run, or None before `MULTI`.
    pub fn database(&self) -> Option<Database> {
        self.has_begun().then_some(self.database)
    }

    /// Records that a `WATCH` was refused, so that the transaction does not run without it.
    pub fn fail_watch(&mut self) {
        self.is_unguarded = true;
    }

    /// Makes `EXEC` fail, if a transaction has begun.
    pub fn fail(&mut self) {
        if self.has_begun() {
            self.stage = Stage::Failed(NOT_QUEUED);
        }
    }

    /// Returns true if further commands are kept for `EXEC`.
    pub fn is_queueing(&self) -> bool {
        matches!(self.stage, Stage::Open(_))
    }

    /// Drops the queued commands of a client that has stalled, and makes `EXEC` fail.
    pub fn evict(&mut self) {
        self.stage = Stage::Failed(STALLED);
    }

    /// Returns true if `EXEC` may block or compute for long.
    pub fn is_slow(&self) -> bool {
        matches!(&self.stage, Stage::Open(queue) if queue.is_slow || queue.bytes > SLICE_BYTES)
    }

    /// Returns true if a `WATCH` has failed, and the client has no reason to send `UNWATCH` once it knows.
    pub fn is_only_failed_watch(&self) -> bool {
        self.is_unguarded && self.watched.is_empty() && !self.has_begun()
    }

    /// Begins `WATCH`. Returns the stored keys whose versions are needed. All watched keys may take up to `max_bytes`.
    pub fn begin_watch(
        &mut self,
        client: &Client,
        names: &[&[u8]],
        max_bytes: usize,
    ) -> Result<Vec<KeyBytes>, Reply> {
        self.new_keys(client, names, max_bytes)
            .inspect_err(|_| self.is_unguarded = true)
    }

    fn new_keys(
        &mut self,
        client: &Client,
        names: &[&[u8]],
        max_bytes: usize,
    ) -> Result<Vec<KeyBytes>, Reply> {
        let keys = names.iter().map(|name| stored_key(client.database, name));
        let mut keys: Vec<KeyBytes> = keys.collect::<Result<_, _>>()?;
        keys.retain(|key| !self.watched.contains_key(key));
        self.watched_bytes += keys.iter().map(|key| key.len() + OVERHEAD).sum::<usize>();
        if self.watched_bytes > max_bytes {
            let message = format!("the watched keys may have at most {max_bytes} bytes");
            return Err(Reply::refused(Refusal::OverLimit, message));
        }
        Ok(keys)
    }

    /// Returns the reply to `WATCH`, given the replies to `Operation::Version`. A tombstone's version counts too, so
    /// that a key that is created and deleted again has changed.
    pub fn end_watch(&mut self, keys: Vec<KeyBytes>, versions: Vec<Reply>) -> Reply {
        for (key, version) in keys.into_iter().zip(versions) {
            let Reply::Integer(version) = version else {
                self.is_unguarded = true;
                return version;
            };
            self.watched.entry(key).or_insert(version);
        }
        OK
    }

    /// Records keys that the leader of the log watches for the client. They need no versions.
    pub fn remember(&mut self, keys: Vec<KeyBytes>) {
        self.watched.extend(keys.into_iter().map(|key| (key, 0)));
    }

    /// Takes back [`remember`](Transaction::remember), because the leader may not have heard of the keys.
    pub fn forget_watched(&mut self) {
        self.watched.clear();
    }

    pub fn is_watching(&self) -> bool {
        !self.watched.is_empty()
    }

    /// Returns the memory of the watched keys.
    pub fn watched_bytes(&self) -> usize {
        self.watched_bytes
    }

    /// Queues a command. The queue may take up to `max_bytes`.
    pub fn queue(
        &mut self,
        client: &Client,
        command: &'static Command,
        arguments: &[&[u8]],
        max_bytes: usize,
    ) -> Outcome {
        let (service, database) = (&client.service, self.database);
        let is_slow = match command.handler {
            // A queued `AUTH` could hand the subscription to a user who lacks the right to it.
            _ if command.name == "monitor" => {
                return Err(Reply::error(
                    "ERR Command 'monitor' not allowed inside a transaction",
                ));
            }
            _ if service.store.log().is_some() => false,
            Handler::Publish(_) => true,
            Handler::Script(eval) => eval.may_publish(service, arguments),
            _ => command.is_slow(),
        };
        if let Handler::Select(select) = command.handler {
            self.database = match select(service, arguments) {
                Err(error) if error.aborts_request() => return Err(error),
                selected => selected.unwrap_or(database),
            };
        }
        if let Stage::Open(queue) = &mut self.stage {
            let sizes = arguments.iter().map(|argument| argument.len() + OVERHEAD);
            queue.bytes += OVERHEAD + sizes.sum::<usize>();
            // The reply of a command about the server can be far larger than the command.
            if command.is_slow() {
                queue.bytes += BUFFER;
            }
            if queue.bytes > max_bytes {
                let message = format!("a transaction may have at most {max_bytes} bytes");
                return Err(Reply::refused(Refusal::OverLimit, message));
            }
            let arguments = arguments.iter().map(|argument| argument.to_vec()).collect();
            queue.commands.push(Queued {
                command,
                arguments,
                database,
            });
            queue.is_slow |= is_slow;
        }
        Ok(Reply::status("QUEUED"))
    }

    /// Begins `EXEC`, and returns the transaction's task, if it has one.
    pub fn begin_exec(
        mut self,
        client: &Client,
        effort: Effort,
    ) -> Result<(Exec, Option<KeyTask>), Reply> {
        let watched = Vec::from_iter(mem::take(&mut self.watched));
        Exec::begin(client, self.into_queue()?, watched, effort)
    }

    /// Returns the queued commands, or the reason why `EXEC` must not run them.
    pub fn into_queue(self) -> Result<Vec<Queued>, Reply> {
        let queue = match self.stage {
            Stage::Open(queue) => queue,
            Stage::Failed(error) => return Err(Reply::error(error)),
            Stage::Closed => unreachable!("the transaction has begun"),
        };
        if self.is_unguarded {
            return Err(Reply::error(
                "EXECABORT Transaction discarded because an earlier WATCH on this connection has failed.",
            ));
        }
        Ok(queue.commands)
    }
}
