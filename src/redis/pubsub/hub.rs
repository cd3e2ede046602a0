//! `Hub`: the subscriptions of this node's connections, and the messages that wait for them.
//!
//! A message cannot wait for memory, because it may come from another node. When the subscribers' budget runs out, the
//! subscribers that are furthest behind are disconnected instead.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use crate::base::budget::{Budget, Reservation, Waker};
use crate::redis::wire::glob;
use crate::redis::wire::reply::Reply;
use crate::store::Value;
use crate::sys::Mutex;

/// A subscriber is disconnected if a message arrives while this many bytes are waiting for it.
const MAX_WAITING: usize = 32 * 1024 * 1024;

/// The most bytes that the subscriptions of one connection may take.
const MAX_SUBSCRIBED: usize = 64 * 1024 * 1024;

/// The bytes that a waiting message or a subscription counts for in addition to its text.
const OVERHEAD: usize = 64;

/// The memory that a subscription takes in the maps, in addition to two copies of its name.
const SUBSCRIPTION: usize = 384;

/// A connection may always have this many bytes of subscriptions.
const FEW_SUBSCRIBED: usize = 1024;

/// The kinds of subscription. A *name* is the byte of its kind followed by a channel or a pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Channel = 0,
    Pattern = 1,
    /// A channel of `SSUBSCRIBE` and `SPUBLISH`. No pattern matches it.
    Shard = 2,
}

impl Kind {
    pub fn name(self, text: &[u8]) -> Vec<u8> {
        [&[self as u8], text].concat()
    }
}

/// A message as its subscribers get it.
pub(crate) struct Message {
    pub items: Vec<Reply>,
    /// The memory of the items, and of the payload, which the messages for several patterns share.
    _memory: (Reservation, Arc<Reservation>),
}

type Push = Arc<Message>;

pub(crate) struct Hub {
    /// The account of all messages.
    messages: Reservation,
    /// The memory that all subscriptions take.
    subscribed: AtomicUsize,
    /// The inboxes for each name, by the ids of their clients. The lock is held while a message is put into them.
    subscriptions: Mutex<BTreeMap<Vec<u8>, Inboxes>>,
}

type Inboxes = BTreeMap<i64, Arc<Inbox>>;

struct Inbox {
    /// None once the limit has been exceeded. The lock is held only to add or take a message.
    waiting: Mutex<Option<Waiting>>,
    wake: Waker,
}

#[derive(Default)]
struct Waiting {
    /// Each message with its size.
    messages: VecDeque<(Push, usize)>,
    bytes: usize,
    /// The messages that the connection is sending, and their size. They stay charged until it takes the next ones.
    sending: (Vec<Push>, usize),
}

impl Inbox {
    fn unsent_bytes(&self) -> usize {
        let waiting = self.waiting.lock();
        waiting
            .as_ref()
            .map_or(0, |waiting| waiting.bytes + waiting.sending.1)
    }

    fn put(&self, push: &Push, size: usize) {
        let mut guard = self.waiting.lock();
        match guard.as_mut() {
            None => return,
            Some(waiting) if waiting.bytes > MAX_WAITING => *guard = None,
            Some(waiting) => {
                waiting.bytes += size;
                waiting.messages.push_back((push.clone(), size));
                if waiting.messages.len() > 1 {
                    return;
                }
            }
        }
        drop(guard);
        (self.wake)();
    }
}

impl Hub {
    pub fn new(budget: &Arc<Budget>) -> Arc<Hub> {
        Arc::new(Hub {
            messages: budget.open(Duration::ZERO),
            subscribed: AtomicUsize::new(0),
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
        if budget.used() <= budget.claim() {
            return;
        }
        let subscriptions = self.subscriptions.lock();
        let by_client = BTreeMap::from_iter(subscriptions.values().flatten());
        let mut inboxes = Vec::from_iter(
            by_client
                .into_values()
                .map(|inbox| (inbox.unsent_bytes(), inbox)),
        );
        inboxes.sort_by_key(|(bytes, _)| *bytes);
        while budget.used() > budget.claim()
            && let Some((1.., inbox)) = inboxes.pop()
        {
            *inbox.waiting.lock() = None;
            (inbox.wake)();
        }
    }

    /// Delivers a message to the channel with this name, and returns the number of receivers.
    pub fn publish(&self, name: &[u8], payload: &[u8]) -> usize {
        self.make_room();
        let mut shared = None;
        self.visit_receivers(name, |subscribed, inboxes| {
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
            // A queue can be twice as large as its contents.
            let places = 2 * inboxes.len() * size_of::<(Push, usize)>();
            let own = size_of::<Message>() + size_of_val(&items[..]) + size - payload.len();
            let push = Arc::new(Message {
                items,
                _memory: (self.reserve(own + places), payload_memory.clone()),
            });
            inboxes.values().for_each(|inbox| inbox.put(&push, size));
        })
    }

    pub fn count_receivers(&self, name: &[u8]) -> usize {
        self.visit_receivers(name, |_, _| ())
    }

    pub fn count_subscribers(&self, name: &[u8]) -> usize {
        self.subscriptions.lock().get(name).map_or(0, Inboxes::len)
    }

    /// Returns the number of names that match a pattern, and as many as fit into `max_bytes`, for [`unpack`].
    pub fn list(&self, pattern: &[u8], max_bytes: usize) -> (usize, Vec<u8>) {
        let (mut count, mut packed) = (0, Vec::new());
        for name in self
            .subscriptions
            .lock()
            .keys()
            .filter(|name| glob::matches(pattern, name))
        {
            count += 1;
            if packed.len() + size_of::<u32>() + name.len() <= max_bytes {
                packed.extend((name.len() as u32).to_be_bytes());
                packed.extend(name);
            }
        }
        (count, packed)
    }

    /// Visits the subscriptions that get the messages of a channel, and returns the number of their inboxes.
    fn visit_receivers(&self, name: &[u8], mut visit: impl FnMut(&[u8], &Inboxes)) -> usize {
        let (subscriptions, mut count) = (self.subscriptions.lock(), 0);
        let patterns = subscriptions.range(Kind::Pattern.name(b"")..Kind::Shard.name(b""));
        let channel = name.strip_prefix(&[Kind::Channel as u8]);
        let matching = patterns
            .filter(|(pattern, _)| channel.is_some_and(|it| glob::matches(&pattern[1..], it)));
        for (subscribed, inboxes) in subscriptions
            .get_key_value(name)
            .into_iter()
            .chain(matching)
        {
            visit(subscribed, inboxes);
            count += inboxes.len();
        }
        count
    }

    fn remove(&self, name: &[u8], client: i64) {
        let mut subscriptions = self.subscriptions.lock();
        if let Some(inboxes) = subscriptions.get_mut(name) {
            inboxes.remove(&client);
            if inboxes.is_empty() {
                subscriptions.remove(name);
            }
        }
    }
}

/// Returns the channels or patterns in the result of [`Hub::list`].
pub(crate) fn unpack(mut packed: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (length, rest) = packed.split_first_chunk()?;
        let name;
        (name, packed) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        name.get(1..)
    })
}

