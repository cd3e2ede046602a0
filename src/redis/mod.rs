//! The Redis port of a store node: RESP2, RESP3, inline commands and pipelines.
//!
//! This module lies above the store. It sends requests and reads keys, and knows nothing about replication.
//! `RedisServer::serve_during` shows its threads.
//!
//! A command travels down this table, and each part uses only the rows below its own.
//!
//! | part | job |
//! |---|---|
//! | `connections` | Serves the sockets, and routes each request. |
//! | `execution` | Runs commands, scripts and transactions against a store that replicates each key by itself. |
//! | `run` | Runs them on the log. |
//! | `commands` | Defines each command's syntax, rights and effect. |
//! | `state` | Holds the settings of a client, and what all clients share. |
//! | `sentinel` | Agrees with the other members on the master that clients are sent to. |
//! | `engine` | Stands for either kind of store. |
//! | `scripts`, `pubsub` | Run Lua in a sandbox, and bring messages to their subscribers. |
//! | `wire` | Parses requests and encodes replies. |
//! | `workers`, `recent`, `profile` | Run jobs that may block, cache, and name a client. |

mod commands;
mod connections;
mod engine;
mod execution;
mod profile;
mod pubsub;
mod recent;
mod run;
mod scripts;
mod sentinel;
mod state;
pub(crate) mod wire;
mod workers;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use log::info;

use self::connections::connection::{Connection, NO_TIMEOUT};
use self::connections::event_loop::{self, Message};
use self::connections::mailbox::Mailbox;
use self::execution::updater::Updater;
use self::run::leader::LogPort;
use self::state::service::Service;
use self::wire::reply;
use crate::base::error::Error;
use crate::base::shutdown::Shutdown;
use crate::rpc::limits::ServerLimits;
use crate::rpc::server::Server;
use crate::rpc::tls::identity::Identity;
use crate::store::access::OPERATION_TIMEOUT;
use crate::sys::{memory_limit, processors, thread};

pub(crate) use self::engine::Engine;
pub(crate) use self::state::password::Password;
pub(crate) use self::state::service::Settings;

/// The most event loops of a port.
const MAX_LOOPS: usize = 8;

/// A port has fewer event loops if each would get fewer workers than this.
const WORKERS_PER_LOOP: usize = 16;

/// How often the port checks whether any clients must be disconnected.
const REVIEW_INTERVAL: Duration = Duration::from_millis(200);

/// The largest request at the Sentinel port, in bytes.
const MAX_SENTINEL_REQUEST: usize = 8 * 1024;

/// The Sentinel port allows one connection for each such part of a container's memory, so that anonymous clients can
/// take only a fraction of it.
const MEMORY_PER_SENTINEL_CLIENT: u64 = 256 * 1024;

/// Adapts the limits of a node's Thrift port to what Redis clients expect. `idle_timeout` is the operator's, if any.
pub(crate) fn port_limits(node: &ServerLimits, idle_timeout: Option<Duration>) -> ServerLimits {
    let is_lowered = node.max_message < ServerLimits::default().max_message;
    ServerLimits {
        idle_timeout: idle_timeout.unwrap_or(NO_TIMEOUT),
        max_message: if is_lowered {
            node.max_message
        } else {
            reply::MAX_WORKING_BYTES
        },
        // A pop that waits for a failover would lose its item if its connection were closed first.
        drain_timeout: node.drain_timeout.max(OPERATION_TIMEOUT),
        ..node.clone()
    }
}

/// Binds one port, and logs its address.
fn bind_port(
    name: &str,
    address: SocketAddr,
    limits: ServerLimits,
    identity: Option<Identity>,
) -> Result<Server, Error> {
    let scheme = if identity.is_some() {
        "rediss"
    } else {
        "redis"
    };
    let server = Server::bind(&[address.ip()], address.port(), limits, identity);
    let server = server.map_err(|e| Error::Bind(address.into(), e))?;
    let address = SocketAddr::new(address.ip(), server.port());
    info!("{scheme}://{address} is the {name} port of this node");
    Ok(server)
}

/// A bound Redis port, and the Sentinel port beside it.
pub(crate) struct RedisServer {
    server: Server,
    sentinel_server: Option<Server>,
    address: SocketAddr,
    settings: Settings,
}

impl RedisServer {
    /// Binds the ports. With an identity, they use TLS.
    ///
    /// # Errors
    /// [`Error::Bind`] if a port is in use, or the address does not belong to this host.
    pub fn bind(
        address: SocketAddr,
        limits: ServerLimits,
        identity: Option<Identity>,
        mut settings: Settings,
    ) -> Result<RedisServer, Error> {
        let server = bind_port("Redis", address, limits.clone(), identity.clone())?;
        let mut sentinel_server = None;
        if let Some(port) = &mut settings.sentinel_port {
            let affordable = memory_limit().unwrap_or(u64::MAX) / MEMORY_PER_SENTINEL_CLIENT;
            let limits = ServerLimits {
                max_connections: affordable.clamp(1, limits.max_connections as u64) as usize,
                max_message: MAX_SENTINEL_REQUEST,
                ..limits
            };
            let bound = bind_port("Sentinel", (address.ip(), *port).into(), limits, identity)?;
            *port = sentinel_server.insert(bound).port();
        }
        Ok(RedisServer {
            address: SocketAddr::new(address.ip(), server.port()),
            server,
            sentinel_server,
            settings,
        })
    }

