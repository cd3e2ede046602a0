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

/// The bytes of a name that precede the digest of its key, and the bytes of the longest name.
const ID: usize = 16;
const MAX_NAME: usize = 32;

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
        if open.len() < MAX_OPEN
            && (ID..=MAX_NAME).contains(&name.len())
            && channels.len() <= MAX_CHANNELS
        {
            open.push(Open {
                name: name.into(),
                channels: channels.into(),
                since: Instant::now(),
            });
        }
        drop(open);
        self.check(name, channels)
    }

    /// Returns the number of earlier announcements for the same key. Abandons an announcement that is not open.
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
        let has_same_key = |other: &&Open| name.len() > ID && other.name[ID..] == name[ID..];
        Some(open[..position].iter().filter(has_same_key).count())
    }

    pub fn end(&self, name: &[u8]) {
        self.open.lock().retain(|other| other.name != name);
    }

    pub fn abandon(&self, name: &[u8], channels: &[u8]) {
        self.disconnect(channels);
        self.end(name);
    }

    /// Abandons the announcements that are too old, or whose senders have been removed.
    pub fn expire(&self, bus: &Bus) {
        let is_expired = |open: &mut Open| {
            let sender = open.name.first_chunk().expect("the name has been checked");
            open.since.elapsed() > OPERATION_TIMEOUT || !bus.has_sender(i64::from_be_bytes(*sender))
        };
        for expired in self.open.lock().extract_if(.., is_expired) {
            self.disconnect(&expired.channels);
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
