//! `Bus`: carries messages from the Redis port of one member to the ports of all members, and brings back the answers.
//!
//! Each member gets the messages of a sender in order and once, or learns that it may have lost some:
//!
//! * A sender waits for each member until the member answers or is removed, as a write waits for its replicas.
//! * A member that was removed finds that out itself, because it loses contact or rejoins as a new generation.
//! * A sender gives up after ten seconds and fails. A member that misses publications then sees a gap in their numbers.
//!
//! The bus also carries the [notices](super::storage::notices) that wake blocking commands, each to a single member.
//!
//! The bus keeps nothing that a new or restarted member would have to catch up on.

mod link;
mod members;
pub(crate) mod receiver;

use std::collections::BTreeMap;
use std::sync::Arc;

use self::link::Link;
use self::members::{is_in_contact, recipients};
use self::receiver::{Delivery, Receiver};
use super::cluster::peers::Peers;
use super::cluster::view::View;
use super::partitions::guard::PartitionGuard;
use super::rebalance::ReadRoute;
use super::storage::Storage;
use crate::base::collector::Collector;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::{BusAnswer, BusMessage, BusTopic};
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::placement::{Key, ProcessId};
use crate::protocol::types::call_deadline;
use crate::sys::Mutex;

/// The bytes that a call or a reply needs in addition to its longest body.
const OVERHEAD: usize = 256 * 1024;

/// The members' answers, each with the position of its message. None stands for an answer that did not come in time.
pub(crate) type Answers = Vec<Option<(usize, BusAnswer)>>;

/// Shared between threads.
pub(crate) struct Bus {
    pub receiver: Receiver,
    view: Arc<View>,
    peers: Arc<Peers>,
    guard: Arc<PartitionGuard>,
    /// The lock is held only to find, add or remove links.
    links: Mutex<BTreeMap<ProcessId, Arc<Link>>>,
}

impl Bus {
    pub(super) fn new(
        view: &Arc<View>,
        peers: &Arc<Peers>,
        storage: &Arc<Storage>,
        guard: &Arc<PartitionGuard>,
    ) -> Arc<Bus> {
        let bus = Arc::new(Bus {
            receiver: Receiver::new(view, storage),
            view: view.clone(),
            peers: peers.clone(),
            guard: guard.clone(),
            links: Mutex::default(),
        });
        let weak = Arc::downgrade(&bus);
        let send = move |key: &[u8], generation| {
            if let Some(bus) = weak.upgrade() {
                bus.send_notice(key, generation);
            }
        };
        storage.hints.notices.send_with(Box::new(send));
        bus
    }

    /// Returns the most bytes in the body of a message, or in the data of an answer.
    pub fn max_body(&self) -> usize {
        let max_message = self.view.node.endpoint().server().limits().max_message;
        max_message.saturating_sub(OVERHEAD).min(MAX_VALUE)
    }

    pub fn generation(&self) -> i64 {
        self.view.routing().me().generation
    }

    /// Returns true if a process of this generation takes part in the cluster.
    pub fn has_sender(&self, generation: i64) -> bool {
        let routing = self.view.routing();
        let mut members = routing.placements().iter().flat_map(|it| it.members());
        members.any(|member| member.generation == generation && !routing.is_gone(member))
    }

    /// Blocks until this node is getting all messages, for ten seconds at most.
    pub fn wait_for_contact(&self) -> Result<(), StoreError> {
        self.retry(|| self.receiver.review().then_some(()))
    }

    /// Sends messages to all members, including this one, and blocks for their answers. Sends nothing if it fails.
    pub fn send(&self, messages: &[Arc<BusMessage>]) -> Result<Answers, StoreError> {
        Ok(self.retry(|| self.try_send(messages))?.wait())
    }

    /// Works like [`send`](Bus::send), but never blocks. Returns None if this node is out of contact.
    pub fn try_send(&self, messages: &[Arc<BusMessage>]) -> Option<Collector<(usize, BusAnswer)>> {
        let links = self.links()?;
        let answers = Collector::with_capacity(messages.len() * (links.len() + 1));
        for link in links {
            link.send(messages, &answers);
        }
        // A loss must be reported before this node's own messages too.
        self.receiver.review();
        for (index, message) in messages.iter().enumerate() {
            let answer = self.receiver.answer(message, Delivery::First);
            answers.add_slot().fill(Some((index, answer)));
        }
        Some(answers)
    }

    /// Asks for a `NOTICE` once the version of `key` is not `version`, which is 0 for a key without a value. The
    /// request goes to the replica that serves the key's reads, so a read after the notice finds the change. Never
    /// blocks.
    ///
    /// Either message can be lost. Ask again after each change of the [situation](super::cluster::situation).
    pub fn request_notice(&self, key: &[u8], version: i64) {
        let body = [self.generation(), version].map(i64::to_be_bytes).concat();
        let request = BusMessage::new(BusTopic::REQUEST_NOTICE, key.into(), body);
        match self.view.read_route(Key::new(key)) {
            ReadRoute::Remote(_, replica) => self.post(&replica, request),
            ReadRoute::Local => _ = self.receiver.answer(&request, Delivery::First),
            ReadRoute::Unavailable => (),
        }
    }

    fn send_notice(&self, key: &[u8], generation: i64) {
        let notice = BusMessage::new(BusTopic::NOTICE, key.into(), Vec::new());
        let routing = self.view.routing().clone();
        if routing.me().generation == generation {
            self.receiver.answer(&notice, Delivery::First);
        }
        for member in recipients(&routing).filter(|member| member.generation == generation) {
            self.post(member, notice.clone());
        }
    }

    /// Sends a message to one other member, and does not wait for the answer.
    fn post(&self, member: &ProcessId, message: BusMessage) {
        let mut links = self.links.lock();
        if !links.contains_key(member) {
            let routing = self.view.routing();
            links.retain(|known, _| recipients(&routing).any(|other| other == known));
        }
        let new = || Link::new(&self.view, &self.peers, member);
        let link = links.entry(member.clone()).or_insert_with(new).clone();
        drop(links);
        link.send(&[Arc::new(message)], &Collector::with_capacity(1));
    }

    fn retry<T>(&self, attempt: impl Fn() -> Option<T>) -> Result<T, StoreError> {
        let deadline = call_deadline();
        loop {
            if let Some(result) = attempt() {
                return Ok(result);
            }
            self.guard.check_serving()?;
            if !self.view.pause_until(deadline) {
                return Err(RefusalKind::Unavailable
                    .because("this node is not in contact with its cluster"));
            }
        }
    }

    /// Returns the links to the other members, if this node can be sure that it knows them all.
    fn links(&self) -> Option<Vec<Arc<Link>>> {
        let mut links = self.links.lock();
        let routing = self.view.routing();
        if !is_in_contact(&self.view, &routing) {
            return None;
        }
        let mut current = Vec::new();
        for member in recipients(&routing) {
            let new = || Link::new(&self.view, &self.peers, member);
            current.push(links.entry(member.clone()).or_insert_with(new).clone());
        }
        links.retain(|_, link| Arc::strong_count(link) > 1);
        Some(current)
    }
}