/// The subscriptions of one connection. They end when it is dropped.
pub(crate) struct Subscriber {
    hub: Arc<Hub>,
    client: i64,
    inbox: Arc<Inbox>,
    /// The names of each kind.
    names: [BTreeSet<Vec<u8>>; 3],
    bytes: usize,
    memory: Reservation,
}

fn memory_of(text: &[u8]) -> usize {
    SUBSCRIPTION + 2 * text.len()
}

impl Subscriber {
    pub fn new(hub: &Arc<Hub>, client: i64, wake: Waker) -> Subscriber {
        let waiting = Mutex::new(Some(Waiting::default()));
        Subscriber {
            hub: hub.clone(),
            client,
            inbox: Arc::new(Inbox { waiting, wake }),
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
        let [channels, patterns, shards] = &self.names;
        match kind {
            Kind::Channel | Kind::Pattern => channels.len() + patterns.len(),
            Kind::Shard => shards.len(),
        }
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
            return Err(Reply::failure(format!(
                "the subscriptions of a connection may take at most {MAX_SUBSCRIBED} bytes"
            )));
        }
        // The rest of the budget is left for the messages.
        let max = self.memory.budget().claim() / 2;
        let more: usize = texts.iter().map(|text| memory_of(text)).sum();
        if bytes > FEW_SUBSCRIBED && self.hub.subscribed.load(Relaxed) + more > max {
            return Err(Reply::failure(format!(
                "the subscriptions at this node may take at most {max} bytes; see --max-work-memory"
            )));
        }
        Ok(())
    }

    fn set_memory(&mut self, bytes: usize) {
        let change = bytes.wrapping_sub(self.memory.bytes());
        self.hub.subscribed.fetch_add(change, Relaxed);
        self.memory.set(bytes);
    }

    pub fn add(&mut self, kind: Kind, text: &[u8]) {
        if self.names[kind as usize].insert(kind.name(text)) {
            self.bytes += text.len() + OVERHEAD;
            self.set_memory(self.memory.bytes() + memory_of(text));
            let mut subscriptions = self.hub.subscriptions.lock();
            subscriptions
                .entry(kind.name(text))
                .or_default()
                .insert(self.client, self.inbox.clone());
        }
    }

    pub fn remove(&mut self, kind: Kind, text: &[u8]) {
        if let Some(name) = self.names[kind as usize].take(&kind.name(text)) {
            self.bytes -= text.len() + OVERHEAD;
            self.set_memory(self.memory.bytes() - memory_of(text));
            self.hub.remove(&name, self.client);
        }
    }

    /// Returns the size of the waiting messages, or None if some have been dropped because there were too many.
    pub fn waiting_bytes(&self) -> Option<usize> {
        Some(self.inbox.waiting.lock().as_ref()?.bytes)
    }

    /// Takes the waiting messages, but no further message once they have `max_bytes`.
    pub fn take(&self, max_bytes: usize) -> Vec<Push> {
        let (mut taken, mut bytes) = (Vec::new(), 0);
        if let Some(waiting) = self.inbox.waiting.lock().as_mut() {
            while bytes < max_bytes
                && let Some((push, size)) = waiting.messages.pop_front()
            {
                bytes += size;
                taken.push(push);
            }
            waiting.bytes -= bytes;
            waiting.sending = (taken.clone(), bytes);
            waiting
                .messages
                .shrink_to(4 * waiting.messages.len().next_power_of_two());
        }
        taken
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.set_memory(0);
        for name in self.names.iter().flatten() {
            self.hub.remove(name, self.client);
        }
    }
}
