//! `Waiters`: the clients of this node whose blocking commands wait, in one queue for each key.
//!
//! A blocking command is a series of *attempts*, each of which is an ordinary command. Between them, its waiter sleeps
//! and takes no thread. Waking is only a hint, so nothing here can lose an item or deliver it twice.
//!
//! A waiter never stays asleep while its key has an item for it, because each queue is always in one of two states.
//! Either one of its waiters is awake, or the node has asked the key's replica for a
//! [notice](crate::store::bus::Bus::request_notice) as soon as the key differs from the version in which a waiter has
//! found nothing.
//!
//! ```text
//! a notice arrives, or a waiter leaves  -->  the first waiter wakes
//! a waiter finds N items                -->  the first N waiters wake, and take them in their order
//! a waiter finds nothing                -->  it sleeps, and the node asks for a notice
//! an attempt fails                      -->  its waiter leaves the queues until its next attempt
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use log::warn;

use crate::base::budget::Waker;
use crate::base::plural::counted;
use crate::protocol::collections::Kind;
use crate::protocol::collections::stream::Id;
use crate::protocol::placement::KeyBytes;
use crate::redis::wire::reply::Reply;
use crate::store::access::{NOTICE_RENEWAL, OPERATION_TIMEOUT, Situation};
use crate::store::store::Store;
use crate::sys::{Instant, Mutex};

/// What a waiter wants of a key. Only waiters that want the same compete, and so share a queue.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Demand {
    /// The entries of a stream, which reading does not use up.
    Entries,
    Items(Kind),
    /// The entries of a stream that this consumer group has not delivered.
    Undelivered(Arc<[u8]>),
}

/// Why a waiter's connection has been woken.
pub(crate) enum Signal {
    Attempt,
    /// The command must end with this reply.
    Unblock(Reply),
    Disconnect,
}

/// One blocking command.
pub(crate) struct Waiter {
    /// Its place in all queues.
    ticket: u64,
    client_id: i64,
    queues: Vec<(KeyBytes, Demand)>,
    signal: Mutex<Option<Signal>>,
    waker: Waker,
}

impl Waiter {
    pub fn take_signal(&self) -> Option<Signal> {
        self.signal.lock().take()
    }

    fn ignore_wake_up(&self) {
        self.signal
            .lock()
            .take_if(|signal| matches!(signal, Signal::Attempt));
    }

    fn raise(&self, signal: Signal) {
        let mut raised = self.signal.lock();
        if matches!(*raised, None | Some(Signal::Attempt)) {
            *raised = Some(signal);
        }
        drop(raised);
        (self.waker)();
    }
}

/// What an attempt has found at one key.
#[derive(Clone, Copy)]
pub(crate) enum Finding {
    /// There is nothing for the waiter in this version, which is 0 for a key without a value. Readers of a stream add
    /// the id of its last entry, because each of them may be waiting for another id.
    Nothing { version: i64, last_entry: Id },
    /// There are items, but earlier waiters come first.
    Claimed,
}

#[derive(Default)]
struct Queue {
    asleep: BTreeMap<u64, Arc<Waiter>>,
    /// The waiters that have been woken for this key, and have not taken an item yet.
    woken: BTreeSet<u64>,
    /// The version in the request for a notice, if one is open.
    requested: Option<i64>,
    /// The last entry that all sleeping readers of a stream have seen.
    last_entry: Id,
}

impl Queue {
    /// Wakes the first waiters, until `count` of them are awake.
    fn wake(&mut self, count: usize) {
        while self.woken.len() < count
            && let Some((ticket, waiter)) = self.asleep.pop_first()
        {
            self.woken.insert(ticket);
            waiter.raise(Signal::Attempt);
        }
    }

    /// Makes sure that one waiter looks at the key again, and then asks for a new notice.
    fn recheck(&mut self) {
        self.requested = None;
        self.wake(1);
    }

    fn len(&self) -> usize {
        self.asleep.len() + self.woken.len()
    }

    /// Returns whether the waiter was in the queue.
    fn remove(&mut self, ticket: u64) -> bool {
        self.asleep.remove(&ticket).is_some() || self.woken.remove(&ticket)
    }
}

#[derive(Default)]
struct Queues {
    by_key: BTreeMap<(KeyBytes, Demand), Queue>,
    /// The waiters that have slept, by the ids of their clients.
    by_client: BTreeMap<i64, Arc<Waiter>>,
    /// The situation in which all requests were last made, and when that was.
    renewed: Option<(Situation, Instant)>,
    unable_since: Option<Instant>,
}

impl Queues {
    /// Takes a waiter out of its queues. The next waiters look at the items that it may have left.
    fn withdraw(&mut self, waiter: &Waiter) {
        for name in &waiter.queues {
            let Some(queue) = self.by_key.get_mut(name) else {
                continue;
            };
            queue.remove(waiter.ticket);
            if queue.len() == 0 {
                self.by_key.remove(name);
            } else if queue.requested.is_none() {
                queue.recheck();
            }
        }
    }
}

/// Shared between threads. No method blocks.
#[derive(Default)]
pub(crate) struct Waiters {
    /// The lock is not held while a notice is requested, because the notice may arrive on the same thread.
    queues: Mutex<Queues>,
    next_ticket: AtomicU64,
}

impl Waiters {
    /// Returns a waiter that comes after all present ones. It joins their queues when it first sleeps.
    pub fn create(
        &self,
        client_id: i64,
        keys: &[KeyBytes],
        demand: &Demand,
        waker: Waker,
    ) -> Arc<Waiter> {
        let queues = keys.iter().map(|key| (key.clone(), demand.clone()));
        Arc::new(Waiter {
            ticket: self.next_ticket.fetch_add(1, Relaxed),
            client_id,
            queues: queues.collect(),
            signal: Mutex::default(),
            waker,
        })
    }

