//! `Outbox`: the messages and log lines of some tasks, which go out once the tasks have taken effect.

use std::mem;
use std::ops::Range;
use std::sync::Arc;

use log::log;

use super::task::{Scope, Task};
use crate::diststore::BusMessage;
use crate::redis::pubsub::announcement::Announcement;
use crate::redis::pubsub::broadcast::{self, UNDELIVERED};
use crate::redis::wire::reply::Reply;
use crate::store::bus::Bus;

#[derive(Default)]
pub(super) struct Outbox<'a> {
    pub messages: Vec<Arc<BusMessage>>,
    /// The tasks that publish or log, with their replies and the positions of their messages.
    senders: Vec<(&'a Task, &'a mut Reply, Range<usize>)>,
}

impl<'a> Outbox<'a> {
    /// Adds what the last run of a task has published and logged.
    pub fn add(&mut self, task: &'a Task, reply: &'a mut Reply) {
        let first = self.messages.len();
        match task {
            Task::Plain(_) | Task::Transaction(_, Scope::Command) => return,
            Task::Transaction(tasks, _) => {
                if let Reply::Array(replies) = reply {
                    for ((_, task), reply) in tasks.iter().zip(replies) {
                        self.add(task, reply);
                    }
                }
                return;
            }
            Task::Publish(message) => self.messages.push(message.clone()),
            Task::Script(invocation) => {
                let effects = invocation.effects.lock();
                if effects.publications.is_empty() && effects.log.is_empty() {
                    return;
                }
                self.messages.extend_from_slice(&effects.publications);
            }
        }
        self.senders.push((task, reply, first..self.messages.len()));
    }

    /// Sends everything, and completes the replies. Blocks if there are messages.
    pub fn send(self, bus: &Bus, announcement: Option<Announcement>) {
        let receivers = match announcement {
            Some(announcement) => announcement.publish(&self.messages),
            None if self.messages.is_empty() => Some(Vec::new()),
            None => broadcast::count(bus, &self.messages).ok(),
        };
        for (task, reply, messages) in self.senders {
            if let Task::Script(invocation) = task {
                let effects = mem::take(&mut *invocation.effects.lock());
                for (level, line) in effects.log {
                    log!(level, "a script logs: {line:?}");
                }
            }
            match (task, &receivers) {
                (Task::Publish(_), Some(receivers)) => {
                    *reply = Reply::Integer(receivers[messages.start])
                }
                (_, None) if !messages.is_empty() => *reply = UNDELIVERED,
                _ => (),
            }
        }
    }
}
