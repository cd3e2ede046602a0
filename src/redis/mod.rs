//! The Redis port of a store node: RESP2, RESP3, inline commands and pipelines.
//!
//! This module lies above the store. It uses only `store::access`, `store::bus` and `store::work_memory`, and knows
//! nothing about replication. Most commands, and all scripts and transactions, are a function from a key's entry to a
//! new entry and a reply. The `updater` runs them by a read and a conditional write. Plain reads, writes and increments
//! go to the store directly.
//!
//! A file uses only the files in the rows below its own.
//!
//! | file | job |
//! |---|---|
//! | `event_loop` | Gives many connections their turns, and starts their reads and writes together. |
//! | `connection` | Reads and writes a socket, and decides when to close it. |
//! | `session` | Routes each command of a connection. |
//! | `pipeline`, `transaction` | Collect consecutive commands, and the commands between `MULTI` and `EXEC`. |
//! | `batch`, `exec` | Run a connection's tasks in the order of each key, and split a transaction by its keys. |
//! | `updater` | Runs the tasks of all connections that must read a key before they write it. |
//! | `group` | Combines the tasks that wait for one key into one write. |
//! | `evaluation` | Applies a task to a key's entry. |
//! | `script_host` | Runs the commands that a script calls. |
//! | `rights` | Says which rights a command needs. |
//! | `commands` | Lists the commands with their arguments and handlers. |
//! | `info`, `keyspace`, `pubsub`, `scripting` | Answer commands about the server, all keys, channels and scripts. |
//! | `client`, `service` | Hold the settings of a connection, and what all connections share. |
//! | `need`, `task` | Define what a connection waits for, and what can happen to a key at one instant. |
//! | `hub`, `cursors`, `script_cache`, `interpreters` | Hold subscriptions, `SCAN` positions, scripts and Lua states. |
//! | `logins` | Makes a login wait for its slow hash, or for the penalty of a failure. |
//! | `syntax`, `writes` | Turn the arguments of a command into operations, and operations into writes. |
//! | `operation`, `lua` | Apply an operation to a key's entry, and run a script in a sandbox. |
//! | `input`, `output`, `room` | Buffer requests and replies, and reserve memory for the values of a batch. |
//! | `mailbox`, `workers`, `recent` | Bring messages to an event loop, run jobs that may block, and cache. |
//! | `request`, `reply`, `float`, `glob`, `password` | Parse and encode, without any I/O. |

mod batch;
mod client;
mod commands;
mod connection;
mod cursors;
mod evaluation;
mod event_loop;
mod exec;
mod float;
mod glob;
mod group;
mod hub;
mod info;
mod input;
mod interpreters;
mod keyspace;
mod logins;
mod lua;
mod mailbox;
mod need;
mod operation;
mod output;
mod password;
mod pipeline;
mod pubsub;
mod recent;
mod reply;
pub mod request;
mod rights;
mod room;
mod script_cache;
mod script_host;
mod scripting;
mod service;
mod session;
mod syntax;
mod task;
mod transaction;
mod updater;
mod workers;
mod writes;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use log::info;

use self::connection::{Connection, NO_TIMEOUT};
pub(crate) use self::password::Password;
pub(crate) use self::service::{Settings, Transactions};
use self::{event_loop::Message, mailbox::Mailbox, service::Service, updater::Updater};
use crate::base::error::Error;
use crate::rpc::limits::ServerLimits;
use crate::rpc::server::Server;
use crate::rpc::tls::identity::Identity;
use crate::store::thrift_port::StoreHandler;
use crate::sys::{processors, thread};

/// The most event loops of a port.
const MAX_LOOPS: usize = 8;

/// A port has fewer event loops if each would get fewer workers than this.
const WORKERS_PER_LOOP: usize = 16;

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
    pub fn serve_during(
        self,
        store: StoreHandler,
        run_node: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (server, endpoint) = (self.server, store.local_node().endpoint());
        let (handle, shutdown) = (server.handle(), endpoint.shutdown().clone());
        endpoint.redis_server.get_or_init(|| handle.clone());
        let service = Service::new(store, self.settings, self.address.port(), handle.clone());
        let updater = Updater::start(&service).map_err(Error::Io)?;
        // The other half of the processors is left to the store.
        let max_workers = workers::max_for_loops();
        let count = (processors() / 2)
            .min(max_workers / WORKERS_PER_LOOP)
            .clamp(1, MAX_LOOPS);
        let loops = (0..count).map(|_| event_loop::start(&updater, max_workers / count));
        let loops = loops.collect::<Result<_, _>>().map_err(Error::Io)?;
        let leaving = shutdown.clone();
        let stop = move || {
            leaving.wait();
            handle.stop();
        };
        let stopper = thread::Builder::new().name("redis stopper".into());
        stopper.spawn(stop).map_err(Error::Io)?;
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
