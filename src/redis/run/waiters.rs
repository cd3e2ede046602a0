//! `Waiters`: the blocked commands of all members' clients, in one queue for each key.
//!
//! After each request, the leader tries the waiters of the keys that it has changed, oldest first. A waiter therefore
//! gets its item in the frame of the push, before any later request can take it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::steps::Sender;
use crate::protocol::placement::KeyBytes;
use crate::redis::commands::operation::Operation;
use crate::redis::commands::operation::wait::Wait;
use crate::redis::pubsub::directory::ClientId;
use crate::redis::state::waiters::Demand;
use crate::store::local::Index;

/// A waiter's place in all queues. It begins with the index of the frame, so it keeps its meaning for the next leader.
pub(super) type Ticket = u64;

/// The bits of a ticket that count the waiters of one frame.
const WITHIN_FRAME: u32 = 16;

pub(super) struct Waiter {
    pub client: ClientId,
    pub sender: Sender,
    /// The encoded [`Call`](super::steps::Call).
    pub call: Vec<u8>,
    pub operation: Operation,
    pub wait: Arc<Wait>,
}

/// A client has at most one waiter.
#[derive(Default)]
pub(super) struct Waiters {
    all: BTreeMap<Ticket, Waiter>,
    by_client: BTreeMap<ClientId, Ticket>,
    /// Only waiters that want the same of a key compete, and so share a queue.
    queues: BTreeMap<KeyBytes, BTreeMap<Demand, BTreeSet<Ticket>>>,
    /// The keys that have changed since their waiters were last tried.
    ready: BTreeSet<KeyBytes>,
    next_ticket: Ticket,
}

impl Waiters {
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns the ticket for a command that begins to wait in this frame.
    pub fn next_ticket(&self, frame: Index) -> Ticket {
        self.next_ticket.max(frame << WITHIN_FRAME)
    }

    pub fn add(&mut self, mut ticket: Ticket, waiter: Waiter) {
        self.remove(waiter.client);
        // A member that has been away may bring a ticket that has been given out again.
        while self.all.contains_key(&ticket) {
            ticket += 1;
        }
        self.next_ticket = self.next_ticket.max(ticket + 1);
        for key in &waiter.wait.keys {
            let queues = self.queues.entry(key.clone()).or_default();
            let queue = queues.entry(waiter.wait.demand.clone()).or_default();
            queue.insert(ticket);
        }
        self.by_client.insert(waiter.client, ticket);
        self.all.insert(ticket, waiter);
    }

    pub fn remove(&mut self, client: ClientId) -> Option<Waiter> {
        let ticket = self.by_client.remove(&client)?;
        let waiter = self.all.remove(&ticket)?;
        for key in &waiter.wait.keys {
            if let Some(queues) = self.queues.get_mut(key) {
                queues.retain(|_, queue| {
                    queue.remove(&ticket);
                    !queue.is_empty()
                });
                if queues.is_empty() {
                    self.queues.remove(key);
                }
            }
        }
        Some(waiter)
    }

    pub fn keys(&self) -> impl Iterator<Item = &KeyBytes> {
        self.queues.keys()
    }

    pub fn on_change(&mut self, key: &[u8]) {
        if self.queues.contains_key(key) {
            self.ready.insert(key.into());
        }
    }

    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns a key that has changed, and what its waiters want.
    pub fn take_ready(&mut self) -> Option<(KeyBytes, Vec<Demand>)> {
        let key = self.ready.pop_first()?;
        let queues = self.queues.get(&key).into_iter().flatten();
        let demands = queues.map(|(demand, _)| demand.clone()).collect();
        Some((key, demands))
    }

    /// Returns the oldest waiter of a queue that has the ticket `from` or a later one.
    pub fn next(&self, key: &[u8], demand: &Demand, from: Ticket) -> Option<(Ticket, &Waiter)> {
        let ticket = *self.queues.get(key)?.get(demand)?.range(from..).next()?;
        Some((ticket, &self.all[&ticket]))
    }
}
