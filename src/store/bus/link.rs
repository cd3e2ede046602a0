//! `Link`: sends the messages for one member in order, with one call at a time.
//!
//! Senders wait for the member's answers, which keeps them from outrunning it. A failed call is repeated.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use log::debug;

use super::members::{is_in_contact, is_removed};
use crate::base::batches::fitting;
use crate::base::collector::{Collector, Slot};
use crate::diststore::{BusAnswer, BusMessage, BusTopic, TStoreSyncClient};
use crate::protocol::placement::ProcessId;
use crate::protocol::types::CALL_TIMEOUT;
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::sys::{Condvar, Instant, Mutex, random_bits, thread};

/// The most bytes in one call, unless a single message is larger.
const MAX_CALL: usize = 256 * 1024;

/// The bytes that a queued message takes in addition to its name and body.
const OVERHEAD: usize = 128;

/// The pause after a failed call.
const RETRY: Duration = Duration::from_millis(50);

/// How long the link's thread waits for messages before it exits.
const MAX_IDLE: Duration = Duration::from_secs(1);

pub(super) struct Link {
    /// The references are weak, because the link's thread can outlive the store.
    view: Weak<View>,
    peers: Weak<Peers>,
    member: ProcessId,
    /// The lock is never held during a call.
    queue: Mutex<Queue>,
    added: Condvar,
}

#[derive(Default)]
struct Queue {
    /// Names the sequence in which the letters are numbered.
    id: i64,
    letters: VecDeque<Letter>,
    /// The number of the first letter.
    first: i64,
    has_thread: bool,
}

struct Letter {
    message: Arc<BusMessage>,
    sent: Instant,
    /// The message's position among the messages of its sender.
    index: usize,
    /// None if the letter only shows a gap to the member.
    slot: Option<Slot<(usize, BusAnswer)>>,
}

impl Letter {
    fn size(&self) -> usize {
        self.message.name.len() + self.message.body.len() + OVERHEAD
    }
}

impl Queue {
    fn remove(&mut self, count: usize) -> Vec<Letter> {
        self.first += count as i64;
        self.letters.drain(..count).collect()
    }

    fn is_overdue(&self) -> bool {
        let oldest = self.letters.iter().find(|letter| letter.slot.is_some());
        oldest.is_some_and(|letter| letter.sent.elapsed() >= CALL_TIMEOUT)
    }

    /// Fails all letters. If the member thereby misses publications, it will see a gap in the numbers.
    ///
    /// A sender that is out of contact is like one that has died: no member has missed anything that it acknowledged.
    fn give_up(&mut self, is_in_contact: bool) {
        let is_missed = |letter: &Letter| {
            letter.slot.is_none() || (is_in_contact && letter.message.topic == BusTopic::PUBLISH)
        };
        if self.remove(self.letters.len()).iter().any(is_missed) {
            let harmless = BusMessage::new(BusTopic::COUNT_SUBSCRIBERS, Vec::new(), Vec::new());
            self.letters.push_back(Letter {
                message: Arc::new(harmless),
                sent: Instant::now(),
                index: 0,
                slot: None,
            });
        } else {
            (self.id, self.first) = (random_bits() as i64, 0);
        }
    }
}

impl Link {
    pub fn new(view: &Arc<View>, peers: &Arc<Peers>, member: &ProcessId) -> Arc<Link> {
        Arc::new(Link {
            view: Arc::downgrade(view),
            peers: Arc::downgrade(peers),
            member: member.clone(),
            queue: Mutex::new(Queue {
                id: random_bits() as i64,
                ..Queue::default()
            }),
            added: Condvar::new(),
        })
    }

    pub fn send(
        self: Arc<Self>,
        messages: &[Arc<BusMessage>],
        answers: &Collector<(usize, BusAnswer)>,
    ) {
        let (mut queue, now) = (self.queue.lock(), Instant::now());
        for (index, message) in messages.iter().enumerate() {
            let letter = Letter {
                message: message.clone(),
                sent: now,
                index,
                slot: Some(answers.add_slot()),
            };
            queue.letters.push_back(letter);
        }
        if !queue.has_thread {
            let (link, thread) = (self.clone(), thread::Builder::new().name("bus".into()));
            queue.has_thread = thread.spawn(move || link.run()).is_ok();
            if !queue.has_thread {
                queue.give_up(self.is_in_contact());
            }
        }
        drop(queue);
        self.added.notify_one();
    }

    fn run(&self) {
        while let Some((id, first, messages)) = self.next_call() {
            let Some(answers) = self.call(id, first, &messages) else {
                let mut queue = self.queue.lock();
                queue.has_thread = false;
                return queue.letters.clear();
            };
            if answers.is_empty() {
                let mut queue = self.queue.lock();
                if queue.is_overdue() {
                    queue.give_up(self.is_in_contact());
                }
                drop(queue);
                thread::sleep(RETRY);
            }
            let letters = self.queue.lock().remove(answers.len().min(messages.len()));
            for (letter, answer) in letters.into_iter().zip(answers) {
                if let Some(slot) = letter.slot {
                    slot.fill(Some((letter.index, answer)));
                }
            }
        }
    }

    fn is_in_contact(&self) -> bool {
        let view = self.view.upgrade();
        view.is_some_and(|view| is_in_contact(&view, &view.routing()))
    }

    /// Returns the answers to the first messages, or None if the store has stopped.
    fn call(&self, id: i64, first: i64, messages: &[Arc<BusMessage>]) -> Option<Vec<BusAnswer>> {
        let (view, peers) = (self.view.upgrade()?, self.peers.upgrade()?);
        if view.is_stopped() {
            return None;
        }
        if is_removed(&view, &self.member) {
            return Some(vec![BusAnswer::new(None, None); messages.len()]);
        }
        let result = peers.bus.call(&self.member.location, |member| {
            let copies = messages.iter().map(|message| BusMessage::clone(message));
            member.deliver(self.member.generation, id, first, copies.collect())
        });
        if let Err(error) = &result {
            debug!("could not pass on messages: {error}");
            // Senders wait for the member's removal, which comes sooner if a service needs the member.
            if error.is_unreachable() {
                view.node.report_unreachable(&self.member.location, error);
            }
        }
        Some(result.unwrap_or_default())
    }

    /// Waits for messages, and returns those for the next call with their sequence and the number of the first.
    fn next_call(&self) -> Option<(i64, i64, Vec<Arc<BusMessage>>)> {
        let mut queue = self.queue.lock();
        self.added
            .wait_while_for(&mut queue, |queue| queue.letters.is_empty(), MAX_IDLE);
        if queue.letters.is_empty() {
            queue.has_thread = false;
            queue.letters.shrink_to_fit();
            return None;
        }
        let count = fitting(queue.letters.iter().map(Letter::size), MAX_CALL);
        let letters = queue.letters.iter().take(count);
        Some((
            queue.id,
            queue.first,
            letters.map(|letter| letter.message.clone()).collect(),
        ))
    }
}
