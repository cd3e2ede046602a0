//! `Mailbox`: brings messages from other threads to an event loop, and wakes the loop only if it is asleep.

use std::{io, mem};

use crate::sys::{Mutex, Poller};

pub(crate) struct Mailbox<T> {
    /// What the event loop waits on.
    pub poller: Poller,
    /// The lock is held only to add or take messages.
    contents: Mutex<Contents<T>>,
}

struct Contents<T> {
    /// At most a few for each connection.
    messages: Vec<T>,
    is_asleep: bool,
}

impl<T> Mailbox<T> {
    pub fn new() -> io::Result<Mailbox<T>> {
        Ok(Mailbox {
            poller: Poller::new()?,
            contents: Mutex::new(Contents {
                messages: Vec::new(),
                is_asleep: false,
            }),
        })
    }

    pub fn post(&self, message: T) {
        if self.add(message) {
            self.poller.wake();
        }
    }

    /// Adds a message. Returns true if the caller must wake the poller.
    #[must_use]
    pub fn add(&self, message: T) -> bool {
        let mut contents = self.contents.lock();
        contents.messages.push(message);
        mem::take(&mut contents.is_asleep)
    }

    /// Arranges for the next message to wake the poller. Returns false if there are messages already.
    pub fn fall_asleep(&self) -> bool {
        let mut contents = self.contents.lock();
        contents.is_asleep = contents.messages.is_empty();
        contents.is_asleep
    }

    pub fn take(&self) -> Vec<T> {
        let mut contents = self.contents.lock();
        contents.is_asleep = false;
        mem::take(&mut contents.messages)
    }
}
