//! `Pipeline`: consecutive commands of a connection that run together.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use super::batch::Batch;
use super::task::{KeyTask, Task};
use crate::base::refusal::StoreError;
use crate::diststore::BusMessage;
use crate::redis::commands::definition::{Command, Handler};
use crate::redis::commands::pubsub;
use crate::redis::commands::scripts::NO_SCRIPT;
use crate::redis::pubsub::broadcast::{self, UNDELIVERED};
use crate::redis::state::client::Client;
use crate::redis::wire::output::Output;
use crate::redis::wire::reply::Reply;
use crate::redis::workers::Effort;
use crate::store::bus::Answers;

/// A pipeline runs once it has this many tasks or messages. A request with more words needs a worker.
pub(crate) const MAX_PIPELINE: usize = 1024;

/// What has become of a request. Unless it is taken, it stays in the input.
pub(crate) enum Handled {
    Taken,
    AfterPipeline,
    NeedsWorker,
    AfterLogin,
}

/// A command that waits for the replies to this many tasks.
struct Planned {
    command: &'static Command,
    count: usize,
}

/// Holds either commands on keys or publications. A subscriber may read a key as soon as it hears of it.
#[derive(Default)]
pub(crate) struct Pipeline {
    commands: VecDeque<Planned>,
    tasks: Vec<KeyTask>,
    pub publications: Vec<Arc<BusMessage>>,
    /// True if it holds a script whose key is uncertain, so that a later command could overtake the script.
    is_closed: bool,
}

impl Pipeline {
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.is_closed || self.tasks.len() + self.publications.len() >= MAX_PIPELINE
    }

    /// Adds a command on keys, a script or a publication.
    pub fn add(
        &mut self,
        client: &Client,
        command: &'static Command,
        arguments: &[&[u8]],
        effort: Effort,
    ) -> Result<Handled, Reply> {
        let (service, mut count) = (&client.service, 1);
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
                self.is_closed = invocation.keys.len() > 1 || !invocation.cached.is_predictable();
                if self.is_closed && !self.is_empty() {
                    return Ok(Handled::AfterPipeline);
                }
                self.tasks.push((key, Task::Script(invocation)));
            }
            _ => {
                let add = |key, operation| self.tasks.push((key, Task::Plain(operation)));
                count = command.plan(arguments, client.database, service.store.date(), add)?;
            }
        }
        self.commands.push_back(Planned { command, count });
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

    /// Answers the first commands, as far as the batch of this pipeline has their replies.
    pub fn answer(&mut self, batch: &mut Batch, client: &Client, output: &mut Output) {
        while let Some(Planned { command, count }) = self.commands.front()
            && let Some(mut replies) = batch.take(*count)
        {
            output.reply(
                command.name,
                &command.combine(&mut replies, *count),
                client.resp,
            );
            self.commands.pop_front();
        }
    }

    /// Answers all commands, which are publications.
    pub fn answer_publications(
        &mut self,
        answers: Result<Answers, StoreError>,
        client: &Client,
        output: &mut Output,
    ) {
        let count = self.commands.len();
        let replies = match answers.map(|answers| broadcast::totals(answers, count)) {
            Ok(Some(totals)) => totals.into_iter().map(Reply::Integer).collect(),
            Ok(None) => vec![UNDELIVERED; count],
            Err(error) => vec![error.into(); count],
        };
        for (planned, reply) in mem::take(&mut self.commands).into_iter().zip(replies) {
            output.reply(planned.command.name, &reply, client.resp);
        }
    }
}
