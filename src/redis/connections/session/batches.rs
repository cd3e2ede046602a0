//! Runs a session's batch, and passes its replies to whatever has started it.

use std::mem;
use std::task::Poll;

use super::{Purpose, Session};
use crate::redis::execution::need::{Need, StoreCall};
use crate::redis::execution::pipeline::MAX_PIPELINE;
use crate::redis::wire::input::Input;
use crate::redis::workers::Effort;
use crate::sys::Instant;

impl Session {
    pub(super) fn run_commands(&mut self, input: &Input, effort: Effort) -> Option<Need> {
        // A publication keeps the memory for its second copy, which the hub makes.
        if !self.pipeline.publications.is_empty() {
            self.began = Some(Instant::now());
            return Some(Need::Store(StoreCall::Publish(mem::take(
                &mut self.pipeline.publications,
            ))));
        }
        if effort == Effort::Brief && self.pipeline.len() > MAX_PIPELINE {
            return Some(Need::Worker);
        }
        self.settle();
        if !self.pipeline.is_empty() {
            let mut pipeline = mem::take(&mut self.pipeline);
            let batch = pipeline.start(&self.client);
            self.running = Some(Box::new((batch, Purpose::Pipeline(pipeline))));
        }
        let has_room = self.has_room(input);
        let (batch, purpose) = self.running.as_deref_mut()?;
        let count = match purpose {
            Purpose::Pipeline(_) if !has_room => return None,
            Purpose::Pipeline(pipeline) => pipeline.next_count(),
            Purpose::Watch(keys) => keys.len(),
            Purpose::Exec(_, count) => *count,
            Purpose::Attempt | Purpose::PutBack(..) => 1,
        };
        let updater = self.updater.as_ref().expect("a batch has an updater");
        self.began.get_or_insert_with(Instant::now);
        let mut need = batch.advance(updater, effort, count);
        while matches!(need, Some(Need::Memory)) {
            match batch.poll_memory() {
                Poll::Ready(Ok(())) => (),
                // The replies that are waiting may be all that is in the way.
                Poll::Ready(Err(shortage)) if self.output.is_empty() => batch.refuse(shortage),
                _ => break,
            }
            need = batch.advance(updater, effort, count);
        }
        if need.is_none() {
            if effort == Effort::Brief
                && matches!(purpose, Purpose::Exec(exec, _) if exec.is_slow())
            {
                return Some(Need::Worker);
            }
            self.answer_batch(count);
        }
        need
    }

    /// Answers the commands for which the batch has replies. The first of them has `count` tasks.
    fn answer_batch(&mut self, count: usize) {
        let (mut batch, purpose) = *self.running.take().expect("a batch is running");
        let mut replies =
            || Vec::from_iter(batch.take(count).expect("the batch has these replies"));
        match purpose {
            Purpose::Pipeline(mut pipeline) => {
                let time = self.take_time();
                pipeline.answer(&mut batch, &self.client, &mut self.output, time);
                if !pipeline.is_empty() {
                    self.running = Some(Box::new((batch, Purpose::Pipeline(pipeline))));
                }
            }
            Purpose::Watch(keys) => {
                self.began = None;
                let reply = self.transaction.end_watch(keys, replies());
                self.answer("watch", &reply);
            }
            Purpose::Exec(exec, _) => {
                let reply = exec.end(replies().pop(), &mut self.client);
                let time = self.take_time();
                exec.record_time(&self.client, time);
                self.answer("exec", &reply);
            }
            Purpose::Attempt => {
                self.began = None;
                self.end_attempt(replies().swap_remove(0));
            }
            Purpose::PutBack(task, tries) => self.end_put_back(task, tries, &replies()[0]),
        }
        // The output takes over the replies first, so that nobody else gets their memory in between.
        self.settle();
        if let Some((batch, _)) = self.running.as_deref() {
            batch.release();
        }
    }
}
