//! `Service`: what all connections of the port share.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use super::clients::Clients;
use super::cursors::Cursors;
use super::logins::Logins;
use super::password::Password;
use super::slow_keys::SlowKeys;
use super::slow_log::SlowLog;
use crate::auth::Gate;
use crate::base::location::Location;
use crate::diststore::{BusAnswer, BusMessage, BusTopic};
use crate::node::endpoint::RedisLookups;
use crate::node::redis_errors::RedisErrors;
use crate::protocol::databases::DATABASES;
use crate::redis::pubsub::board::Board;
use crate::redis::pubsub::broadcast;
use crate::redis::pubsub::hub::Hub;
use crate::redis::scripts::cache::{Origin, ScriptCache};
use crate::redis::scripts::interpreters::Interpreters;
use crate::redis::sentinel::{self, Sentinel};
use crate::rpc::server::ServerHandle;
use crate::rpc::tls::identity::ClientCertificates;
use crate::store::access::Count;
use crate::store::bus::receiver::{Delivery, Listener};
use crate::store::thrift_port::StoreHandler;
use crate::sys::{Instant, Mutex, random_bits};

/// Which transactions the port accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Transactions {
    /// Refuse a transaction that touches more than one key
    SingleKey,
    /// Accept it unless it uses WATCH. It is atomic for each key, but not as a whole
    PerKey,
}

/// Which commands of a connection may take effect out of order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Pipelines {
    /// Run commands on different keys together if they are of one kind, or repeat for key after key
    ByKind,
    /// Run one command after another, as Redis does. Each takes a round trip between nodes
    Ordered,
}

/// What the operator has chosen.
pub(crate) struct Settings {
    pub password: Option<Password>,
    pub transactions: Transactions,
    pub pipelines: Pipelines,
    pub client_certificates: ClientCertificates,
    pub sentinel_name: Option<String>,
    pub advertised: Option<Location>,
}

pub(crate) struct Service {
    pub store: StoreHandler,
    pub settings: Settings,
    pub port: u16,
    pub server: ServerHandle,
    pub started: Instant,
    pub last_client_id: AtomicI64,
    /// The seed for the random numbers of the next script.
    pub next_seed: AtomicU64,
    pub statistics: Statistics,
    pub hub: Arc<Hub>,
    board: Board,
    pub scripts: ScriptCache,
    pub interpreters: Interpreters,
    pub cursors: Cursors,
    pub logins: Logins,
    pub slow_keys: SlowKeys,
    pub slow_log: SlowLog,
    pub clients: Clients,
    pub sentinel: Option<Sentinel>,
}

/// The figures that `INFO` reports.
#[derive(Default)]
pub(crate) struct Statistics {
    pub lookups: Arc<RedisLookups>,
    pub bytes_received: AtomicU64,
    pub bytes_sent: AtomicU64,
    /// How often each command was refused before it ran. The lock is held only to count or to copy.
    pub rejected: Mutex<BTreeMap<&'static str, u64>>,
    /// The last counts of the keys. The lock is held only to copy them.
    pub keys: Mutex<Option<[Count; DATABASES]>>,
}

impl Statistics {
    pub fn record_read(&self, is_hit: bool) {
        let RedisLookups { hits, misses } = &*self.lookups;
        let counter = if is_hit { hits } else { misses };
        counter.fetch_add(1, Relaxed);
    }

    pub fn record_reads(&self, hits: u64, misses: u64) {
        self.lookups.hits.fetch_add(hits, Relaxed);
        self.lookups.misses.fetch_add(misses, Relaxed);
    }
}

impl Service {
    /// Creates the service, and makes it answer the messages on the store's bus.
    pub fn new(
        store: StoreHandler,
        settings: Settings,
        bound: SocketAddr,
        server: ServerHandle,
    ) -> Arc<Service> {
        let hub = Hub::new(&store.work_memory().subscribers);
        let address = settings
            .advertised
            .clone()
            .unwrap_or_else(|| sentinel::default_address(&store, bound));
        let statistics = Statistics {
            lookups: store.local_node().endpoint().redis_lookups.clone(),
            ..Statistics::default()
        };
        let service = Arc::new(Service {
            sentinel: settings
                .sentinel_name
                .clone()
                .map(|name| Sentinel::new(name, address)),
            logins: Logins::new(&store.local_node().endpoint().gate),
            board: Board::new(&hub),
            hub,
            store,
            settings,
            port: bound.port(),
            server,
            started: Instant::now(),
            last_client_id: AtomicI64::new(0),
            next_seed: AtomicU64::new(random_bits() as u64),
            statistics,
            scripts: ScriptCache::default(),
            interpreters: Interpreters::default(),
            slow_keys: SlowKeys::default(),
            slow_log: SlowLog::default(),
            clients: Clients::default(),
            cursors: Cursors::default(),
        });
        let listener = Arc::downgrade(&service);
        service.store.bus.receiver.listen(listener);
        service
    }

