//! `Link`: sends the messages for one member in order, with one call at a time.
//!
//! Senders wait for the member's answers, which keeps them from outrunning it. Once a call has failed, nobody waits
//! until a call succeeds again. The messages are kept for a while, so a member that only paused still gets them.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use log::debug;

use crate::base::batches::fitting;
use crate::base::collector::{Collector, Slot};
use crate::diststore::{BusAnswer, BusMessage, TStoreSyncClient};
use crate::protocol::placement::ProcessId;
use crate::protocol::types::CALL_TIMEOUT;
use crate::store::cluster::peers::Peers;
use crate::sys::{Condvar, Instant, Mutex, random_bits, thread};

/// The most bytes in one call, unless a single message is larger.
const MAX_CALL: usize = 256 * 1024;

/// The most bytes that are kept for a member that does not answer.
const MAX_BACKLOG: usize = 32 * 1024 * 1024;

/// The bytes that a queued message takes in addition to its name and body.
const OVERHEAD: usize = 128;

/// The pause after a failed call.
const RETRY: Duration = Duration::from_millis(50);

/// How long the link's thread waits for messages before it exits.
const MAX_IDLE: Duration = Duration::from_secs(1);

/// The answers to some messages, each with the position of its message. A member that fails has none.
pub(crate) type Answers = Collector<(usize, BusAnswer)>;

pub(super) struct Link {
    /// The reference is weak, because the link's thread can outlive the store.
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
    bytes: usize,
    is_failing: bool,
    has_thread: bool,
}

struct Letter {
    message: Arc<BusMessage>,
    sent: Instant,
    /// The message's position among the messages of its sender.
    index: usize,
    /// None if the sender does not wait for the answer.
    slot: Option<Slot<(usize, BusAnswer)>>,
}

impl Letter {
    fn size(&self) -> usize {
        self.message.name.len() + self.message.body.len() + OVERHEAD
    }
}

impl Queue {
    fn remove(&mut self, count: usize) -> Vec<Letter> {
        let letters: Vec<Letter> = self.letters.drain(..count).collect();
        self.first += count as i64;
        self.bytes -= letters.iter().map(Letter::size).sum::<usize>();
        letters
    }

    /// Releases the senders, and drops the messages that have become too old.
    fn on_failure(&mut self) {
        self.is_failing = true;
        self.letters
            .iter_mut()
            .for_each(|letter| letter.slot = None);
        self.remove(
            self.letters
                .partition_point(|letter| letter.sent.elapsed() > CALL_TIMEOUT),
        );
    }
}

impl Link {
    pub fn new(peers: &Arc<Peers>, member: &ProcessId) -> Arc<Link> {
        Arc::new(Link {
            peers: Arc::downgrade(peers),
            member: member.clone(),
            id: random_bits() as i64,
            queue: Mutex::default(),
            added: Condvar::new(),
        })
    }

    pub fn send(self: Arc<Self>, messages: &[Arc<BusMessage>], answers: &Answers) {
        let (mut queue, now) = (self.queue.lock(), Instant::now());
        for (index, message) in messages.iter().enumerate() {
            if queue.is_failing && queue.bytes > MAX_BACKLOG {
                break;
            }
            let slot = (!queue.is_failing).then(|| answers.add_slot());
            let letter = Letter {
                message: message.clone(),
                sent: now,
                index,
                slot,
            };
            queue.bytes += letter.size();
            queue.letters.push_back(letter);
        }
        if !queue.has_thread {
            let (link, thread) = (self.clone(), thread::Builder::new().name("bus".into()));
            queue.has_thread = thread.spawn(move || link.run()).is_ok();
            if !queue.has_thread {
                queue.on_failure();
            }
        }
        drop(queue);
        self.added.notify_one();
    }

    fn run(&self) {
        while let Some((first, messages)) = self.next_call() {
            let Some(peers) = self.peers.upgrade() else {
                return;
            };
            let copies = || {
                messages
                    .iter()
                    .map(|message| BusMessage::clone(message))
                    .collect()
            };
            let result = peers.bus.call(&self.member.location, |member| {
                member.deliver(self.member.generation, self.id, first, copies())
            });
            drop(peers);
            let answers = result
                .inspect_err(|e| debug!("could not pass on messages: {e}"))
                .unwrap_or_default();
            if answers.is_empty() {
                self.queue.lock().on_failure();
                thread::sleep(RETRY);
                continue;
            }
            let mut queue = self.queue.lock();
            queue.is_failing = false;
            let letters = queue.remove(answers.len().min(messages.len()));
            drop(queue);
            for (letter, answer) in letters.into_iter().zip(answers) {
                if let Some(slot) = letter.slot {
                    slot.fill(Some((letter.index, answer)));
                }
            }
        }
    }

    /// Waits for messages, and returns those for the next call with the number of the first.
    fn next_call(&self) -> Option<(i64, Vec<Arc<BusMessage>>)> {
        let mut queue = self.queue.lock();
        self.added
            .wait_while_for(&mut queue, |queue| queue.letters.is_empty(), MAX_IDLE);
        if queue.letters.is_empty() {
            (queue.has_thread, queue.is_failing) = (false, false);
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
