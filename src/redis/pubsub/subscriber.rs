//! `Subscriber`: the subscriptions of one connection, and their limits.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::hub::{Hub, OVERHEAD};
use super::inbox::Inbox;
use super::names::Kind;
use crate::base::budget::{Reservation, Waker};
use crate::node::redis_errors::Refusal;
use crate::redis::wire::reply::Reply;

/// The most bytes that the subscriptions of one connection may take.
const MAX_SUBSCRIBED: usize = 64 * 1024 * 1024;

/// The memory that a subscription takes in the maps, in addition to its name.
const SUBSCRIPTION: usize = 224;

/// A connection may always have this many bytes of subscriptions.
const FEW_SUBSCRIBED: usize = 1024;

/// The subscriptions of one connection. They end when it is dropped.
pub(crate) struct Subscriber {
    hub: Arc<Hub>,
    pub inbox: Arc<Inbox>,
    /// The names of each kind.
    names: [BTreeSet<Arc<[u8]>>; 4],
    bytes: usize,
    memory: Reservation,
}

fn memory_of(text: &[u8]) -> usize {
    SUBSCRIPTION + text.len()
}

impl Subscriber {
    pub fn new(hub: &Arc<Hub>, client: i64, wake: Waker) -> Subscriber {
        Subscriber {
            hub: hub.clone(),
            inbox: Arc::new(Inbox::new(client, wake)),
            names: Default::default(),
            bytes: 0,
            memory: hub.messages.budget().open(Duration::ZERO),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns the number of subscriptions that the replies about this kind report.
    pub fn count(&self, kind: Kind) -> usize {
        let [channels, patterns, ..] = self.counts();
        match kind {
            Kind::Channel | Kind::Pattern => channels + patterns,
            Kind::Shard | Kind::Monitor => self.names[kind as usize].len(),
        }
    }

    /// Returns the number of subscriptions of each kind.
    pub fn counts(&self) -> [usize; 4] {
        self.names.each_ref().map(BTreeSet::len)
    }

    pub fn only_monitors(&self) -> bool {
        self.counts() == [0, 0, 0, 1]
    }

    /// Returns the channels or patterns of one kind.
    pub fn all(&self, kind: Kind) -> Vec<Vec<u8>> {
        self.names[kind as usize]
            .iter()
            .map(|name| name[1..].to_vec())
            .collect()
    }

    pub fn check_room(&self, texts: &[&[u8]]) -> Result<(), Reply> {
        let sizes = texts.iter().map(|text| text.len() + OVERHEAD);
        let bytes = self.bytes + sizes.sum::<usize>();
        if bytes > MAX_SUBSCRIBED {
            return Err(Reply::refused(
                Refusal::OverLimit,
                format!(
                    "the subscriptions of a connection may take at most {MAX_SUBSCRIBED} bytes"
                ),
            ));
        }
        // The rest of the budget is left for the messages.
        let max = self.memory.budget().claim_with_loan() / 4 * 3;
        let more: usize = texts.iter().map(|text| memory_of(text)).sum();
        if bytes > FEW_SUBSCRIBED && self.hub.subscribed.load(Relaxed) + more > max {
            return Err(Reply::refused(
                Refusal::OverLimit,
                format!(
                    "the subscriptions at this node may take at most {max} bytes; see --max-work-memory"
                ),
            ));
        }
        Ok(())
    }

    fn set_memory(&mut self, bytes: usize) {
        let change = bytes.wrapping_sub(self.memory.bytes());
        self.hub.subscribed.fetch_add(change, Relaxed);
        self.memory.set(bytes);
    }

    pub fn add(&mut self, kind: Kind, text: &[u8]) {
        let (name, names) = (kind.name(text), &mut self.names[kind as usize]);
        if !names.contains(&name[..]) {
            names.insert(self.hub.add(name.into(), &self.inbox));
            self.bytes += text.len() + OVERHEAD;
            self.set_memory(self.memory.bytes() + memory_of(text));
        }
    }

    /// Ends a subscription. Its waiting messages must be taken before it is made again.
    pub fn remove(&mut self, kind: Kind, text: &[u8]) {
        if let Some(name) = self.names[kind as usize].take(&kind.name(text)[..]) {
            self.bytes -= text.len() + OVERHEAD;
            self.set_memory(self.memory.bytes() - memory_of(text));
            self.hub.remove(&name, self.inbox.client);
        }
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.set_memory(0);
        for name in self.names.iter().flatten() {
            self.hub.remove(name, self.inbox.client);
        }
    }
}