    /// Returns the number of clients that wait.
    pub fn count(&self) -> usize {
        self.queues.lock().by_client.len()
    }

    /// Reports that the `nth` key of a waiter has enough items for this many `takers`. Returns true if it is the
    /// waiter's turn, and then also wakes the next takers.
    ///
    /// A waiter of the queue must let all earlier ones go first. A newcomer only has to leave them enough.
    pub fn claim(&self, waiter: &Arc<Waiter>, nth: usize, takers: usize) -> bool {
        let mut queues = self.queues.lock();
        let Some(queue) = queues.by_key.get_mut(&waiter.queues[nth]) else {
            return true;
        };
        let was_queued = queue.remove(waiter.ticket);
        let may_pass = if was_queued { 0 } else { takers - 1 };
        let asleep = queue.asleep.range(..waiter.ticket).map(|(it, _)| it);
        let mut earlier = queue.woken.range(..waiter.ticket).chain(asleep);
        let is_next = queue.len() <= may_pass || earlier.nth(may_pass).is_none();
        // Two waiters that must both hold back would otherwise keep waking each other.
        queue.wake(if is_next { takers - 1 } else { 1 });
        // Its attempt may last a while longer, and later waiters must not pass it meanwhile.
        if was_queued && !is_next {
            queue.asleep.insert(waiter.ticket, waiter.clone());
        }
        is_next
    }

    /// Wakes all other waiters of a waiter's `nth` key.
    pub fn wake_others(&self, waiter: &Waiter, nth: usize) {
        if let Some(queue) = self.queues.lock().by_key.get_mut(&waiter.queues[nth]) {
            queue.remove(waiter.ticket);
            queue.wake(usize::MAX);
        }
    }

    /// Lets a waiter sleep after an attempt, which has one finding for each of its keys.
    pub fn sleep(&self, store: &Store, waiter: &Arc<Waiter>, findings: &[Finding]) {
        let (mut queues, mut requests) = (self.queues.lock(), Vec::new());
        queues.by_client.insert(waiter.client_id, waiter.clone());
        // A change during the attempt is not lost with this signal, because the findings are then out of date.
        waiter.ignore_wake_up();
        for (name, finding) in waiter.queues.iter().zip(findings) {
            let queue = queues.by_key.entry(name.clone()).or_default();
            queue.remove(waiter.ticket);
            if let Finding::Nothing { last_entry, .. } = *finding
                && mem::replace(&mut queue.last_entry, last_entry) != last_entry
            {
                queue.wake(usize::MAX);
            }
            queue.asleep.insert(waiter.ticket, waiter.clone());
            match (*finding, queue.requested) {
                (Finding::Nothing { version, .. }, None) => {
                    queue.requested = Some(version);
                    requests.push((&name.0, version));
                }
                (Finding::Nothing { version, .. }, Some(requested)) if version == requested => (),
                _ => queue.recheck(),
            }
        }
        drop(queues);
        for (key, version) in requests {
            store.bus.request_notice(key, version);
        }
    }

    /// Lets a waiter rest after a failed attempt. One unavailable key must not hold up the queues of its other keys.
    pub fn suspend(&self, waiter: &Arc<Waiter>) {
        let mut queues = self.queues.lock();
        queues.by_client.insert(waiter.client_id, waiter.clone());
        queues.withdraw(waiter);
        waiter.ignore_wake_up();
    }

    /// Removes a waiter whose command has ended.
    pub fn remove(&self, waiter: &Waiter) {
        let mut queues = self.queues.lock();
        queues.by_client.remove(&waiter.client_id);
        queues.withdraw(waiter);
    }

    pub fn on_notice(&self, key: &[u8]) {
        let mut queues = self.queues.lock();
        let from_key = queues.by_key.range_mut((key.into(), Demand::Entries)..);
        for (_, queue) in from_key.take_while(|((other, _), _)| **other == *key) {
            queue.recheck();
        }
    }

    /// Ends the command of a client with this reply. Returns false if the client does not wait.
    pub fn unblock(&self, client_id: i64, reply: Reply) -> bool {
        let waiter = self.queues.lock().by_client.get(&client_id).cloned();
        waiter
            .map(|waiter| waiter.raise(Signal::Unblock(reply)))
            .is_some()
    }

    /// Repeats the requests that a replica may lack, and disconnects all waiters once this node has been unable to
    /// serve for as long as a command keeps trying. Call it several times a second.
    pub fn review(&self, store: &Store) {
        if self.count() == 0 {
            self.queues.lock().unable_since = None;
            return;
        }
        let (is_serving, situation) = (store.serves_clients(), store.situation());
        let now = Instant::now();
        let mut queues = self.queues.lock();
        if is_serving {
            queues.unable_since = None;
        } else if now - *queues.unable_since.get_or_insert(now) >= OPERATION_TIMEOUT {
            let waiters = queues.by_client.values();
            let clients = counted(waiters.len(), "waiting Redis client");
            warn!("disconnecting {clients}, because this node cannot serve");
            waiters.for_each(|waiter| waiter.raise(Signal::Disconnect));
            queues.unable_since = None;
        }
        if let Some((before, at)) = &queues.renewed
            && *before == situation
            && now - *at < NOTICE_RENEWAL
        {
            return;
        }
        queues.renewed = Some((situation, now));
        let mut requests = Vec::new();
        for ((key, _), queue) in &mut queues.by_key {
            match queue.requested {
                Some(version) => requests.push((key.clone(), version)),
                None => queue.recheck(),
            }
        }
        drop(queues);
        for (key, version) in requests {
            store.bus.request_notice(&key, version);
        }
    }
}
