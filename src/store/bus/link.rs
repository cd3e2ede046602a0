//! `Link`: sends the messages for one member in order, with one call at a time.
//!
//! Senders wait for the member's answers, which keeps them from outrunning it. A failed call is repeated.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use log::debug;

use super::members::is_removed;
use crate::base::batches::fitting;
use crate::base::collector::{Collector, Slot};
use crate::diststore::{BusAnswer, BusMessage, TStoreSyncClient};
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
    id: i64,
    /// The lock is never held during a call.
    queue: Mutex<Queue>,
    added: Condvar,
}

#[derive(Default)]
struct Queue {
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
    /// None once the sender has stopped waiting.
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

    /// Fails the letters that have waited this long. The very last stays, so that the member will see the gap.
    fn give_up(&mut self, age: Duration) {
        let mut count = self
            .letters
            .partition_point(|letter| letter.sent.elapsed() >= age);
        if count == self.letters.len()
            && let Some(last) = self.letters.back_mut()
        {
            last.slot = None;
            count -= 1;
        }
        self.remove(count);
    }
}

impl Link {
    pub fn new(view: &Arc<View>, peers: &Arc<Peers>, member: &ProcessId) -> Arc<Link> {
        Arc::new(Link {
            view: Arc::downgrade(view),
            peers: Arc::downgrade(peers),
            member: member.clone(),
            id: random_bits() as i64,
            queue: Mutex::default(),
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
                queue.give_up(Duration::ZERO);
            }
        }
        drop(queue);
        self.added.notify_one();
    }

    fn run(&self) {
        while let Some((first, messages)) = self.next_call() {
            let Some(answers) = self.call(first, &messages) else {
                let mut queue = self.queue.lock();
                queue.has_thread = false;
                return queue.give_up(Duration::ZERO);
            };
            if answers.is_empty() {
                self.queue.lock().give_up(CALL_TIMEOUT);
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

    /// Returns the answers to the first messages, or None if the store has stopped.
    fn call(&self, first: i64, messages: &[Arc<BusMessage>]) -> Option<Vec<BusAnswer>> {
        let (view, peers) = (self.view.upgrade()?, self.peers.upgrade()?);
        if view.is_stopped() {
            return None;
        }
        if is_removed(&view, &self.member) {
            return Some(vec![BusAnswer::new(None, None); messages.len()]);
        }
        let result = peers.bus.call(&self.member.location, |member| {
            let copies = messages.iter().map(|message| BusMessage::clone(message));
            member.deliver(self.member.generation, self.id, first, copies.collect())
        });
        let result = result.inspect_err(|e| debug!("could not pass on messages: {e}"));
        Some(result.unwrap_or_default())
    }

    /// Waits for messages, and returns those for the next call with the number of the first.
    fn next_call(&self) -> Option<(i64, Vec<Arc<BusMessage>>)> {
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
            queue.first,
            letters.map(|letter| letter.message.clone()).collect(),
        ))
    }
}