    /// Serves `store` to Redis clients while `run_node` runs its node, and returns the result of `run_node`.
    ///
    /// The port closes as soon as the node begins to leave. The store runs until the port has drained, so the
    /// commands in progress get their real results instead of an unknown outcome.
    ///
    /// These are the port's threads, and the queues between them. Answers come back through the same queues. A
    /// watchdog disconnects the clients that must reconnect, and stops the acceptor. A Sentinel has a thread for its
    /// surveys. The Sentinel port has an acceptor of its own, and shares the event loops.
    ///
    /// ```text
    /// acceptor --mailbox--> event loops --arrivals, steps--> updater
    ///                        |       |                        |   |
    ///                        |    workers                workers  |
    ///                        +-------+-------> store <--------+---+
    /// ```
    pub fn serve_during(
        self,
        store: Engine,
        run_node: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (server, endpoint) = (self.server, store.local_node().endpoint());
        let (handle, shutdown) = (server.handle(), endpoint.shutdown().clone());
        endpoint.redis_server.get_or_init(|| handle.clone());
        let service = Service::new(store, self.settings, self.address, handle);
        let (updater, _log_port) = match service.store.log() {
            None => (Some(Updater::start(&service).map_err(Error::Io)?), None),
            Some(store) => (None, Some(LogPort::attach(&service, &store.log))),
        };
        // The other half of the processors is left to the store.
        let max_workers = workers::max_for_loops();
        let count = (processors() / 2)
            .min(max_workers / WORKERS_PER_LOOP)
            .clamp(1, MAX_LOOPS);
        let start_loop = |_| event_loop::start(&service, updater.clone(), max_workers / count);
        let loops = (0..count).map(start_loop);
        let loops: Loops = loops.collect::<Result<_, _>>().map_err(Error::Io)?;
        let mut ports = vec![(service.clone(), server)];
        if let Some(server) = self.sentinel_server {
            ports.push((service.for_sentinel_port(&server), server));
        }
        let services = Vec::from_iter(ports.iter().map(|(service, _)| service.clone()));
        start_surveys(&services, shutdown.clone()).map_err(Error::Io)?;
        let leaving = shutdown.clone();
        spawn("redis watchdog", move || watch(&services, &leaving)).map_err(Error::Io)?;
        let mut acceptors = Vec::new();
        for (service, server) in ports {
            let (updater, loops) = (updater.clone(), loops.clone());
            acceptors.push(
                spawn("redis", move || accept(server, service, updater, loops))
                    .map_err(Error::Io)?,
            );
        }
        let result = run_node();
        shutdown.request();
        for acceptor in acceptors {
            // A panic of that thread has been logged already.
            let _ = acceptor.join();
        }
        for mailbox in loops.iter() {
            mailbox.post(Message::Stop);
        }
        updater.iter().for_each(|updater| updater.stop());
        result
    }
}

type Loops = Arc<[Arc<Mailbox<Message>>]>;

fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<thread::JoinHandle<()>> {
    thread::Builder::new().name(name.into()).spawn(run)
}

/// Reviews the ports until the node begins to leave, and then stops them. The Redis port comes first.
fn watch(services: &[Arc<Service>], leaving: &Shutdown) {
    let main = &services[0];
    while !leaving.wait_for(REVIEW_INTERVAL) {
        if let Some(sentinel) = &main.sentinel
            && let Some(age) = sentinel.review(&main.store)
        {
            services
                .iter()
                .for_each(|service| service.clients.cut_off(age));
        }
        main.review();
    }
    services.iter().for_each(|service| service.server.stop());
}

/// Starts the thread with which a Sentinel watches the other members, if this node is a Sentinel.
fn start_surveys(services: &[Arc<Service>], leaving: Shutdown) -> io::Result<()> {
    if let Some(sentinel) = services[0].sentinel.clone() {
        let store = services[0].store.clone();
        let hubs = Vec::from_iter(
            services
                .iter()
                .map(|service| (service.kind, service.hub.clone())),
        );
        spawn("redis sentinel", move || {
            while !leaving.wait_for(sentinel.survey(&store, &hubs)) {}
        })?;
    }
    Ok(())
}

/// Deals the server's connections out to the event loops until the server has stopped.
fn accept(server: Server, service: Arc<Service>, updater: Option<Arc<Updater>>, loops: Loops) {
    let count = AtomicUsize::new(0);
    server.accept_all(move |accepted| {
        if let Some(connection) = Connection::open(accepted, &service, updater.clone()) {
            let next = count.fetch_add(1, Relaxed) % loops.len();
            loops[next].post(Message::Accepted(Box::new(connection)));
        }
    });
}
