//! `Task`: something that happens to one key at one instant. It is an operation, a script or a transaction.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::memory::{JobMemory, Shortfall};
use crate::protocol::placement::KeyBytes;
use crate::redis::commands::operation::Operation;
use crate::redis::scripts::invocation::Invocation;
use crate::redis::wire::reply::Reply;

#[derive(Clone)]
pub(crate) enum Task {
    Plain(Operation),
    Script(Arc<Invocation>),
    /// Applies all tasks as one, if the key still has the watched version.
    Transaction(Arc<[Task]>, Option<i64>),
}

/// A task together with its stored key.
pub(crate) type KeyTask = (KeyBytes, Task);

impl Task {
    pub fn operation(&self) -> Option<&Operation> {
        match self {
            Task::Plain(operation) => Some(operation),
            Task::Script(_) | Task::Transaction(..) => None,
        }
    }

    /// Returns the size of the messages that the last run of the task has published.
    pub fn published_bytes(&self) -> usize {
        match self {
            Task::Plain(_) => 0,
            Task::Script(invocation) => invocation.effects.lock().bytes,
            Task::Transaction(tasks, _) => tasks.iter().map(Task::published_bytes).sum(),
        }
    }

    /// Records that the last run of the task counts, and has this reply.
    pub fn commit(&self, reply: &Reply) {
        match (self, reply) {
            (Task::Script(invocation), _) => invocation.is_committed.store(true, Relaxed),
            (Task::Transaction(tasks, _), Reply::Array(replies)) => tasks
                .iter()
                .zip(replies)
                .for_each(|(task, reply)| task.commit(reply)),
            _ => (),
        }
    }
}

/// Consecutive tasks of one connection for one key.
pub(crate) struct Job {
    pub key: KeyBytes,
    pub tasks: Vec<Task>,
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
    /// Its first task lacks memory.
    NeedsMemory(Shortfall),
}
