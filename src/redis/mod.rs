//! The Redis port of a store node: RESP2, RESP3, inline commands and pipelines.
//!
//! This module lies above the store. It uses only the operations in `store::access`, and knows nothing about
//! replication. Most commands are a pure function from a key's entry to a new entry and a reply, which `batch`
//! runs by a read and a conditional write. Plain reads, writes and increments go to the store directly.
//!
//! A file uses only the files in the rows below its own.
//!
//! | file | job |
//! |---|---|
//! | `event_loop` | Gives many connections their turns, and starts their reads and writes together. |
//! | `mailbox`, `workers` | Bring messages to an event loop, and run the jobs that may block. |
//! | `connection` | Reads and writes a socket, and decides when to close it. |
//! | `session` | Routes each command, and collects the commands of a pipeline into batches. |
//! | `transaction` | Queues the commands between `MULTI` and `EXEC`, and confines them to one key. |
//! | `commands` | Lists the commands with their arguments and handlers. |
//! | `client`, `info`, `keyspace` | Answer the commands about the connection, the server, and all keys. |
//! | `batch` | Runs operations on the store, in the order of each key's commands. |
//! | `syntax`, `writes` | Turn the arguments of a command into operations, and operations into writes. |
//! | `operation` | Applies an operation to a key's entry. |
//! | `input`, `output` | Buffer requests and replies. |
//! | `request`, `reply`, `float`, `glob`, `password` | Parse and encode, without any I/O. |

mod batch;
mod client;
mod commands;
mod connection;
mod event_loop;
mod float;
mod glob;
mod info;
mod input;
mod keyspace;
mod mailbox;
mod operation;
mod output;
mod password;
mod reply;
pub mod request;
mod session;
mod syntax;
mod transaction;
mod workers;
mod writes;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicUsize, Ordering::Relaxed};

use log::info;

pub(crate) use self::password::Password;
use self::{client::Service, connection::Connection, event_loop::Message, mailbox::Mailbox};
use crate::base::error::Error;
use crate::rpc::limits::ServerLimits;
use crate::rpc::server::Server;
use crate::rpc::tls::identity::Identity;
use crate::store::thrift_port::StoreHandler;
use crate::sys::{Instant, processors, thread};

/// The most event loops of a port.
const MAX_LOOPS: usize = 8;

/// A bound Redis port.
pub(crate) struct RedisServer {
    server: Server,
    address: SocketAddr,
    password: Option<Password>,
}

impl RedisServer {
    /// Binds the port. With an identity, clients must present a certificate from its CA.
    ///
    /// # Errors
    /// [`Error::Bind`] if the port is in use, or the address does not belong to this host.
    pub fn bind(
        address: SocketAddr,
        limits: ServerLimits,
        identity: Option<Identity>,
        password: Option<Password>,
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
            password,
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
        let service = Arc::new(Service {
            store,
            password: self.password,
            port: self.address.port(),
            server: handle.clone(),
            started: Instant::now(),
            last_client_id: AtomicI64::new(0),
        });
        // The other half of the processors is left to the store.
        let loops =
            (0..(processors() / 2).clamp(1, MAX_LOOPS)).map(|_| event_loop::start(&service));
        let loops = loops.collect::<Result<_, _>>().map_err(Error::Io)?;
        let leaving = shutdown.clone();
        let stop = move || {
            leaving.wait();
            handle.stop();
        };
        let stopper = thread::Builder::new().name("redis stopper".into());
        stopper.spawn(stop).map_err(Error::Io)?;
        let serving = thread::Builder::new().name("redis".into());
        let serving = serving.spawn(move || serve(server, service, loops));
        let serving = serving.map_err(Error::Io)?;
        let result = run_node();
        shutdown.request();
        // A panic of that thread has been logged already.
        let _ = serving.join();
        result
    }
}

/// Deals the server's connections out to the event loops until the server has stopped, and then stops the loops.
fn serve(server: Server, service: Arc<Service>, loops: Arc<[Arc<Mailbox<Message>>]>) {
    let (mailboxes, count) = (loops.clone(), AtomicUsize::new(0));
    server.accept_all(move |accepted| {
        if let Some(connection) = Connection::open(accepted, &service) {
            let next = count.fetch_add(1, Relaxed) % mailboxes.len();
            mailboxes[next].post(Message::Accepted(Box::new(connection)));
        }
    });
    for mailbox in loops.iter() {
        mailbox.post(Message::Stop);
    }
}
