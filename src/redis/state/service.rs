//! `Service`: what all connections of one port share.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64};

use super::blocked::BlockedClients;
use super::clients::Clients;
use super::cursors::Cursors;
use super::logins::Logins;
use super::password::Password;
use super::slow_log::SlowLog;
use super::statistics::Statistics;
use super::waiters::Waiters;
use crate::auth::Gate;
use crate::base::budget::Budget;
use crate::base::location::Location;
use crate::diststore::{BusAnswer, BusMessage, BusTopic};
use crate::node::redis_errors::RedisErrors;
use crate::redis::engine::Engine;
use crate::redis::pubsub::board::Board;
use crate::redis::pubsub::broadcast;
use crate::redis::pubsub::directory::Directory;
use crate::redis::pubsub::hub::Hub;
use crate::redis::scripts::cache::{Origin, ScriptCache};
use crate::redis::scripts::interpreters::Interpreters;
use crate::redis::sentinel::{self, Port, Sentinel};
use crate::rpc::server::{Server, ServerHandle};
use crate::rpc::tls::identity::ClientCertificates;
use crate::store::bus::receiver::{Delivery, Listener};
use crate::sys::{Instant, random_bits};

/// The memory for the requests at the Sentinel port, and again for its subscriptions. Anonymous clients must not be
/// able to take memory from the Redis port.
const SENTINEL_MEMORY: usize = 4 << 20;

/// What the operator has chosen.
pub(crate) struct Settings {
    pub password: Option<Password>,
    pub client_certificates: ClientCertificates,
    pub sentinel_name: Option<String>,
    pub sentinel_port: Option<u16>,
    pub sentinel_password: Option<Password>,
    pub advertised: Option<Location>,
}

pub(crate) struct Service {
    pub store: Engine,
    pub settings: Arc<Settings>,
    pub kind: Port,
    /// Tells this process from all others.
    pub run_id: String,
    /// The memory for requests and replies.
    pub requests: Arc<Budget>,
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
    pub slow_log: SlowLog,
    pub clients: Clients,
    pub waiters: Waiters,
    pub blocked: BlockedClients,
    /// Empty unless this node leads the log.
    pub directory: Directory,
    pub sentinel: Option<Arc<Sentinel>>,
}

impl Service {
    /// Creates the service of the Redis port, and makes it answer the messages on the store's bus.
    pub fn new(
        store: Engine,
        settings: Settings,
        bound: SocketAddr,
        server: ServerHandle,
    ) -> Arc<Service> {
        let run_id = format!("{:032x}{:08x}", random_bits(), random_bits() as u32);
        let address = settings
            .advertised
            .clone()
            .unwrap_or_else(|| default_address(&store, bound));
        let sentinel = settings.sentinel_name.clone().map(|name| {
            Arc::new(Sentinel::new(
                &store,
                name,
                address,
                run_id.clone(),
                settings.sentinel_port,
            ))
        });
        let service = Service::at(
            Port::Data,
            bound.port(),
            server,
            store,
            settings.into(),
            run_id,
            sentinel,
        );
        if let Engine::PerKey(store) = &service.store {
            let listener = Arc::downgrade(&service);
            store.bus.receiver.listen(listener);
        }
        service
    }

    /// Creates the service of the Sentinel port. It shares no clients, messages or memory with this service.
    pub fn for_sentinel_port(&self, server: &Server) -> Arc<Service> {
        Service::at(
            Port::Sentinel,
            server.port(),
            server.handle(),
            self.store.clone(),
            self.settings.clone(),
            self.run_id.clone(),
            self.sentinel.clone(),
        )
    }

