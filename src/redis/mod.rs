//! The Redis port of a store node: RESP2, RESP3, inline commands and pipelines.
//!
//! This module lies above the store. It uses only `store::access`, `store::bus` and `store::work_memory`, and knows
//! nothing about replication. `RedisServer::serve_during` shows its threads.
//!
//! A command travels down this table, and each part uses only the rows below its own.
//!
//! | part | job |
//! |---|---|
//! | `connections` | Serves the sockets, and routes each request. |
//! | `execution` | Runs commands, scripts and transactions against the store, in order. |
//! | `commands` | Defines each command's syntax, rights and effect. |
//! | `state` | Holds the settings of a client, and what all clients share. |
//! | `scripts`, `pubsub` | Run Lua in a sandbox, and bring messages to their subscribers. |
//! | `wire` | Parses requests and encodes replies. |
//! | `workers`, `recent`, `profile` | Run jobs that may block, cache, and name a client. |

mod commands;
mod connections;
mod execution;
mod profile;
mod pubsub;
mod recent;
mod scripts;
mod sentinel;
mod state;
mod wire;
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
use self::sentinel::SURVEY_INTERVAL;
use self::state::service::Service;
use self::wire::reply;
use crate::base::error::Error;
use crate::base::shutdown::Shutdown;
use crate::rpc::limits::ServerLimits;
use crate::rpc::server::Server;
use crate::rpc::tls::identity::Identity;
use crate::store::thrift_port::StoreHandler;
use crate::sys::{processors, thread};

pub(crate) use self::state::password::Password;
pub(crate) use self::state::service::{Pipelines, Settings, Transactions};
pub use self::wire::request;

/// The most event loops of a port.
const MAX_LOOPS: usize = 8;

/// A port has fewer event loops if each would get fewer workers than this.
const WORKERS_PER_LOOP: usize = 16;

/// How often the port checks whether any clients must be disconnected.
const REVIEW_INTERVAL: Duration = Duration::from_millis(200);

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
        ..node.clone()
    }
}

/// A bound Redis port.
pub(crate) struct RedisServer {
    server: Server,
    address: SocketAddr,
    settings: Settings,
}

impl RedisServer {
    /// Binds the port. With an identity, it uses TLS.
    ///
    /// # Errors
    /// [`Error::Bind`] if the port is in use, or the address does not belong to this host.
    pub fn bind(
        address: SocketAddr,
        limits: ServerLimits,
        identity: Option<Identity>,
        settings: Settings,
    ) -> Result<RedisServer, Error> {
        let scheme = if identity.is_some() {
            "rediss"
        } else {
            "redis"
        };
        let server = Server::bind(&[address.ip()], address.port(), limits, identity);
        let server = server.map_err(|e| Error::Bind(address.into(), e))?;
        let address = SocketAddr::new(address.ip(), server.port());
        info!("{scheme}://{address} is the Redis port of this node");
        Ok(RedisServer {
            server,
            address,
            settings,
        })
    }

    /// Serves `store` to Redis clients while `run_node` runs its node, and returns the result of `run_node`.
    ///
    /// The port closes as soon as the node begins to leave. The store is still running then, so the commands in
    /// progress get their real results instead of an unknown outcome.
    ///
    /// These are the port's threads, and the queues between them. Answers come back through the same queues. A
    /// watchdog disconnects the clients that must reconnect, and stops the acceptor. A Sentinel has one more thread.
    ///
    /// ```text
    /// acceptor --mailbox--> event loops --arrivals, steps--> updater
    ///                        |       |                        |   |
    ///                        |    workers                workers  |
    ///                        +-------+-------> store <--------+---+
    /// ```
    pub fn serve_during(
        self,
        store: StoreHandler,
        run_node: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (server, endpoint) = (self.server, store.local_node().endpoint());
        let (handle, shutdown) = (server.handle(), endpoint.shutdown().clone());
        endpoint.redis_server.get_or_init(|| handle.clone());
        let service = Service::new(store, self.settings, self.address, handle.clone());
        let updater = Updater::start(&service).map_err(Error::Io)?;
        // The other half of the processors is left to the store.
        let max_workers = workers::max_for_loops();
        let count = (processors() / 2)
            .min(max_workers / WORKERS_PER_LOOP)
            .clamp(1, MAX_LOOPS);
        let loops = (0..count).map(|_| event_loop::start(&updater, max_workers / count));
        let loops = loops.collect::<Result<_, _>>().map_err(Error::Io)?;
        start_surveys(service.clone(), shutdown.clone()).map_err(Error::Io)?;
        let leaving = shutdown.clone();
        let watch = move || {
            while !leaving.wait_for(REVIEW_INTERVAL) {
                service.review_clients();
            }
            handle.stop();
        };
        let watchdog = thread::Builder::new().name("redis watchdog".into());
        watchdog.spawn(watch).map_err(Error::Io)?;
        let serving = thread::Builder::new().name("redis".into());
        let serving = serving.spawn(move || serve(server, updater, loops));
        let serving = serving.map_err(Error::Io)?;
        let result = run_node();
        shutdown.request();
        // A panic of that thread has been logged already.
        let _ = serving.join();
        result
    }
}

/// Starts the thread with which a Sentinel watches the other members, if this node is a Sentinel.
fn start_surveys(service: Arc<Service>, leaving: Shutdown) -> io::Result<()> {
    if service.sentinel.is_some() {
        thread::Builder::new()
            .name("redis sentinel".into())
            .spawn(move || {
                while let Some(sentinel) = &service.sentinel
                    && !leaving.wait_for(SURVEY_INTERVAL)
                {
                    sentinel.survey(&service.store, &service.hub);
                }
            })?;
    }
    Ok(())
}

/// Deals the server's connections out to the event loops until the server has stopped, and then stops the loops.
fn serve(server: Server, updater: Arc<Updater>, loops: Arc<[Arc<Mailbox<Message>>]>) {
    let (shared, mailboxes, count) = (updater.clone(), loops.clone(), AtomicUsize::new(0));
    server.accept_all(move |accepted| {
        if let Some(connection) = Connection::open(accepted, &shared) {
            let next = count.fetch_add(1, Relaxed) % mailboxes.len();
            mailboxes[next].post(Message::Accepted(Box::new(connection)));
        }
    });
    for mailbox in loops.iter() {
        mailbox.post(Message::Stop);
    }
    updater.stop();
}
