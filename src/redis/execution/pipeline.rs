//! `Pipeline`: consecutive commands of a connection that run together.
//!
//! Each batch rewrites the collections that it changes, so filling a collection in batches of a fixed size would take
//! quadratic time. A pipeline that keeps changing the same collections is a *bulk edit*, and takes all the commands
//! that arrive without a pause, as far as memory allows.

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::batch::Batch;
use super::memory::max_ahead;
use super::need::MAX_SILENCE;
use super::task::{KeyTask, Task};
use crate::base::refusal::StoreError;
use crate::diststore::BusMessage;
use crate::protocol::placement::KeyBytes;
use crate::redis::commands::definition::{Command, Handler};
use crate::redis::commands::operation::Operation;
use crate::redis::commands::pubsub;
use crate::redis::commands::scripts::NO_SCRIPT;
use crate::redis::pubsub::broadcast::{self, UNDELIVERED};
use crate::redis::scripts::invocation::Invocation;
use crate::redis::state::client::Client;
use crate::redis::wire::excerpt::Excerpts;
use crate::redis::wire::output::Output;
use crate::redis::wire::reply::Reply;
use crate::redis::workers::Effort;
use crate::store::bus::Answers;
use crate::store::local::Index;
use crate::sys::Instant;

/// A pipeline runs once it has this many tasks or messages. A request with more words needs a worker.
pub(crate) const MAX_PIPELINE: usize = 1024;

/// The most commands for which a pipeline makes room before it has them.
const MAX_EXPECTED: usize = 32;

/// The first tasks of a pipeline are not examined for a bulk edit, so that short pipelines pay nothing.
const MIN_BULK: usize = 64;

/// In a bulk edit, more than one in this many tasks changes a collection again.
const BULK_RATIO: usize = 8;

/// What has become of a request. Unless it is taken, it stays in the input.
pub(crate) enum Handled {
    Taken,
    AfterPipeline,
    NeedsWorker,
    AfterLogin,
    AfterMemory,
    /// It reads a key that this frame of the log may change.
    AfterFrame(Index),
}

/// A command that waits for the replies to this many tasks.
struct Planned {
    command: &'static Command,
    count: usize,
    /// The position of its request among the excerpts.
    excerpt: usize,
    script: Option<Arc<Invocation>>,
}

/// Holds either commands on keys or publications. A subscriber may read a key as soon as it hears of it.
#[derive(Default)]
pub(crate) struct Pipeline {
    commands: VecDeque<Planned>,
    excerpts: Excerpts,
    tasks: Vec<KeyTask>,
    pub publications: Vec<Arc<BusMessage>>,
    /// The collections that the tasks change, and how many tasks change one of them again.
    edited: BTreeSet<KeyBytes>,
    repeated_edits: usize,
    /// Set while a bulk edit waits for more commands.
    pub gathers_until: Option<Instant>,
}

impl Pipeline {
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Returns the number of commands.
    pub fn len(&self) -> usize {
        self.commands.len()
    }

    /// Makes room for this many more commands, if the pipeline has just got its first.
    pub fn reserve(&mut self, count: usize) {
        if self.commands.len() == 1 && self.tasks.len() == 1 {
            let count = count.min(MAX_EXPECTED);
            self.commands.reserve(count);
            self.tasks.reserve(count);
            self.excerpts.reserve_times(count);
        }
    }

    /// `bytes` is the memory of the commands.
    pub fn is_full(&self, bytes: usize, client: &Client) -> bool {
        let may_grow = || self.is_bulk_edit() && bytes < max_ahead(client.memory.budget().claim());
        self.tasks.len() + self.publications.len() >= MAX_PIPELINE && !may_grow()
    }

    /// Begins or continues the wait of a bulk edit for more commands. Returns false if the pipeline should run now.
    pub fn gather(&mut self) -> bool {
        if !self.is_bulk_edit() {
            return false;
        }
        let now = Instant::now();
        now < *self.gathers_until.get_or_insert(now + MAX_SILENCE)
    }

