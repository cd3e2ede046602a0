//! `Inbox`: the messages that wait for one subscriber.
//!
//! The messages for a subscribed name form a linked list that all its subscribers share. An inbox holds only its place
//! in each list, so a message takes the same memory however many subscribers it waits for.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, OnceLock};

use crate::base::budget::{Reservation, Waker};
use crate::redis::wire::output::Output;
use crate::redis::wire::reply::{Reply, Resp};
use crate::rpc::stats::CloseReason;
use crate::sys::Mutex;

/// A subscriber is disconnected if a message arrives while this many bytes are waiting for it.
const MAX_WAITING: usize = 32 * 1024 * 1024;

pub(super) const TOO_SLOW: Loss = Loss {
    reason: CloseReason::TooLarge,
    text: "it is a subscriber that has fallen behind by more messages than the node can keep",
};

pub(super) const MISSED: Loss = Loss {
    reason: CloseReason::TimedOut,
    text: "it is a subscriber that may have missed messages from another node",
};

pub(super) const SLOW_PATTERN: Loss = Loss {
    reason: CloseReason::TooLarge,
    text: "it has subscribed to a pattern that takes too long to match",
};

/// Why a subscriber must be disconnected.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Loss {
    pub reason: CloseReason,
    pub text: &'static str,
}

/// A message as its subscribers get it.
pub(crate) struct Message {
    pub(super) items: Vec<Reply>,
    pub(super) size: usize,
    /// The memory of the items, and of the payload, which the messages for several patterns share.
    pub(super) _memory: (Reservation, Option<Arc<Reservation>>),
}

impl Message {
    pub fn add_to(&self, output: &mut Output, resp: Resp) {
        match &self.items[..] {
            // A monitor gets bare lines in both versions of the protocol.
            [line] => line.encode(resp, output),
            items => output.push(items, resp),
        }
    }
}

/// An element of a list of messages.
pub(super) struct Element {
    pub message: Arc<Message>,
    pub list: u64,
    /// The position among the messages of all lists.
    pub number: u64,
    pub next: OnceLock<Arc<Element>>,
}

/// Dropping a long list by recursion would overflow the stack.
impl Drop for Element {
    fn drop(&mut self) {
        let mut next = self.next.take();
        while let Some(mut element) = next.and_then(Arc::into_inner) {
            next = element.next.take();
        }
    }
}

pub(crate) struct Inbox {
    pub(super) client: i64,
    /// The lock is held only to add or take messages.
    waiting: Mutex<Result<Waiting, Loss>>,
    wake: Waker,
}

#[derive(Default)]
struct Waiting {
    /// The first waiting element of each list, by its number.
    heads: BTreeMap<u64, Arc<Element>>,
    /// The number of waiting elements in each list that has any.
    lengths: BTreeMap<u64, usize>,
    bytes: usize,
    /// The messages that the connection is sending, and their size. They stay charged until it takes the next ones.
    sending: (Vec<Arc<Message>>, usize),
}

impl Waiting {
    fn push(&mut self, element: &Arc<Element>) {
        self.bytes += element.message.size;
        let length = self.lengths.entry(element.list).or_default();
        *length += 1;
        if *length == 1 {
            self.heads.insert(element.number, element.clone());
        }
    }

    fn pop(&mut self) -> Option<Arc<Message>> {
        let (_, head) = self.heads.pop_first()?;
        self.bytes -= head.message.size;
        if let Some(length @ 2..) = self.lengths.get_mut(&head.list) {
            *length -= 1;
            let next = head
                .next
                .get()
                .expect("an element is linked before it is pushed");
            self.heads.insert(next.number, next.clone());
        } else {
            self.lengths.remove(&head.list);
        }
        Some(head.message.clone())
    }
}

impl Inbox {
    pub(super) fn new(client: i64, wake: Waker) -> Inbox {
        Inbox {
            client,
            waiting: Mutex::new(Ok(Waiting::default())),
            wake,
        }
    }

    /// Adds the latest element of a list. The inbox must get every element, because it follows the links between them.
    pub(super) fn put(&self, element: &Arc<Element>) {
        let mut guard = self.waiting.lock();
        let Ok(waiting) = guard.as_mut() else {
            return;
        };
        let before = waiting.bytes;
        waiting.push(element);
        drop(guard);
        if before > MAX_WAITING {
            self.close(TOO_SLOW);
        } else if before == 0 {
            (self.wake)();
        }
    }

    /// Drops the waiting messages and all later ones, and makes the connection close.
    pub(super) fn close(&self, loss: Loss) {
        let before = mem::replace(&mut *self.waiting.lock(), Err(loss));
        if before.is_ok() {
            (self.wake)();
        }
    }

    pub fn waiting_bytes(&self) -> Result<usize, Loss> {
        match &*self.waiting.lock() {
            Ok(waiting) => Ok(waiting.bytes),
            Err(loss) => Err(*loss),
        }
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        let waiting = self.waiting.lock();
        waiting
            .as_ref()
            .map_or(0, |waiting| waiting.bytes + waiting.sending.1)
    }

    /// Takes the waiting messages, but no further message once they have `max_bytes`.
    pub fn take(&self, max_bytes: usize) -> Vec<Arc<Message>> {
        let (mut taken, mut bytes) = (Vec::new(), 0);
        if let Ok(waiting) = self.waiting.lock().as_mut() {
            while bytes < max_bytes
                && let Some(message) = waiting.pop()
            {
                bytes += message.size;
                taken.push(message);
            }
            waiting.sending = (taken.clone(), bytes);
        }
        taken
    }
}
