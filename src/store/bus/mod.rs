//! `Bus`: carries messages from the Redis port of one member to the ports of all members, and brings back the answers.
//!
//! Each member gets the messages of a sender in order, and at most once. The bus does not interpret them, and keeps
//! nothing that a new or restarted member would have to catch up on. A `link` sends the messages for one member.

mod link;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

pub(crate) use self::link::Answers;
use self::link::Link;
use super::cluster::peers::Peers;
use super::cluster::view::View;
use crate::base::collector::Collector;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::{BusAnswer, BusMessage};
use crate::protocol::features::Feature;
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::placement::ProcessId;
use crate::protocol::types::call_deadline;
use crate::sys::{Instant, Mutex};

/// A reply takes no further answers once they have this many bytes.
const FULL_REPLY: usize = 64 * 1024;

/// The bytes that a call or a reply needs in addition to its longest body.
const OVERHEAD: usize = 256 * 1024;

/// The most links whose progress a member remembers. It forgets the link that has been idle the longest.
const MAX_LINKS: usize = 4096;

/// Answers a message. It must not block.
type Listener = Box<dyn Fn(&BusMessage) -> Option<BusAnswer> + Send + Sync>;

/// Shared between threads.
pub(crate) struct Bus {
    view: Arc<View>,
    peers: Arc<Peers>,
    listener: OnceLock<Listener>,
    has_served: AtomicBool,
    /// The lock is held only to find, add or remove links.
    links: Mutex<BTreeMap<ProcessId, Arc<Link>>>,
    /// The number of the next message of each incoming link, and when the link was last used. The lock is held while
    /// the listener runs, so that a repeated call cannot overtake the original.
    expected: Mutex<BTreeMap<i64, (i64, Instant)>>,
}

impl Bus {
    pub(super) fn new(view: &Arc<View>, peers: &Arc<Peers>) -> Bus {
        Bus {
            view: view.clone(),
            peers: peers.clone(),
            listener: OnceLock::new(),
            has_served: AtomicBool::new(false),
            links: Mutex::default(),
            expected: Mutex::default(),
        }
    }

    pub fn listen(
        &self,
        listener: impl Fn(&BusMessage) -> Option<BusAnswer> + Send + Sync + 'static,
    ) {
        self.listener.get_or_init(|| Box::new(listener));
    }

    /// Returns the most bytes in the body of a message, or in the data of an answer.
    pub fn max_body(&self) -> usize {
        let max_message = self.view.node.endpoint().server().limits().max_message;
        max_message.saturating_sub(OVERHEAD).min(MAX_VALUE)
    }

    /// Returns true if the other members count this node as a member, and so send it their messages.
    pub fn can_receive(&self) -> bool {
        let routing = self.view.routing();
        routing.is_serving() && self.view.is_current(&routing)
    }

    /// Returns true once this node knows the members. It then stays true, so a caller who has checked it never waits.
    pub fn can_send(&self) -> bool {
        let is_serving = self.view.routing().is_serving();
        self.has_served.fetch_or(is_serving, Relaxed) || is_serving
    }

    /// Waits until one of the two conditions above holds, for ten seconds at most.
    pub fn wait_until(&self, condition: fn(&Bus) -> bool) -> Result<(), StoreError> {
        let deadline = call_deadline();
        while !condition(self) {
            if !self.view.pause_until(deadline) {
                return Err(RefusalKind::Unavailable
                    .because("this node is not in contact with its cluster"));
            }
        }
        Ok(())
    }

    /// Sends messages to all members, including this one. Never blocks.
    pub fn send(&self, messages: Vec<BusMessage>) -> Answers {
        let messages: Vec<Arc<BusMessage>> = messages.into_iter().map(Arc::new).collect();
        let links = if messages.is_empty() {
            Vec::new()
        } else {
            self.links()
        };
        let answers = Collector::with_capacity(messages.len() * (links.len() + 1));
        for link in links {
            link.send(&messages, &answers);
        }
        for (index, message) in messages.iter().enumerate() {
            answers.add_slot().fill(Some((index, self.answer(message))));
        }
        answers
    }

    /// Answers the first of the messages that another member has sent. They are numbered from `first` on.
    pub(super) fn receive(
        &self,
        generation: i64,
        link: i64,
        first: i64,
        messages: &[BusMessage],
    ) -> Vec<BusAnswer> {
        let mut expected = self.expected.lock();
        // After a restart, a subscriber may already have got these messages from the previous process. After a return
        // to the cluster, they could arrive behind newer ones.
        let is_addressee = generation == self.view.routing().me().generation;
        let mut next = expected.get(&link).map_or(0, |(next, _)| *next);
        let (mut answers, mut bytes) = (Vec::new(), 0);
        for (number, message) in (first..i64::MAX).zip(messages) {
            let mut answer = BusAnswer::new(None, None);
            if is_addressee && number >= next {
                (answer, next) = (self.answer(message), number + 1);
            }
            bytes += answer.data.as_ref().map_or(0, Vec::len);
            answers.push(answer);
            if bytes >= FULL_REPLY {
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

    fn answer(&self, message: &BusMessage) -> BusAnswer {
        let answer = self.listener.get().and_then(|listener| listener(message));
        answer.unwrap_or(BusAnswer::new(None, None))
    }

    /// Returns the links to the other members, except for the members that are known to be too old.
    fn links(&self) -> Vec<Arc<Link>> {
        let mut links = self.links.lock();
        let routing = self.view.routing();
        let mut current = Vec::new();
        for member in routing.current().members() {
            let level = routing.feature_levels().get(member);
            if member.location != routing.me().location
                && level.is_none_or(|level| Feature::Bus.is_in(*level))
            {
                let link = links.entry(member.clone());
                current.push(
                    link.or_insert_with(|| Link::new(&self.peers, member))
                        .clone(),
                );
            }
        }
        links.retain(|_, link| Arc::strong_count(link) > 1);
        current
    }
}