    fn is_bulk_edit(&self) -> bool {
        self.repeated_edits * BULK_RATIO > self.tasks.len()
    }

    fn add_operation(&mut self, key: KeyBytes, operation: Operation) {
        if self.tasks.len() >= MIN_BULK
            && operation.edits_collection()
            && !self.edited.insert(key.clone())
        {
            self.repeated_edits += 1;
        }
        self.tasks.push((key, Task::Plain(operation)));
    }

    /// Adds a command on keys, a script or a publication.
    pub fn add(
        &mut self,
        client: &Client,
        command: &'static Command,
        words: &[&[u8]],
        effort: Effort,
    ) -> Result<Handled, Reply> {
        let (service, arguments) = (&client.service, &words[1..]);
        let (mut count, mut script) = (1, None);
        match command.handler {
            Handler::Publish(_) if !self.tasks.is_empty() => return Ok(Handled::AfterPipeline),
            Handler::Publish(kind) => self
                .publications
                .push(pubsub::publication(service, kind, arguments)?),
            _ if !self.publications.is_empty() => return Ok(Handled::AfterPipeline),
            Handler::Script(eval) => {
                let (key, invocation) =
                    match eval.prepare(client, client.database, arguments, effort) {
                        Err(error) if error == NO_SCRIPT && effort == Effort::Brief => {
                            return Ok(Handled::NeedsWorker);
                        }
                        prepared => prepared?,
                    };
                script = Some(invocation.clone());
                self.tasks.push((key, Task::Script(invocation)));
            }
            _ => {
                let add = |key, operation| self.add_operation(key, operation);
                count = command.plan(arguments, client.database, service.store.date(), add)?;
            }
        }
        self.commands.push_back(Planned {
            command,
            count,
            excerpt: self.excerpts.add(words),
            script,
        });
        Ok(Handled::Taken)
    }

    /// Returns the batch that runs the pipeline's tasks.
    pub fn start(&mut self, client: &Client) -> Batch {
        let counts = self.commands.iter().map(|planned| planned.count);
        Batch::new(client, mem::take(&mut self.tasks), counts)
    }

    /// Returns the number of tasks of the first command that has no reply yet.
    pub fn next_count(&self) -> usize {
        self.commands.front().map_or(0, |planned| planned.count)
    }

    /// Answers the first commands, as far as the batch of this pipeline has their replies. They have taken `time`.
    pub fn answer(
        &mut self,
        batch: &mut Batch,
        client: &Client,
        output: &mut Output,
        time: Duration,
    ) {
        let mut answered = 0;
        while let Some(Planned { command, count, .. }) = self.commands.get(answered)
            && let Some(mut replies) = batch.take(*count)
        {
            let reply = command.combine(&mut replies, *count);
            client.record_error(command.name, &reply);
            output.reply(command.name, &reply, client.resp);
            answered += 1;
        }
        self.remove_answered(answered, client, time);
    }

    fn remove_answered(&mut self, count: usize, client: &Client, time: Duration) {
        let commands = self.commands.range(..count).map(|planned| {
            let own = planned
                .script
                .as_deref()
                .map_or(Duration::ZERO, Invocation::time);
            (own, || self.excerpts.get(planned.excerpt))
        });
        client
            .service
            .slow_log
            .record_all(&client.profile, time, commands);
        self.commands.drain(..count);
    }

    /// Answers all commands, which are publications.
    pub fn answer_publications(
        mut self,
        answers: Result<Answers, StoreError>,
        client: &Client,
        output: &mut Output,
        time: Duration,
    ) {
        let count = self.commands.len();
        let replies = match answers.map(|answers| broadcast::totals(answers, count)) {
            Ok(Some(totals)) => totals.into_iter().map(Reply::Integer).collect(),
            Ok(None) => vec![UNDELIVERED; count],
            Err(error) => vec![error.into(); count],
        };
        for (planned, reply) in self.commands.iter().zip(replies) {
            client.record_error(planned.command.name, &reply);
            output.reply(planned.command.name, &reply, client.resp);
        }
        self.remove_answered(count, client, time);
    }
}
