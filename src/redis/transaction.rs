//! `Transaction`: the watched key and the queued commands of a connection.
//!
//! The store can change one key atomically, so a transaction may touch only one key, including the key that it
//! watches. All its operations become a single operation on that key.

use super::batch::TURN_BYTES;
use super::client::Client;
use super::commands::{Command, Handler};
use super::operation::Operation;
use super::reply::{OK, Outcome, Reply};
use super::syntax::KeyOperation;
use crate::protocol::placement::KeyBytes;

const SEVERAL_KEYS: Reply = Reply::error(
    "CROSSSLOT a transaction can touch only one key, including the key that it watches; send the commands \
     without MULTI, for example with pipeline(transaction=False) in redis-py",
);

/// The memory that a queued command or argument takes in addition to its bytes.
const OVERHEAD: usize = 64;

/// The state of a connection's transaction. The default is the state without one.
#[derive(Default)]
pub(super) struct Transaction {
    /// The only key that the transaction may touch, once that is decided.
    key: Option<KeyBytes>,
    /// The version that the key had when it was watched.
    watched: Option<i64>,
    /// True if a `WATCH` has failed. A client that pipelines its commands sends the transaction anyway.
    is_unguarded: bool,
    stage: Stage,
}

#[derive(Default)]
enum Stage {
    /// There has been no `MULTI`.
    #[default]
    Closed,
    /// These commands are queued, and take this many bytes.
    Open(Vec<Queued>, usize),
    /// A command could not be queued, so `EXEC` will fail.
    Failed,
}

struct Queued {
    command: &'static Command,
    arguments: Vec<Vec<u8>>,
}

impl Queued {
    fn arguments(&self) -> Vec<&[u8]> {
        self.arguments.iter().map(Vec::as_slice).collect()
    }
}

/// The commands of a running `EXEC`, each with the number of its operations or with its error.
pub(super) struct Exec(Vec<(Queued, Result<usize, Reply>)>);

impl Exec {
    /// Returns the reply to `EXEC`, given the reply to the transaction's operation if it has one.
    pub fn end(self, reply: Option<Reply>, client: &mut Client) -> Reply {
        let mut replies = match reply {
            None => Vec::new().into_iter(),
            Some(Reply::Array(items)) => items.into_iter(),
            Some(aborted) => return aborted,
        };
        let reply_to = |(queued, count): (Queued, Result<usize, Reply>)| {
            let outcome = match queued.command.handler {
                Handler::Server(run) => run(client, &queued.arguments()),
                // Only `UNWATCH` is ever queued, and `EXEC` ends the watch anyway.
                Handler::Control(_) => Ok(OK),
                _ => count.map(|count| queued.command.combine(&mut replies, count)),
            };
            outcome.unwrap_or_else(|error| error)
        };
        Reply::Array(self.0.into_iter().map(reply_to).collect())
    }
}

impl Transaction {
    /// Returns true between `MULTI` and `EXEC`.
    pub fn has_begun(&self) -> bool {
        !matches!(self.stage, Stage::Closed)
    }

    pub fn begin(&mut self) {
        self.stage = Stage::Open(Vec::new(), 0);
    }

    /// Makes `EXEC` fail, if a transaction has begun.
    pub fn fail(&mut self) {
        if self.has_begun() {
            self.stage = Stage::Failed;
        }
    }

    /// Returns true if `EXEC` may block or compute for long.
    pub fn is_slow(&self) -> bool {
        let Stage::Open(queue, bytes) = &self.stage else {
            return false;
        };
        *bytes > TURN_BYTES || queue.iter().any(|queued| queued.command.is_slow())
    }

    /// Begins `WATCH`. Returns the key whose version is needed, unless it is being watched already.
    pub fn begin_watch(&mut self, keys: &[&[u8]]) -> Result<Option<KeyBytes>, Reply> {
        self.check_keys(keys)
            .inspect_err(|_| self.is_unguarded = true)?;
        Ok(self
            .watched
            .is_none()
            .then(|| KeyBytes::from_slice(keys[0])))
    }

    /// Returns the reply to `WATCH`, given the reply to [`Operation::Version`]. A tombstone's version counts too, so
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
        command: &'static Command,
        arguments: &[&[u8]],
        max_bytes: usize,
    ) -> Outcome {
        if matches!(command.handler, Handler::AllKeys(..)) {
            return Err(SEVERAL_KEYS);
        }
        let keys = command.keys(arguments);
        self.check_keys(&keys)?;
        if self.key.is_none() {
            self.key = keys.first().map(|key| KeyBytes::from_slice(key));
        }
        if let Stage::Open(queue, bytes) = &mut self.stage {
            let sizes = arguments.iter().map(|argument| argument.len() + OVERHEAD);
            *bytes += OVERHEAD + sizes.sum::<usize>();
            // The reply of a command about the server can be far larger than the command.
            if matches!(command.handler, Handler::Server(_)) {
                *bytes += OVERHEAD * OVERHEAD;
            }
            if *bytes > max_bytes {
                let message = format!("a transaction may have at most {max_bytes} bytes");
                return Err(Reply::failure(message));
            }
            let arguments = arguments.iter().map(|argument| argument.to_vec()).collect();
            queue.push(Queued { command, arguments });
        }
        Ok(Reply::status("QUEUED"))
    }

    /// Begins `EXEC` at the date `now`. Returns the transaction's operation too, if it touches a key.
    pub fn begin_exec(self, now: i64) -> Result<(Exec, Option<KeyOperation>), Reply> {
        let Stage::Open(queue, _) = self.stage else {
            return Err(Reply::error(
                "EXECABORT Transaction discarded because of previous errors.",
            ));
        };
        if self.is_unguarded {
            return Err(Reply::error(
                "EXECABORT Transaction discarded because an earlier WATCH on this connection has failed.",
            ));
        }
        let (mut operations, mut plans) = (Vec::new(), Vec::new());
        for queued in queue {
            let count = queued
                .command
                .plan(&queued.arguments(), now, &mut operations);
            plans.push((queued, count));
        }
        let operations = operations.into_iter().map(|(_, operation)| operation);
        let atomic = Operation::Transaction(operations.collect(), self.watched);
        Ok((Exec(plans), self.key.map(|key| (key, atomic))))
    }

    fn check_keys(&self, keys: &[&[u8]]) -> Result<(), Reply> {
        let only = self.key.as_deref().or(keys.first().copied());
        if keys.iter().any(|key| Some(*key) != only) {
            return Err(SEVERAL_KEYS);
        }
        Ok(())
    }
}
