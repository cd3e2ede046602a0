//! `Board`: the open [announcements](super::announcement) of all members, in the order of their arrival.

use std::sync::Arc;

use super::hub::Hub;
use super::names::unpack;
use crate::store::access::OPERATION_TIMEOUT;
use crate::store::bus::Bus;
use crate::sys::{Instant, Mutex};

/// The longest list of channels in an announcement, in bytes.
pub(super) const MAX_CHANNELS: usize = 4096;

/// The most open announcements. A further announcement counts as abandoned.
const MAX_OPEN: usize = 16 * 1024;

/// The bytes of a name that precede the digest of its key, and the bytes of the whole name.
const ID: usize = 16;
const NAME: usize = 32;

pub(crate) struct Board {
    hub: Arc<Hub>,
    /// The lock is held while the subscribers of an abandoned announcement are disconnected, so that they get no
    /// message of a later announcement.
    open: Mutex<Vec<Open>>,
}

struct Open {
    name: Vec<u8>,
    channels: Vec<u8>,
    since: Instant,
    is_abandoned: bool,
}

/// Counts the announcements for the same key that precede the one at `position`.
fn count_before(open: &[Open], position: usize) -> usize {
    let key = &open[position].name[ID..];
    let has_same_key = |other: &&Open| other.name[ID..] == *key;
    open[..position].iter().filter(has_same_key).count()
}

impl Board {
    pub fn new(hub: &Arc<Hub>) -> Board {
        Board {
            hub: hub.clone(),
            open: Mutex::default(),
        }
    }

    /// Adds an announcement, and [checks](Board::check) it.
    pub fn add(&self, name: &[u8], channels: &[u8]) -> usize {
        let mut open = self.open.lock();
        if open.len() < MAX_OPEN && name.len() == NAME && channels.len() <= MAX_CHANNELS {
            open.push(Open {
                name: name.into(),
                channels: channels.into(),
                since: Instant::now(),
                is_abandoned: false,
            });
        }
        drop(open);
        self.check(name, channels)
    }

    /// Counts the earlier announcements for the same key. If this one is not open, disconnects its subscribers.
    pub fn check(&self, name: &[u8], channels: &[u8]) -> usize {
        self.count_earlier(name).unwrap_or_else(|| {
            self.disconnect(channels);
            0
        })
    }

    /// Returns the number of earlier announcements for the same key, or None if this announcement is not open.
    pub fn count_earlier(&self, name: &[u8]) -> Option<usize> {
        let open = self.open.lock();
        let position = open.iter().position(|other| other.name == name)?;
        Some(count_before(&open, position))
    }

    pub fn end(&self, name: &[u8]) {
        self.open.lock().retain(|other| other.name != name);
        // An abandoned announcement may be next.
        self.abandon_if(|_| false);
    }

    pub fn abandon(&self, name: &[u8], channels: &[u8]) {
        self.check(name, channels);
        self.abandon_if(|open| open.name == name);
    }

    /// Abandons the announcements that are too old, or whose senders have been removed.
    pub fn expire(&self, bus: &Bus) {
        self.abandon_if(|open| {
            let sender = open.name.first_chunk().expect("the name has been checked");
            open.since.elapsed() > OPERATION_TIMEOUT || !bus.has_sender(i64::from_be_bytes(*sender))
        });
    }

    /// Disconnects the subscribers at the point where the missing messages were due. If it did so earlier, they could
    /// return in time to get an older message, and take it for the latest.
    fn abandon_if(&self, is_lost: impl Fn(&Open) -> bool) {
        let (mut open, mut position) = (self.open.lock(), 0);
        while let Some(next) = open.get_mut(position) {
            next.is_abandoned |= is_lost(next);
            if next.is_abandoned && count_before(&open, position) == 0 {
                let abandoned = open.remove(position);
                self.disconnect(&abandoned.channels);
            } else {
                position += 1;
            }
        }
    }

    fn disconnect(&self, channels: &[u8]) {
        if channels.is_empty() {
            self.hub.disconnect_all();
        }
        for channel in unpack(channels) {
            self.hub.disconnect_receivers(channel);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::budget::Budget;
    use crate::redis::pubsub::names::Kind;
    use crate::redis::pubsub::subscriber::Subscriber;

    #[test]
    fn a_subscriber_that_could_get_the_message_before_an_abandoned_one_is_disconnected() {
        let hub = Hub::new(&Budget::new(usize::MAX));
        let board = Board::new(&hub);
        let [first, second] = [1, 2].map(|id| [[id; ID], [0; ID]].concat());
        assert_eq!([board.add(&first, b""), board.add(&second, b"")], [0, 1]);
        board.abandon(&second, b"");
        let mut subscriber = Subscriber::new(&hub, 1, Arc::new(|| ()));
        subscriber.add(Kind::Channel, b"c");
        board.end(&first);
        assert!(subscriber.inbox.waiting_bytes().is_err());
        assert_eq!(board.count_earlier(&second), None);
    }
}