    pub fn gate(&self) -> &Gate {
        &self.store.local_node().endpoint().gate
    }

    pub fn errors(&self) -> &RedisErrors {
        &self.store.local_node().endpoint().redis_errors
    }

    pub fn has_users(&self) -> bool {
        self.gate().users.get().is_some()
    }

    /// Returns true if clients need not authenticate.
    pub fn is_open(&self) -> bool {
        self.settings.password.is_none() && !self.has_users()
    }

    /// Sends a message to the ports of all members, or only to this port if the node stays out of contact. Blocks.
    pub fn tell_all(&self, topic: BusTopic, body: &[u8]) {
        let messages = [broadcast::message(topic, b"", body)];
        if self.store.bus.send(&messages).is_err() {
            self.answer(&messages[0], Delivery::First);
        }
    }

    /// Returns the data that any member has for `name`. Blocks.
    pub fn find(&self, topic: BusTopic, name: &[u8]) -> Option<Vec<u8>> {
        let answers = self
            .store
            .bus
            .send(&[broadcast::message(topic, name, b"")])
            .ok()?;
        answers
            .into_iter()
            .flatten()
            .find_map(|(_, answer)| answer.data)
    }

    /// Returns true if this channel or pattern is reserved for the events of Sentinel.
    pub fn is_sentinel_event(&self, text: &[u8]) -> bool {
        self.sentinel.is_some() && sentinel::is_event(text)
    }

    /// Disconnects the subscribers that may have missed messages, and the clients that should fail over.
    pub fn review_clients(&self) {
        if let Some(sentinel) = &self.sentinel {
            sentinel.review(&self.store, &self.clients);
        }
        self.store.bus.receiver.review();
        self.board.expire(&self.store.bus);
    }
}

impl Listener for Service {
    fn on_loss(&self) {
        self.hub.disconnect_all();
    }

    fn answer(&self, message: &BusMessage, delivery: Delivery) -> Option<BusAnswer> {
        let (BusMessage { topic, name, body }, is_new) = (message, delivery == Delivery::First);
        let count = |count: usize| Some(BusAnswer::new(count as i64, None));
        let data = |data: Vec<u8>| Some(BusAnswer::new(None, data));
        match *topic {
            // A forged event could send other users' clients, and their passwords, to any address.
            BusTopic::PUBLISH if self.is_sentinel_event(name.get(1..)?) => count(0),
            BusTopic::PUBLISH if is_new => count(self.hub.publish(name, body)),
            BusTopic::PUBLISH | BusTopic::COUNT_RECEIVERS => count(self.hub.count_receivers(name)),
            BusTopic::COUNT_SUBSCRIBERS => count(self.hub.count_subscribers(name)),
            BusTopic::LIST_SUBSCRIPTIONS => {
                let (count, names) = self.hub.list(name, self.store.bus.max_body());
                Some(BusAnswer::new(count as i64, names))
            }
            BusTopic::LOAD_SCRIPT if is_new => {
                count(self.scripts.add(body, Origin::Load).is_ok().into())
            }
            BusTopic::FIND_SCRIPT => data(self.scripts.get(name)?.script.source.to_vec()),
            BusTopic::FLUSH_SCRIPTS if is_new => count(self.scripts.flush()),
            BusTopic::FIND_CURSOR => data(
                self.cursors
                    .key_of(u64::from_be_bytes(*name.first_chunk()?))?,
            ),
            BusTopic::FIND_SENTINEL => {
                data(self.sentinel.as_ref()?.address_for(name)?.name().into())
            }
            BusTopic::ANNOUNCE if is_new => count(self.board.add(name, body)),
            BusTopic::CHECK_ANNOUNCEMENT if is_new => count(self.board.check(name, body)),
            BusTopic::ANNOUNCE | BusTopic::CHECK_ANNOUNCEMENT => {
                count(self.board.count_earlier(name)?)
            }
            BusTopic::END_ANNOUNCEMENT => {
                self.board.end(name);
                None
            }
            BusTopic::ABANDON_ANNOUNCEMENT if is_new => {
                self.board.abandon(name, body);
                None
            }
            _ => None,
        }
    }
}
