//! `Hub`: the subscriptions of this node's connections, and the messages that wait for them.
//!
//! A message cannot wait for memory, because it may come from another node. When the subscribers' budget runs out, the
//! subscribers that are furthest behind are disconnected instead.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use smallvec::SmallVec;

use super::inbox::{Element, Inbox, MISSED, Message, SLOW_PATTERN, TOO_SLOW};
use super::names::{Kind, pack};
use crate::base::budget::{Budget, Reservation};
use crate::redis::wire::glob::Matcher;
use crate::redis::wire::reply::Reply;
use crate::store::Value;
use crate::sys::Mutex;

/// The bytes that a waiting message or a subscription counts for in addition to its text.
pub(super) const OVERHEAD: usize = 64;

const MONITOR: &[u8] = &[Kind::Monitor as u8];

pub(crate) struct Hub {
    /// The account of all messages.
    pub(super) messages: Reservation,
    /// The memory that all subscriptions take.
    pub(super) subscribed: AtomicUsize,
    /// Numbers the lists of messages and their elements.
    last_number: AtomicU64,
    /// Spares every command the lock while nobody runs `MONITOR`.
    has_monitors: AtomicBool,
    /// The lock is held while a message is put into the inboxes.
    subscriptions: Mutex<BTreeMap<Arc<[u8]>, Audience>>,
}

/// The subscribers of one name.
struct Audience {
    /// Sorted by the ids of their clients.
    inboxes: SmallVec<Arc<Inbox>, 1>,
    list: u64,
    last: Weak<Element>,
}

impl Audience {
    fn position_of(&self, client: i64) -> usize {
        self.inboxes.partition_point(|inbox| inbox.client < client)
    }

    fn deliver(&mut self, message: Message, number: u64) {
        let element = Arc::new(Element {
            message: Arc::new(message),
            list: self.list,
            number,
            next: OnceLock::new(),
        });
        if let Some(last) = self.last.upgrade() {
            last.next.get_or_init(|| element.clone());
        }
        self.last = Arc::downgrade(&element);
        self.inboxes.iter().for_each(|inbox| inbox.put(&element));
    }
}

impl Hub {
    pub fn new(budget: &Arc<Budget>) -> Arc<Hub> {
        Arc::new(Hub {
            messages: budget.open(Duration::ZERO),
            subscribed: AtomicUsize::new(0),
            last_number: AtomicU64::new(0),
            has_monitors: AtomicBool::new(false),
            subscriptions: Mutex::default(),
        })
    }

    fn reserve(&self, bytes: usize) -> Reservation {
        let mut memory = self.messages.sibling();
        memory.set(bytes);
        memory
    }

    /// Disconnects the subscribers that are furthest behind, until the budget has room for another message.
    fn make_room(&self) {
        let budget = self.messages.budget();
        // Subscriptions can outlast the loan that has admitted them. The messages keep their share nevertheless.
        let least = self.subscribed.load(Relaxed) + budget.claim() / 4;
        let limit = budget.claim_with_loan().max(least);
        if budget.used() <= limit {
            return;
        }
        let mut inboxes = Vec::from_iter(
            self.inboxes(|_| true)
                .map(|inbox| (inbox.unsent_bytes(), inbox)),
        );
        inboxes.sort_by_key(|(bytes, _)| *bytes);
        while budget.used() > limit
            && let Some((1.., inbox)) = inboxes.pop()
        {
            inbox.close(TOO_SLOW);
        }
    }

    /// Delivers a message to the channel with this name, and returns the number of receivers.
    pub fn publish(&self, name: &[u8], payload: &[u8]) -> usize {
        self.make_room();
        let mut shared = None;
        self.visit_receivers(name, |subscribed, audience| {
            let mut items = match subscribed[0] {
                kind if kind == Kind::Channel as u8 => vec![Reply::string("message")],
                kind if kind == Kind::Shard as u8 => vec![Reply::string("smessage")],
                _ => vec![
                    Reply::string("pmessage"),
                    Reply::Bytes(subscribed[1..].into()),
                ],
            };
            let (value, payload_memory) = shared.get_or_insert_with(|| {
                (
                    Value::of(&[], payload),
                    Arc::new(self.reserve(payload.len())),
                )
            });
            items.extend([
                Reply::Bytes(name[1..].into()),
                Reply::value(Some(value.clone())),
            ]);
            let size = OVERHEAD + items.iter().map(Reply::stored_bytes).sum::<usize>();
            let own =
                size_of::<(Message, Element)>() + size_of_val(&items[..]) + size - payload.len();
            let message = Message {
                items,
                size,
                _memory: (self.reserve(own), Some(payload_memory.clone())),
            };
            audience.deliver(message, self.last_number.fetch_add(1, Relaxed));
        })
    }

    pub fn has_monitors(&self) -> bool {
        self.has_monitors.load(Relaxed)
    }

    pub fn tell_monitors(&self, line: &str) {
        self.make_room();
        let size = OVERHEAD + line.len();
        self.visit_receivers(MONITOR, |_, audience| {
            let message = Message {
                items: vec![Reply::Status(line.to_owned().into())],
                size,
                _memory: (
                    self.reserve(size_of::<(Message, Element, Reply)>() + size),
                    None,
                ),
            };
            audience.deliver(message, self.last_number.fetch_add(1, Relaxed));
        });
    }

    /// Disconnects all subscribers that get messages from other nodes.
    pub fn disconnect_all(&self) {
        self.inboxes(|name| name != MONITOR)
            .for_each(|inbox| inbox.close(MISSED));
    }

