//! `Transaction`: the watched key and the queued commands of a connection.
//!
//! The store can change one key atomically, so a transaction may touch only one key, including the key that it
//! watches. If the operator agrees, a transaction without `WATCH` may touch more, and is then atomic for each of them.

use super::exec::{Exec, Queued};
use super::need::SLICE_BYTES;
use super::task::KeyTask;
use crate::node::redis_errors::Refusal;
use crate::protocol::databases::Database;
use crate::protocol::placement::KeyBytes;
use crate::redis::commands::definition::{Command, Handler};
use crate::redis::state::client::Client;
use crate::redis::state::service::Transactions;
use crate::redis::wire::arguments::stored_key;
use crate::redis::wire::output::BUFFER;
use crate::redis::wire::reply::{OK, Outcome, Reply};
use crate::redis::workers::Effort;

const SEVERAL_KEYS: Reply = Reply::refusal(
    Refusal::Transaction,
    "CROSSSLOT a transaction can touch only one key; start the nodes with --redis-transactions per-key to make it \
     atomic only for each key, or send the commands without MULTI, as pipeline(transaction=False) does in redis-py",
);
const UNWATCHED_KEY: Reply = Reply::refusal(
    Refusal::SeveralKeys,
    "CROSSSLOT a transaction with WATCH can watch and touch only one key, even with --redis-transactions per-key; \
     send the other commands without MULTI, as pipeline(transaction=False) does in redis-py",
);
const ALL_KEYS: Reply = Reply::refusal(
    Refusal::SeveralKeys,
    "CROSSSLOT a transaction cannot include a command on all keys; send it without MULTI, as \
     pipeline(transaction=False) does in redis-py",
);

const NOT_QUEUED: &str = "EXECABORT Transaction discarded because of previous errors.";
const STALLED: &str = "EXECABORT Transaction discarded because it was idle while other clients waited for its memory.";

/// The memory that a queued command or argument takes in addition to its bytes.
const OVERHEAD: usize = 64;

/// The state of a connection's transaction. The default is the state without one.
#[derive(Default)]
pub(crate) struct Transaction {
    /// The first stored key that the transaction watches or touches.
    key: Option<KeyBytes>,
    /// The version that the key had when it was watched.
    watched: Option<i64>,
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
        self.is_unguarded && self.watched.is_none() && !self.has_begun()
    }

    /// Begins `WATCH`. Returns the stored key whose version is needed, unless it is being watched already.
    pub fn begin_watch(
        &mut self,
        database: Database,
        keys: &[&[u8]],
    ) -> Result<Option<KeyBytes>, Reply> {
        let key = self
            .only_key(database, keys, UNWATCHED_KEY)
            .inspect_err(|_| self.is_unguarded = true)?;
        Ok(if self.watched.is_none() { key } else { None })
    }

    /// Returns the reply to `WATCH`, given the reply to `Operation::Version`. A tombstone's version counts too, so
    /// that a key that is created and deleted again has changed.
    pub fn end_watch(&mut self, key: KeyBytes, version: Reply) -> Reply {
        let Reply::Integer(version) = version else {
            self.is_unguarded = true;
            return version;
        };
        self.watched = Some(version);
        self.key = Some(key);
        OK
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
            Handler::AllKeys(..) => return Err(ALL_KEYS),
            // A queued `AUTH` could hand the subscription to a user who lacks the right to it.
            _ if command.name == "monitor" => {
                return Err(Reply::error(
                    "ERR Command 'monitor' not allowed inside a transaction",
                ));
            }
            Handler::Publish(_) => true,
            Handler::Script(eval) => eval.may_publish(service, arguments),
            _ => command.is_slow(),
        };
        if self.watched.is_some() {
            self.only_key(database, &command.keys(arguments), UNWATCHED_KEY)?;
        } else if service.settings.transactions == Transactions::SingleKey {
            self.key = self.only_key(database, &command.keys(arguments), SEVERAL_KEYS)?;
        }
        if let Handler::Select(select) = command.handler {
            self.database = select(service, arguments).unwrap_or(database);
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

    /// Begins `EXEC`, and returns the transaction's task for each key.
    pub fn begin_exec(
        self,
        client: &Client,
        effort: Effort,
    ) -> Result<(Exec, Vec<KeyTask>), Reply> {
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
        Exec::begin(client, queue.commands, self.key.zip(self.watched), effort)
    }

    /// Returns the transaction's stored key once it includes `keys`. Fails with `refusal` if there would be several.
    fn only_key(
        &self,
        database: Database,
        keys: &[&[u8]],
        refusal: Reply,
    ) -> Result<Option<KeyBytes>, Reply> {
        let mut only = self.key.clone();
        for key in keys {
            let key = stored_key(database, key)?;
            if only.as_ref().is_some_and(|only| *only != key) {
                return Err(refusal);
            }
            only = Some(key);
        }
        Ok(only)
    }
}
