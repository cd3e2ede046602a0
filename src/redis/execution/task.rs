//! `Task`: something that happens at one instant. It is an operation, a script or a transaction.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::memory::{JobMemory, Shortfall};
use crate::diststore::BusMessage;
use crate::protocol::placement::KeyBytes;
use crate::redis::commands::operation::Operation;
use crate::redis::scripts::invocation::{Invocation, NO_KEY};
use crate::redis::wire::reply::Reply;

#[derive(Clone)]
pub(crate) enum Task {
    Plain(Operation),
    Script(Arc<Invocation>),
    /// A message in a transaction. Its reply is filled in when it is sent.
    Publish(Arc<BusMessage>),
    /// Applies all tasks as one.
    Transaction(Arc<[KeyTask]>, Scope),
}

#[derive(Clone)]
pub(crate) enum Scope {
    /// A whole transaction. It runs only if the watched keys still have these versions.
    Whole(Arc<[(KeyBytes, i64)]>),
    /// The operations of one command, such as `MSET`. If one of them fails, so do all.
    Command,
}

/// A task together with its first stored key, which is [`NO_KEY`] if it names none.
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
            Task::Transaction(tasks, _) => {
                tasks.iter().map(|(_, task)| task.published_bytes()).sum()
            }
        }
    }

    /// Returns true if the task is a script that has published in any of its calls.
    pub fn has_published(&self) -> bool {
        matches!(self, Task::Script(invocation) if invocation.cached.has_published.load(Relaxed))
    }

    pub fn names_other_keys(&self, key: &[u8]) -> bool {
        let mut has_other = false;
        self.visit_keys(key, &mut |other| has_other |= other != key);
        has_other
    }

    /// Visits the stored keys that the task names, beginning with its first key, `key`. A key may occur repeatedly.
    pub fn visit_keys(&self, key: &[u8], visit: &mut impl FnMut(&[u8])) {
        if key != NO_KEY {
            visit(key);
        }
        match self {
            Task::Plain(Operation::Across(procedure)) => {
                procedure.keys.iter().for_each(|key| visit(key))
            }
            Task::Plain(_) | Task::Publish(_) => (),
            Task::Script(invocation) => invocation.other_keys.iter().for_each(|key| visit(key)),
            Task::Transaction(tasks, _) => {
                self.watched().iter().for_each(|(key, _)| visit(key));
                tasks
                    .iter()
                    .for_each(|(key, task)| task.visit_keys(key, visit));
            }
        }
    }

    pub fn watched(&self) -> &[(KeyBytes, i64)] {
        match self {
            Task::Transaction(_, Scope::Whole(watched)) => watched,
            _ => &[],
        }
    }
}

/// Consecutive tasks of one connection.
pub(crate) struct Job {
    pub tasks: Vec<KeyTask>,
    /// The keys that the tasks name in addition to the key of the first task.
    pub other_keys: Vec<KeyBytes>,
    pub memory: JobMemory,
}

impl Job {
    pub fn new(tasks: Vec<KeyTask>, memory: JobMemory) -> Job {
        let (first, mut other_keys) = (&tasks[0].0, Vec::new());
        for (key, task) in &tasks {
            task.visit_keys(key, &mut |key| {
                if *key != **first {
                    other_keys.push(key.into());
                }
            });
        }
        Job {
            tasks,
            other_keys,
            memory,
        }
    }

    pub fn key(&self) -> &KeyBytes {
        &self.tasks[0].0
    }

    pub fn is_only_on(&self, key: &KeyBytes) -> bool {
        self.other_keys.is_empty() && self.key() == key
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &KeyBytes> {
        std::iter::once(self.key()).chain(&self.other_keys)
    }
}

/// Why a task has no reply yet. It has left the keys as they were.
pub(crate) enum Interrupt {
    /// It needs a worker or a further attempt.
    Slow,
    /// It has named no key, and wants this one.
    Moved(KeyBytes),
    /// It needs a round on several keys.
    OtherKey,
    NeedsMemory(Shortfall),
    /// It publishes, and its round already has the messages of another key.
    OtherPublisher,
    /// The cluster is unavailable.
    Failed(Reply),
}

impl Interrupt {
    /// Returns the progress of a job whose first task was interrupted, or None if the task just needs another round.
    pub fn progress(self) -> Option<Progress> {
        match self {
            Interrupt::Slow | Interrupt::OtherKey | Interrupt::OtherPublisher => None,
            Interrupt::Moved(key) => Some(Progress::Moved(key)),
            Interrupt::NeedsMemory(shortfall) => Some(Progress::NeedsMemory(shortfall)),
            Interrupt::Failed(error) => Some(Progress::Failed(1, error)),
        }
    }
}

impl From<Shortfall> for Interrupt {
    fn from(wanted: Shortfall) -> Interrupt {
        Interrupt::NeedsMemory(wanted)
    }
}

/// What has become of a job.
pub(crate) enum Progress {
    /// The replies to its first tasks. The others have not been tried.
    Answered(Vec<Reply>),
    /// This many tasks have failed with this error because of the cluster's state.
    Failed(usize, Reply),
    /// Its first task has named no key, and wants this one.
    Moved(KeyBytes),
    /// Its first task lacks memory.
    NeedsMemory(Shortfall),
    /// The store has refused to write its tasks together, but may accept them one by one.
    Refused,
}