    /// Disconnects the subscribers that get the messages of a channel.
    pub fn disconnect_receivers(&self, name: &[u8]) {
        self.visit_receivers(name, |_, audience| {
            audience
                .inboxes
                .iter()
                .for_each(|inbox| inbox.close(MISSED))
        });
    }

    pub fn count_receivers(&self, name: &[u8]) -> usize {
        self.visit_receivers(name, |_, _| ())
    }

    pub fn count_subscribers(&self, name: &[u8]) -> usize {
        self.subscriptions
            .lock()
            .get(name)
            .map_or(0, |audience| audience.inboxes.len())
    }

    /// Returns the number of names that match a pattern, and a list of as many as fit into `max_bytes`.
    pub fn list(&self, pattern: &[u8], max_bytes: usize) -> (usize, Vec<u8>) {
        let (mut count, mut packed) = (0, Vec::new());
        let mut matcher = Matcher::new(pattern);
        for name in self.subscriptions.lock().keys() {
            let Ok(is_match) = matcher.matches(name) else {
                // A list that is shorter than its count tells the caller that it is incomplete.
                return (count + 1, packed);
            };
            if is_match {
                count += 1;
                pack(name, &mut packed, max_bytes);
            }
        }
        (count, packed)
    }

    /// Visits the subscriptions that get the messages of a channel, and returns the number of their inboxes.
    fn visit_receivers(&self, name: &[u8], mut visit: impl FnMut(&[u8], &mut Audience)) -> usize {
        let (mut subscriptions, mut count) = (self.subscriptions.lock(), 0);
        if let Some(audience) = subscriptions.get_mut(name) {
            visit(name, audience);
            count += audience.inboxes.len();
        }
        let Some(channel) = name.strip_prefix(&[Kind::Channel as u8]) else {
            return count;
        };
        let (first, end) = ([Kind::Pattern as u8], [Kind::Shard as u8]);
        let patterns = (Bound::Included(&first[..]), Bound::Excluded(&end[..]));
        for (pattern, audience) in subscriptions.range_mut::<[u8], _>(patterns) {
            match Matcher::new(&pattern[1..]).matches(channel) {
                Ok(true) => {
                    visit(pattern, audience);
                    count += audience.inboxes.len();
                }
                Ok(false) => (),
                Err(_) => audience
                    .inboxes
                    .iter()
                    .for_each(|inbox| inbox.close(SLOW_PATTERN)),
            }
        }
        count
    }

    /// Returns the inboxes that subscribe to any wanted name.
    fn inboxes(&self, is_wanted: fn(&[u8]) -> bool) -> impl Iterator<Item = Arc<Inbox>> {
        let subscriptions = self.subscriptions.lock();
        let all = subscriptions
            .iter()
            .filter(|(name, _)| is_wanted(name))
            .flat_map(|(_, audience)| &audience.inboxes);
        BTreeMap::from_iter(all.map(|inbox| (inbox.client, inbox.clone()))).into_values()
    }

    /// Returns each client with each name that it has subscribed to. Monitors concern only this node.
    pub fn subscriptions(&self) -> Vec<(i64, Vec<u8>)> {
        let (subscriptions, mut all) = (self.subscriptions.lock(), Vec::new());
        for (name, audience) in subscriptions.iter().filter(|(name, _)| ***name != *MONITOR) {
            all.extend(
                audience
                    .inboxes
                    .iter()
                    .map(|inbox| (inbox.client, name.to_vec())),
            );
        }
        all
    }

    /// Adds a subscription, and returns the copy of its name that all subscribers share.
    pub(super) fn add(&self, name: Arc<[u8]>, inbox: &Arc<Inbox>) -> Arc<[u8]> {
        let mut subscriptions = self.subscriptions.lock();
        if *name == *MONITOR {
            self.has_monitors.store(true, Relaxed);
        }
        let entry = subscriptions.entry(name);
        let name = entry.key().clone();
        let audience = entry.or_insert_with(|| Audience {
            inboxes: SmallVec::new(),
            list: self.last_number.fetch_add(1, Relaxed),
            last: Weak::new(),
        });
        let position = audience.position_of(inbox.client);
        audience.inboxes.insert(position, inbox.clone());
        name
    }

    pub(super) fn remove(&self, name: &[u8], client: i64) {
        let mut subscriptions = self.subscriptions.lock();
        if let Some(audience) = subscriptions.get_mut(name) {
            audience.inboxes.remove(audience.position_of(client));
            if audience.inboxes.is_empty() {
                subscriptions.remove(name);
                if name == MONITOR {
                    self.has_monitors.store(false, Relaxed);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::pubsub::subscriber::Subscriber;

    #[test]
    fn messages_can_wait_beside_subscriptions_whose_loan_has_ended() {
        let budget = Budget::new(1 << 20);
        let hub = Hub::new(&budget);
        let mut subscriber = Subscriber::new(&hub, 1, Arc::new(|| ()));
        let (channel, payload) = (vec![b'c'; 1 << 20], [0; 1000]);
        assert!(subscriber.check_room(&[&channel]).is_err());
        budget.lend(2 << 20);
        assert!(subscriber.check_room(&[&channel]).is_ok());
        subscriber.add(Kind::Channel, &channel);
        subscriber.add(Kind::Channel, b"c");
        budget.lend(0);
        for is_connected in [true, false] {
            for _ in 0..120 {
                hub.publish(&Kind::Channel.name(b"c"), &payload);
            }
            assert_eq!(subscriber.inbox.waiting_bytes().is_ok(), is_connected);
        }
    }
}
