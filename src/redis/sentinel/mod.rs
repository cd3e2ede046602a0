//! `Sentinel`: what a node needs to play a Redis Sentinel, so that clients fail over without a load balancer.
//!
//! Every node serves every key, so there is nothing to elect. A node that serves names itself as the master. A client
//! whose connection breaks asks its Sentinels in turn, and thereby finds another node. Two things help it to notice:
//!
//! * A node that cannot serve closes its connections.
//! * When a node stops serving, the others publish `+switch-master`. Some clients do not ask again without that event.

use std::collections::BTreeSet;
use std::mem;
use std::net::SocketAddr;
use std::time::Duration;

use log::warn;

use super::state::clients::Clients;
use crate::base::location::Location;
use crate::diststore::BusTopic;
use crate::redis::pubsub::broadcast;
use crate::redis::pubsub::hub::Hub;
use crate::redis::pubsub::names::Kind;
use crate::store::store::Store;
use crate::sys::{Instant, Mutex};

/// The pause between two calls of [`Sentinel::survey`].
pub(crate) const SURVEY_INTERVAL: Duration = Duration::from_millis(500);

/// A shorter outage closes no connection. During a longer one, a new connection has this time for its questions.
const GRACE: Duration = Duration::from_secs(1);

/// The events of Sentinel to which clients subscribe, without their leading signs.
const EVENTS: [&str; 8] = [
    "switch-master",
    "sdown",
    "odown",
    "slave",
    "sentinel",
    "reboot",
    "slave-reconf-done",
    "replica-reconf-done",
];

/// The locks are held only to replace or copy their contents.
pub(crate) struct Sentinel {
    /// The name by which clients ask for the master.
    pub name: String,
    /// Where clients can reach this node.
    pub address: Location,
    health: Mutex<Health>,
    /// The addresses of the other nodes that serve under this name.
    others: Mutex<BTreeSet<Location>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Health {
    Serving,
    DoubtfulSince(Instant),
    Down,
}

/// Returns true if this channel or pattern covers only events of Sentinel. Every user may subscribe to them.
pub(crate) fn is_event(text: &[u8]) -> bool {
    let mut signs = ["+", "-", "[-+]"].into_iter();
    match signs.find_map(|sign| text.strip_prefix(sign.as_bytes())) {
        Some(event) => EVENTS.iter().any(|known| known.as_bytes() == event),
        // node-redis leaves out this event's sign.
        None => text == b"switch-master",
    }
}

/// Returns the address at which clients probably reach a port that is bound to `bound`.
pub(crate) fn default_address(store: &Store, bound: SocketAddr) -> Location {
    match store.local_node().location().address().parse() {
        Ok(host) if bound.ip().is_unspecified() => SocketAddr::new(host, bound.port()).into(),
        _ => bound.into(),
    }
}

impl Sentinel {
    pub fn new(name: String, address: Location) -> Sentinel {
        Sentinel {
            name,
            address,
            health: Mutex::new(Health::Down),
            others: Mutex::default(),
        }
    }

    pub fn others(&self) -> BTreeSet<Location> {
        self.others.lock().clone()
    }

    /// Returns this node's answer to a member's survey.
    pub fn address_for(&self, name: &[u8]) -> Option<&Location> {
        (name == self.name.as_bytes() && *self.health.lock() != Health::Down)
            .then_some(&self.address)
    }

    /// Sends the clients away if this node cannot serve. It must be called several times a second.
    pub fn review(&self, store: &Store, clients: &Clients) {
        let before = *self.health.lock();
        let health = match before {
            _ if store.serves_clients() => Health::Serving,
            Health::Serving => Health::DoubtfulSince(Instant::now()),
            Health::DoubtfulSince(since) if since.elapsed() >= GRACE => Health::Down,
            unchanged => unchanged,
        };
        *self.health.lock() = health;
        if health != Health::Down {
            return;
        }
        if before != Health::Down {
            warn!("this node cannot serve, so it closes its Redis connections and names no master");
        }
        for client in clients.open() {
            if client.opened.elapsed() >= GRACE {
                // Commands stall here for ten seconds, and their clients should not wait for them.
                client.closer.cut_off();
            }
        }
    }

    /// Finds out which members serve, and publishes `+switch-master` for each that has stopped. Blocks until every
    /// member has answered or has been removed.
    pub fn survey(&self, store: &Store, hub: &Hub) {
        let Ok(answers) = broadcast::ask(&store.bus, BusTopic::FIND_SENTINEL, self.name.as_bytes())
        else {
            return;
        };
        let addresses = answers
            .into_iter()
            .filter_map(|answer| String::from_utf8(answer.data?).ok());
        let mut serving: BTreeSet<Location> = addresses
            .filter_map(|address| address.parse().ok())
            .collect();
        if !serving.remove(&self.address) {
            return;
        }
        let before = mem::replace(&mut *self.others.lock(), serving.clone());
        for gone in before.difference(&serving) {
            let [old, new] =
                [gone, &self.address].map(|node| format!("{} {}", node.address(), node.port()));
            let event = format!("{} {old} {new}", self.name);
            hub.publish(&Kind::Channel.name(b"+switch-master"), event.as_bytes());
        }
    }
}
