//! `Announcement`: ties messages to the write with which they are published.
//!
//! ```text
//! read the key -> ANNOUNCE -> conditional write -> CHECK until first -> PUBLISH, END
//! ```
//!
//! **Order.** All members have an announcement before its write is made. The key's next writer must first read the
//! result, so it announces later. Every member therefore has the announcements of the successful writes in the order of
//! the writes, and a sender publishes once its announcement is the first everywhere. A sender whose write has failed
//! waits for nobody, so no wait is circular.
//!
//! **Loss.** If a sender dies, or cannot tell whether its write has happened, its messages never come. Each member's
//! `Board` then disconnects the subscribers of the announced channels.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use md5::{Digest, Md5};

use super::board::MAX_CHANNELS;
use super::broadcast;
use super::names::pack;
use crate::diststore::{BusMessage, BusTopic};
use crate::redis::wire::reply::Reply;
use crate::store::access::OPERATION_TIMEOUT;
use crate::store::thrift_port::StoreHandler;
use crate::sys::{Instant, random_bits, thread};

/// The first and the longest pause while earlier announcements are open.
const FIRST_PAUSE: Duration = Duration::from_micros(100);
const MAX_PAUSE: Duration = Duration::from_millis(20);

/// An open announcement of this node. Dropping it abandons it.
pub(crate) struct Announcement {
    store: StoreHandler,
    name: Vec<u8>,
    channels: Vec<u8>,
    is_first: bool,
    /// What the members are told when this is dropped.
    on_drop: Option<BusTopic>,
}

impl Announcement {
    /// Announces to all members the messages that go with a write of `key`. Blocks.
    pub fn open(
        store: &StoreHandler,
        key: &[u8],
        messages: &[Arc<BusMessage>],
    ) -> Result<Announcement, Reply> {
        let mut name = [store.bus.generation(), random_bits() as i64]
            .map(i64::to_be_bytes)
            .concat();
        name.extend(Md5::digest(key).as_slice());
        let mut channels = Vec::new();
        let distinct = BTreeSet::from_iter(messages.iter().map(|message| &message.name));
        if !distinct
            .iter()
            .all(|channel| pack(channel, &mut channels, MAX_CHANNELS))
        {
            // An empty list stands for any channel.
            channels.clear();
        }
        let mut announcement = Announcement {
            store: store.clone(),
            name,
            channels,
            is_first: false,
            on_drop: Some(BusTopic::END_ANNOUNCEMENT),
        };
        announcement.ask_if_first(BusTopic::ANNOUNCE)?;
        announcement.on_drop = Some(BusTopic::ABANDON_ANNOUNCEMENT);
        Ok(announcement)
    }

    /// Ends the announcement of a write that has certainly not happened. Blocks.
    pub fn withdraw(mut self) {
        // A brief loss of contact should not leave the announcement to expire.
        let _ = self.store.bus.wait_for_contact();
        self.on_drop = Some(BusTopic::END_ANNOUNCEMENT);
    }

    /// Publishes the messages once the key's earlier writers have published. Returns the number of receivers of each
    /// message, or None if a member may lack them. Blocks.
    pub fn publish(mut self, messages: &[Arc<BusMessage>]) -> Option<Vec<i64>> {
        // Earlier announcements expire long before this deadline, except at a node that is leaving.
        let deadline = Instant::now() + 2 * OPERATION_TIMEOUT;
        let mut pause = Duration::ZERO;
        while !self.is_first {
            if Instant::now() >= deadline {
                return None;
            }
            thread::sleep(pause);
            self.ask_if_first(BusTopic::CHECK_ANNOUNCEMENT).ok()?;
            pause = (2 * pause).clamp(FIRST_PAUSE, MAX_PAUSE);
        }
        // Where the announcement has expired, later messages may have passed. The check disconnects those who got them.
        let check = [self.message(BusTopic::CHECK_ANNOUNCEMENT)];
        let end = [self.message(BusTopic::END_ANNOUNCEMENT)];
        let counts = broadcast::count(&self.store.bus, &[&check, messages, &end].concat()).ok()?;
        self.on_drop = None;
        Some(counts[1..=messages.len()].to_vec())
    }

    fn ask_if_first(&mut self, topic: BusTopic) -> Result<(), Reply> {
        self.is_first = broadcast::count(&self.store.bus, &[self.message(topic)])? == [0];
        Ok(())
    }

    fn message(&self, topic: BusTopic) -> Arc<BusMessage> {
        broadcast::message(topic, &self.name, &self.channels)
    }
}

impl Drop for Announcement {
    fn drop(&mut self) {
        // If this cannot be sent, the announcement expires.
        if let Some(topic) = self.on_drop {
            self.store.bus.try_send(&[self.message(topic)]);
        }
    }
}
