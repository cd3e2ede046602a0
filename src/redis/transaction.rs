//! `Transaction`: the watched key and the queued commands of a connection.
//!
//! The store can change one key atomically, so a transaction may touch only one key, including the key that it
//! watches. All its operations become a single operation on that key.

use super::batch;
use super::client::Client;
use super::commands::{Command, Handler};
use super::operation::Operation;
use super::reply::{OK, Outcome, Reply};
use crate::store::store::Store;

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
    key: Option<Vec<u8>>,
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

    pub fn watch(&mut self, store: &Store, keys: &[&[u8]]) -> Outcome {
        self.try_watch(store, keys)
            .inspect_err(|_| self.is_unguarded = true)
    }

    fn try_watch(&mut self, store: &Store, keys: &[&[u8]]) -> Outcome {
        self.check_keys(keys)?;
        if self.watched.is_none() {
            // A tombstone's version counts too, so that a key that is created and deleted again has changed.
            let entry = store.read_some(&keys[..1])?.pop().flatten();
            self.watched = Some(entry.map_or(0, |entry| entry.version));
            self.key = Some(keys[0].to_vec());
        }
        Ok(OK)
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
            self.key = keys.first().map(|key| key.to_vec());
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
        Ok(Reply::Status("QUEUED"))
    }

    /// Runs `EXEC`.
    pub fn execute(self, client: &mut Client<'_>) -> Outcome {
        let Stage::Open(queue, _) = &self.stage else {
            return Err(Reply::error(
                "EXECABORT Transaction discarded because of previous errors.",
            ));
        };
        if self.is_unguarded {
            return Err(Reply::error(
                "EXECABORT Transaction discarded because an earlier WATCH on this connection has failed.",
            ));
        }
        let store: &Store = &client.service.store;
        let (now, mut operations, mut plans) = (store.date(), Vec::new(), Vec::new());
        for Queued { command, arguments } in queue {
            let arguments: Vec<&[u8]> = arguments.iter().map(Vec::as_slice).collect();
            let count = command.plan(&arguments, now, &mut operations);
            plans.push((command, arguments, count));
        }
        let mut replies = Vec::new().into_iter();
        if let Some(key) = &self.key {
            let operations = operations.into_iter().map(|(_, operation)| operation);
            let atomic = Operation::Transaction(operations.collect(), self.watched);
            match batch::run(store, &[(key, atomic)]).swap_remove(0) {
                Reply::Array(items) => replies = items.into_iter(),
                aborted => return Ok(aborted),
            }
        }
        let reply_to =
            |(command, arguments, count): (&&Command, Vec<&[u8]>, Result<usize, Reply>)| {
                let outcome = match command.handler {
                    Handler::Server(run) => run(client, &arguments),
                    // Only `UNWATCH` is ever queued, and `EXEC` ends the watch anyway.
                    Handler::Control(_) => Ok(OK),
                    _ => count.map(|count| command.combine(&mut replies, count)),
                };
                outcome.unwrap_or_else(|error| error)
            };
        Ok(Reply::Array(plans.into_iter().map(reply_to).collect()))
    }

    fn check_keys(&self, keys: &[&[u8]]) -> Result<(), Reply> {
        let only = self.key.as_deref().or(keys.first().copied());
        if keys.iter().any(|key| Some(*key) != only) {
            return Err(SEVERAL_KEYS);
        }
        Ok(())
    }
}
