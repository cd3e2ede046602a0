//! `Receiver`: passes the messages of the other members to this node's listener, and tells it when some may be lost.

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use super::members::is_in_contact;
use crate::diststore::{BusAnswer, BusMessage, BusTopic};
use crate::protocol::placement::Key;
use crate::store::cluster::view::View;
use crate::store::storage::Storage;
use crate::sys::{Instant, Mutex};

/// A reply takes no further answers once they have this many bytes.
const FULL_REPLY: usize = 64 * 1024;

/// A call ends once its messages have had this many receivers, because this node's own publishers wait for it.
const MAX_RECEIVERS: i64 = 200_000;

/// The most links whose progress a member remembers. It forgets the link that has been idle the longest.
const MAX_LINKS: usize = 4096;

/// A node that is out of contact for this long assumes that the others have gone on without it.
const MAX_ABSENCE: Duration = Duration::from_secs(2);

/// Gets the messages. No method may block.
pub(crate) trait Listener: Send + Sync {
    fn answer(&self, message: &BusMessage, delivery: Delivery) -> Option<BusAnswer>;

    /// Learns that messages may be missing, before it gets any that follow them.
    fn on_loss(&self);
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    First,
    /// The sender has not got the answer. The message must have no second effect.
    Repeated,
}

pub(crate) struct Receiver {
    view: Arc<View>,
    storage: Arc<Storage>,
    listener: OnceLock<Weak<dyn Listener>>,
    /// The lock is held while the listener answers a member, so that no message overtakes another message or a loss.
    reception: Mutex<Reception>,
}

#[derive(Default)]
struct Reception {
    /// The number of the next message of each incoming link, and when the link was last used.
    expected: BTreeMap<i64, (i64, Instant)>,
    contact: Contact,
    /// This node's generation at the last review.
    generation: i64,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Contact {
    /// The listener does not rely on getting every message.
    #[default]
    Lost,
    Present,
    /// The others may or may not still be waiting for this node.
    DoubtfulSince(Instant),
}

impl Receiver {
    pub(super) fn new(view: &Arc<View>, storage: &Arc<Storage>) -> Receiver {
        Receiver {
            view: view.clone(),
            storage: storage.clone(),
            listener: OnceLock::new(),
            reception: Mutex::default(),
        }
    }

    pub fn listen(&self, listener: Weak<dyn Listener>) {
        self.listener.get_or_init(|| listener);
    }

    /// Reports any loss so far to the listener, and returns true if this node is getting all messages now. It must be
    /// called several times a second.
    pub fn review(&self) -> bool {
        self.review_contact(&mut self.reception.lock()) == Contact::Present
    }

    fn review_contact(&self, reception: &mut Reception) -> Contact {
        let routing = self.view.routing();
        let generation = routing.me().generation;
        let is_member = routing.current().contains(routing.me());
        let has_rejoined = generation != mem::replace(&mut reception.generation, generation);
        let contact = match reception.contact {
            _ if is_member && is_in_contact(&self.view, &routing) => Contact::Present,
            _ if has_rejoined || !is_member => Contact::Lost,
            Contact::Present => Contact::DoubtfulSince(Instant::now()),
            Contact::DoubtfulSince(since) if since.elapsed() >= MAX_ABSENCE => Contact::Lost,
            unchanged => unchanged,
        };
        if has_rejoined || [reception.contact, contact].contains(&Contact::Lost) {
            self.report_loss();
        }
        reception.contact = contact;
        contact
    }

    /// Answers as many of another member's messages as fit into a reply. They are numbered from `first` on.
    pub fn receive(
        &self,
        generation: i64,
        link: i64,
        first: i64,
        messages: &[BusMessage],
    ) -> Vec<BusAnswer> {
        let mut reception = self.reception.lock();
        // These messages could follow others that a member has stopped sending to this node.
        if matches!(
            self.review_contact(&mut reception),
            Contact::DoubtfulSince(_)
        ) {
            return Vec::new();
        }
        // After a restart, a subscriber may already have got these messages from the previous process. After a return
        // to the cluster, they could arrive behind newer ones.
        let is_addressee = generation == reception.generation;
        let expected = &mut reception.expected;
        let mut next = expected.get(&link).map_or(0, |(next, _)| *next);
        if is_addressee && first > next {
            self.report_loss();
        }
        let (mut answers, mut bytes, mut counted) = (Vec::new(), 0, 0);
        for (number, message) in (first..i64::MAX).zip(messages) {
            let answer = if !is_addressee {
                BusAnswer::new(None, None)
            } else if number >= next {
                self.answer(message, Delivery::First)
            } else {
                self.answer(message, Delivery::Repeated)
            };
            next = next.max(number + 1);
            bytes += answer.data.as_ref().map_or(0, Vec::len);
            counted += answer.count.unwrap_or(0);
            answers.push(answer);
            if bytes >= FULL_REPLY || counted >= MAX_RECEIVERS {
                break;
            }
        }
        expected.insert(link, (next, Instant::now()));
        if expected.len() > MAX_LINKS
            && let Some((&idlest, _)) = expected.iter().min_by_key(|(_, (_, used))| *used)
        {
            expected.remove(&idlest);
        }
        answers
    }

    pub(super) fn answer(&self, message: &BusMessage, delivery: Delivery) -> BusAnswer {
        // A replica need not have a Redis port.
        if message.topic == BusTopic::REQUEST_NOTICE {
            self.accept_request(&message.name, &message.body);
        }
        let answer = self.listener().and_then(|it| it.answer(message, delivery));
        answer.unwrap_or(BusAnswer::new(None, None))
    }

    fn accept_request(&self, key: &[u8], body: &[u8]) {
        let ([generation, version], []) = body.as_chunks() else {
            return;
        };
        let notices = &self.storage.hints.notices;
        notices.request(key, i64::from_be_bytes(*generation));
        if self.storage.table.version_of_value(Key::new(key)) != i64::from_be_bytes(*version) {
            notices.on_changed(key);
        }
    }

    fn report_loss(&self) {
        if let Some(listener) = self.listener() {
            listener.on_loss();
        }
    }

    fn listener(&self) -> Option<Arc<dyn Listener>> {
        self.listener.get()?.upgrade()
    }
}
