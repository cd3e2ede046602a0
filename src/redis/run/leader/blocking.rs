//! Runs the commands that may block, and serves them when their keys change.

use std::sync::Arc;
use std::time::Duration;

use super::{FrameRun, encoded};
use crate::base::encoding::{decode, encode};
use crate::redis::commands::operation::Operation;
use crate::redis::commands::operation::wait::Wait;
use crate::redis::pubsub::directory::ClientId;
use crate::redis::run::steps::{Call, Message, Sender, Unblocked};
use crate::redis::run::waiters::{Ticket, Waiter};
use crate::redis::run::workspace::Reach;
use crate::redis::state::waiters::Demand;
use crate::redis::wire::reply::{Reply, strings_in};

impl FrameRun<'_> {
    fn plan_wait(&self, call: &Call<'_>) -> Result<(Operation, Arc<Wait>), Reply> {
        let (command, now) = (call.command(), self.workspace.now);
        let planned = command.plan_wait(call.arguments(), call.database, now)?;
        Ok(planned.expect("the origin has found that the command may block"))
    }

    pub(super) fn block(
        &mut self,
        call: &Call<'_>,
        client: ClientId,
        sender: Sender,
        ticket: Ticket,
    ) -> Result<(), usize> {
        let (operation, wait) = match self.plan_wait(call) {
            Ok(planned) => planned,
            Err(error) => {
                self.unblock(client, sender, error, None);
                return Ok(());
            }
        };
        let (Ok(reply) | Err(reply)) = self
            .workspace
            .if_allowed(Reach::Any, |it| it.run(b"", &operation));
        self.check_quota(&reply)?;
        if !reply.is_nil() {
            let taken_by = wait.undo.as_ref().map(|_| call.clone());
            self.unblock(client, sender, reply, taken_by);
            return Ok(());
        }
        // The first attempt may have changed a key, as `XREADGROUP` does, and that must not wake this waiter.
        self.end_request();
        wait.repeat();
        let waiting = Message::Waiting {
            sender,
            ticket,
            call: call.clone(),
        };
        self.workspace.messages.push((client.0, encode(&waiting)));
        self.observers.waiters.add(
            ticket,
            Waiter {
                client,
                sender,
                call: encode(call),
                operation,
                wait,
            },
        );
        Ok(())
    }

    /// Serves the waiters of the keys that have changed. What they take or move may serve further waiters.
    ///
    /// Every reader of a stream gets a copy of a new entry, so they share one quota. Those beyond it are refused.
    pub(super) fn serve_waiters(&mut self) {
        if self.observers.waiters.has_ready() {
            self.use_largest_quota();
        }
        while let Some((key, demands)) = self.observers.waiters.take_ready() {
            for demand in &demands {
                self.serve_queue(&key, demand);
            }
        }
    }

    fn serve_queue(&mut self, key: &[u8], demand: &Demand) {
        let mut from = 0;
        while let Some((ticket, waiter)) = self.observers.waiters.next(key, demand, from) {
            let (client, mut reply) = (waiter.client, self.workspace.run(b"", &waiter.operation));
            from = ticket + 1;
            if self.check_quota(&reply).is_err() {
                reply = self.workspace.quota.refusal();
            }
            if !reply.is_nil() {
                let waiter = self.observers.waiters.remove(client);
                let waiter = waiter.expect("the waiter has just been found");
                let call = decode(&waiter.call).expect("the leader has encoded this call");
                let taken_by = waiter.wait.undo.as_ref().map(|_| call);
                self.unblock(client, waiter.sender, reply, taken_by);
            } else if *demand != Demand::Entries {
                // Only readers of a stream can each wait for something else.
                break;
            }
            self.end_request();
        }
        self.end_request();
    }

    pub(super) fn unblock(
        &mut self,
        client: ClientId,
        sender: Sender,
        reply: Reply,
        call: Option<Call<'_>>,
    ) {
        let taken_by = call.filter(|_| !reply.is_error());
        let result = Unblocked {
            sender,
            reply: encoded(&(reply, Duration::ZERO), sender.resp, &mut self.scratch),
            taken_by,
        };
        let message = encode(&Message::Unblocked(result));
        self.workspace.quota.spend(message.len());
        self.room = self.room.saturating_sub(message.len());
        self.workspace.messages.push((client.0, message));
    }

    pub(super) fn put_back(&mut self, call: &Call<'_>, reply: &[u8]) {
        self.use_largest_quota();
        let items = Reply::Array(
            strings_in(reply)
                .map(|it| Reply::Bytes(it.into()))
                .collect(),
        );
        if let Ok((_, wait)) = self.plan_wait(call)
            && let Some(undo) = &wait.undo
            && let Some((key, operation)) = undo(&items)
            && let Reply::Error(error, _) = self.workspace.run(&key, &operation)
        {
            log::warn!("a client left while it popped an item, which cannot be put back: {error}");
        }
    }
}
