//! `Task`: something that happens to one key at one instant. It is an operation, a script or a transaction.

use std::sync::Arc;

use super::memory::{JobMemory, Shortfall};
use crate::diststore::BusMessage;
use crate::protocol::placement::KeyBytes;
use crate::redis::commands::operation::Operation;
use crate::redis::scripts::invocation::Invocation;
use crate::redis::wire::reply::Reply;

#[derive(Clone)]
pub(crate) enum Task {
    Plain(Operation),
    Script(Arc<Invocation>),
    /// A message in a transaction. Its reply is filled in when it is sent.
    Publish(Arc<BusMessage>),
    /// Applies all tasks as one.
    Transaction(Arc<[Task]>, Scope),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    Whole,
    /// A whole transaction that runs only if the key still has this version.
    Watching(i64),
    /// One key's part of a transaction on several keys. Its messages wait for the other parts.
    Part,
}

/// A task together with its stored key.
pub(crate) type KeyTask = (KeyBytes, Task);

impl Task {
    pub fn operation(&self) -> Option<&Operation> {
        match self {
            Task::Plain(operation) => Some(operation),
            Task::Script(_) | Task::Publish(_) | Task::Transaction(..) => None,
        }
    }

    /// Returns the size of the messages that the last run of the task has published.
    pub fn published_bytes(&self) -> usize {
        match self {
            Task::Plain(_) | Task::Publish(_) => 0,
            Task::Script(invocation) => invocation.effects.lock().bytes,
            Task::Transaction(tasks, _) => tasks.iter().map(Task::published_bytes).sum(),
        }
    }
}

/// Consecutive tasks of one connection for one key.
pub(crate) struct Job {
    pub key: KeyBytes,
    pub tasks: Vec<Task>,
    /// How many of the first tasks may publish, because no earlier task of the connection is still to run.
    pub publishers: usize,
    pub memory: JobMemory,
}

/// What has become of a job.
pub(crate) enum Progress {
    /// The replies to its first tasks. The others have not been tried.
    Answered(Vec<Reply>),
    /// This many tasks have failed with this error because of the cluster's state.
    Failed(usize, Reply),
    /// Its first task is a script that wants this other key.
    Moved(KeyBytes),
    /// Its first task publishes, and must wait for the earlier tasks of its connection.
    TooEarly,
    /// Its first task lacks memory.
    NeedsMemory(Shortfall),
}