    fn at(
        kind: Port,
        port: u16,
        server: ServerHandle,
        store: Engine,
        settings: Arc<Settings>,
        run_id: String,
        sentinel: Option<Arc<Sentinel>>,
    ) -> Arc<Service> {
        let memory = store.work_memory();
        let [requests, subscribers] = match kind {
            Port::Data => [memory.requests.clone(), memory.subscribers.clone()],
            Port::Sentinel => [SENTINEL_MEMORY; 2].map(Budget::new),
        };
        let hub = Hub::new(&subscribers);
        let statistics = Statistics {
            lookups: store.local_node().endpoint().redis_lookups.clone(),
            ..Statistics::default()
        };
        Arc::new(Service {
            logins: Logins::new(&store.local_node().endpoint().gate),
            board: Board::new(&hub),
            hub,
            store,
            settings,
            kind,
            run_id,
            requests,
            sentinel,
            port,
            server,
            started: Instant::now(),
            last_client_id: AtomicI64::new(0),
            next_seed: AtomicU64::new(random_bits() as u64),
            statistics,
            scripts: ScriptCache::default(),
            interpreters: Interpreters::default(),
            slow_log: SlowLog::default(),
            clients: Clients::default(),
            waiters: Waiters::default(),
            blocked: BlockedClients::default(),
            directory: Directory::default(),
            cursors: Cursors::default(),
        })
    }

    pub fn gate(&self) -> &Gate {
        &self.store.local_node().endpoint().gate
    }

    pub fn errors(&self) -> &RedisErrors {
        &self.store.local_node().endpoint().redis_errors
    }

    pub fn has_users(&self) -> bool {
        self.kind == Port::Data && self.gate().users.get().is_some()
    }

    pub fn password(&self) -> Option<&Password> {
        match self.kind {
            Port::Data => self.settings.password.as_ref(),
            Port::Sentinel => self.settings.sentinel_password.as_ref(),
        }
    }

    /// Returns the mode that `HELLO` and `INFO` report.
    pub fn mode(&self) -> &'static str {
        match self.kind {
            Port::Data => "standalone",
            Port::Sentinel => "sentinel",
        }
    }

    /// Returns true if clients need not authenticate.
    pub fn is_open(&self) -> bool {
        self.password().is_none() && !self.has_users()
    }

    /// Sends a message to the ports of all members, or only to this port if the node stays out of contact. Blocks.
    ///
    /// With a log, the leader runs all commands that call this or [`find`](Service::find), so no other port is asked.
    pub fn tell_all(&self, topic: BusTopic, body: &[u8]) {
        let messages = [broadcast::message(topic, b"", body)];
        if self.store.log().is_some() || self.store.per_key().bus.send(&messages).is_err() {
            self.answer(&messages[0], Delivery::First);
        }
    }

    /// Returns the data that any member has for `name`. Blocks.
    pub fn find(&self, topic: BusTopic, name: &[u8]) -> Option<Vec<u8>> {
        let Engine::PerKey(store) = &self.store else {
            return None;
        };
        let answers = store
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

    /// Takes samples, and looks after the subscribers and the waiters. Call it several times a second.
    pub fn review(&self) {
        self.statistics.sample(&self.server, self.store.memory().0);
        if let Engine::PerKey(store) = &self.store {
            store.tick();
            store.bus.receiver.review();
            self.board.expire(&store.bus);
            self.waiters.review(store);
        }
    }
}

/// Returns the address at which clients probably reach a port that is bound to `bound`.
fn default_address(store: &Engine, bound: SocketAddr) -> Location {
    match store.local_node().location().address().parse() {
        Ok(host) if bound.ip().is_unspecified() => SocketAddr::new(host, bound.port()).into(),
        _ => bound.into(),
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
                let (count, names) = self.hub.list(name, self.store.max_payload());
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
                data(self.sentinel.as_ref()?.answer(&self.store, name)?.into())
            }
            BusTopic::IDLE_TIME => count(self.store.per_key().idle_time(name)?.as_secs() as usize),
            BusTopic::ANNOUNCE if is_new => count(self.board.add(name, body)),
            BusTopic::CHECK_ANNOUNCEMENT if is_new => count(self.board.check(name, body)),
            BusTopic::ANNOUNCE | BusTopic::CHECK_ANNOUNCEMENT => {
                count(self.board.count_earlier(name)?)
            }
            BusTopic::NOTICE => {
                self.waiters.on_notice(name);
                None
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
