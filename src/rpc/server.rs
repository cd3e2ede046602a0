//! [`Server`] is a blocking Thrift server with one thread for each connection.
//!
//! The Thrift crate's own `TServer` is not used. It has a fixed pool of workers and occupies one worker
//! for each *connection*, so two nodes that forward calls to each other can exhaust the pool and
//! deadlock. It also cannot be stopped, and limits neither connections nor waiting times. This server
//! binds its port before the node announces itself, and lets calls in progress finish when it stops.
//!
//! [`ServerLimits`] restricts the number of connections, both in total and per address. It also sets
//! the maximum message size and the timeouts for messages, replies and idle connections. Strings and
//! lists have fixed limits. The server closes a connection that sends malformed input, and logs at most
//! 20 such lines per second. [`ServerStats`] counts all of these events.
//!
//! The server never rejects a trusted connection, because that would also reject gossip. At the connection
//! limit it evicts the connections that have been idle longest. If it cannot accept a connection
//! because it has run out of file descriptors, it also evicts idle connections and tries again. If it
//! cannot start a thread, it closes the new connection and waits a moment.
//!
//! An evicted connection keeps its thread until its call ends, so the connection limit alone does not limit the
//! threads. In a command, the port therefore has a share of the host's threads, and clients may hold only a part of
//! that share. If all of their threads are busy, a new client waits in the `lobby` or is disconnected, while other
//! members still get through.
//!
//! With an [`Identity`], only peers with a certificate from the same CA can make calls. The TLS
//! handshake runs on the connection's own thread. Without an identity, the server turns `strangers`
//! away, and any other peer can call every method except the local methods (see `dispatch`).

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use log::{debug, warn};
use thrift::server::TProcessor;

use crate::diststore::ServerStats;
use crate::rpc::dispatch::{Methods, Protocol, Rules, Thrift};
use crate::rpc::limits::ServerLimits;
use crate::rpc::lobby::Lobby;
use crate::rpc::method_times::Times;
use crate::rpc::server_state::{Closing, Connection, ServerState};
use crate::rpc::stats::CloseReason;
use crate::rpc::strangers::Doorkeeper;
use crate::rpc::timed::linger;
use crate::rpc::tls::identity::Identity;
use crate::sys::{self, Share, TcpListener, TcpStream, shares, thread};

/// The stack size of a connection's thread in bytes. Only the pages that are used take memory.
const STACK: usize = 1024 * 1024;

/// The number of attempts to find a port that is free on all listening addresses.
const BIND_ATTEMPTS: usize = 16;

/// The pause after a failed accept, so that the loop does not spin.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// The longest time for which the server keeps reading from a connection that it is closing.
pub(crate) const LINGER: Duration = Duration::from_secs(1);

/// The error codes which mean that the process or the host has run out of file descriptors.
const PROCESS_LIMIT: i32 = nix::libc::EMFILE;
const HOST_LIMIT: i32 = nix::libc::ENFILE;

/// A server that has bound one port on one or more addresses of this host.
pub struct Server {
    listeners: Vec<TcpListener>,
    handle: ServerHandle,
}

/// A handle that stops a server and reads its counters. Any thread can use it, even after the server
/// has stopped.
#[derive(Clone)]
pub struct ServerHandle {
    state: Arc<ServerState>,
    /// The addresses of the listeners. `stop` connects to them to wake the accepting threads.
    addresses: Vec<SocketAddr>,
}

impl Server {
    /// Binds `port` on all of `addresses`. With port 0, the system chooses a port that is free on all
    /// of them. If an identity is given, every peer must present a certificate from its CA.
    ///
    /// # Errors
    /// Fails if the port is in use on any of the addresses, or if an address does not belong to this
    /// host.
    pub fn bind(
        addresses: &[IpAddr],
        port: u16,
        limits: ServerLimits,
        identity: Option<Identity>,
    ) -> io::Result<Server> {
        let retries = if port == 0 { BIND_ATTEMPTS - 1 } else { 0 };
        let mut tries = (0..retries).map(|_| listen(addresses, port));
        let bound = tries.find_map(Result::ok);
        let listeners = bound.map_or_else(|| listen(addresses, port), Ok)?;
        let addresses = listeners.iter().map(TcpListener::local_addr);
        let addresses = addresses.collect::<Result<_, _>>()?;
        let state = ServerState::new(limits, identity);
        let handle = ServerHandle { state, addresses };
        Ok(Server { listeners, handle })
    }

    /// Returns the bound port.
    pub fn port(&self) -> u16 {
        self.handle.addresses.first().map_or(0, SocketAddr::port)
    }

    /// Returns a handle to this server.
    pub fn handle(&self) -> ServerHandle {
        self.handle.clone()
    }

    /// Names the methods by which the server recognizes the connections of other members.
    pub(crate) fn set_member_methods(&self, methods: Vec<String>) {
        self.handle.state.member_methods.get_or_init(|| methods);
    }

    /// Serves calls, and blocks until [`ServerHandle::stop`] is called. It then waits for calls in
    /// progress to finish, for at most [`ServerLimits::drain_timeout`].
    ///
    /// Handlers run on the thread of their connection and may block. Each connection handles one call
    /// at a time. Calls that `rules` does not allow are denied.
    pub(crate) fn run(
        self,
        processor: impl TProcessor + Send + Sync + 'static,
        methods: Methods,
        rules: Rules,
    ) {
        let (processor, gate) = (Box::new(processor), rules.gate.clone());
        let protocol = Arc::new(Thrift {
            processor,
            methods,
            rules,
        });
        let start =
            move |connection| start_connection(connection, protocol.clone(), &shares().thrift);
        let state = self.handle.state.clone();
        let lobby = Lobby::open(&state, start.clone());
        let start = move |tcp, peer| {
            let passed = match &lobby {
                Some(lobby) => lobby.receive(tcp, peer),
                None => Some(tcp),
            };
            if let Some(tcp) = passed {
                start(state.insert(tcp, peer));
            }
        };
        // With TLS, the handshake decides who gets in.
        if self.handle.state.identity.is_some() {
            return self.accept_sockets(start);
        }
        let doorkeeper = Arc::new(Doorkeeper { gate, start });
        self.accept_sockets(move |tcp, peer| doorkeeper.receive(tcp, peer));
    }

    /// Works like [`run`](Server::run), but for any protocol, and with threads from `share`.
    pub(crate) fn run_protocol(self, protocol: impl Protocol, share: &'static Share) {
        let protocol = Arc::new(protocol);
        self.accept_all(move |connection| start_connection(connection, protocol.clone(), share));
    }

    /// Works like [`run`](Server::run), but only passes each new connection to `start`.
    pub(crate) fn accept_all(self, start: impl Fn(Connection) + Send + Sync + 'static) {
        let state = self.handle.state.clone();
        self.accept_sockets(move |tcp, peer| start(state.insert(tcp, peer)));
    }

    fn accept_sockets(self, start: impl Fn(TcpStream, SocketAddr) + Send + Sync + 'static) {
        let (state, start) = (self.handle.state, Arc::new(start));
        for listener in self.listeners {
            let (server, start) = (state.clone(), start.clone());
            let accept = move || accept_connections(&listener, &server, &*start);
            if !spawn("acceptor", accept) {
                warn!(
                    "the server is stopping because no thread could be started to accept \
                 connections"
                );
                state.stopping.request();
            }
        }
        state.stopping.wait();
        state.drain();
    }
}

impl ServerHandle {
    /// Tells the server to stop accepting connections and to shut down. Blocks for at most a second.
    pub fn stop(&self) {
        self.state.stopping.request();
        for address in &self.addresses {
            // Only a new connection wakes a blocked `accept`. Connecting to an unspecified address
            // works too, because the system treats it as loopback.
            let _ = TcpStream::connect_timeout(address, Duration::from_secs(1));
        }
        self.state.stop_reading();
    }

    /// Waits until a server that is being stopped has no connections, for at most [`ServerLimits::drain_timeout`].
    pub(crate) fn wait_for_connections(&self) {
        self.state.wait_for_connections();
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.state.stopping.is_requested()
    }

    /// Returns the limits that the server imposes on its peers.
    pub(crate) fn limits(&self) -> &ServerLimits {
        &self.state.limits
    }

    /// Returns the current values of the server's counters.
    pub fn stats(&self) -> ServerStats {
        let open = self.state.open_connections();
        self.state.counters.stats(open)
    }

    /// Returns the call counts and latencies of each method, by method name.
    pub fn methods(&self) -> BTreeMap<String, Arc<Times>> {
        self.state.methods.all()
    }
}

/// Accepts connections of one listener until the server stops.
fn accept_connections(
    listener: &TcpListener,
    server: &Arc<ServerState>,
    start: &impl Fn(TcpStream, SocketAddr),
) {
    while !server.stopping.is_requested() {
        match listener.accept() {
            Ok((tcp, peer)) => start(tcp, peer),
            Err(e) => recover(&e, server),
        }
    }
}

/// Starts the thread of a connection.
fn start_connection(connection: Connection, protocol: Arc<impl Protocol>, share: &'static Share) {
    let (server, peer) = (connection.server.clone(), connection.peer);
    let permit = match connection.wait_for_thread(share) {
        Ok(permit) => permit,
        Err(closing) => return server.report_closing(peer, &closing),
    };
    let serve = move || match serve_connection(&connection, &*protocol) {
        Ok(()) => debug!("{peer} has closed its connection"),
        Err(closing) => {
            connection.server.report_closing(peer, &closing);
            // A client that was turned away has no reply to receive, and must free its thread.
            if closing.reason != Some(CloseReason::NoThread) {
                linger(&connection.tcp, LINGER);
            }
        }
    };
    if !spawn("connection", permit.during(serve)) {
        let closing = Closing::new(CloseReason::NoThread, "no thread could be started");
        server.report_closing(peer, &closing);
        // Free some threads, or idle connections would lock out the gossip of other nodes.
        server.evict_idle("the process cannot start any more threads");
        thread::sleep(ACCEPT_BACKOFF);
    }
}

fn serve_connection<P: Protocol>(connection: &Connection, protocol: &P) -> Result<(), Closing> {
    match connection.open(P::CLIENT_CERTIFICATES)? {
        Some(stream) => protocol.serve(connection, stream),
        None => Ok(()),
    }
}

/// Handles a failed accept: makes room if descriptors are exhausted, and waits a moment.
fn recover(error: &io::Error, state: &ServerState) {
    state.counters.failed_accepts.fetch_add(1, Relaxed);
    let line = format_args!("cannot accept connections now: {error}");
    state.log_limiter.warn(line);
    if matches!(error.raw_os_error(), Some(PROCESS_LIMIT | HOST_LIMIT)) {
        state.evict_idle("the process has run out of file descriptors");
    }
    thread::sleep(ACCEPT_BACKOFF);
}

/// Starts a thread, and returns false if that fails.
fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> bool {
    let thread = thread::Builder::new().name(name.into()).stack_size(STACK);
    thread.spawn(body).is_ok()
}

/// Listens on the same port on all of `addresses`.
fn listen(addresses: &[IpAddr], port: u16) -> io::Result<Vec<TcpListener>> {
    let mut listeners: Vec<TcpListener> = Vec::new();
    for address in addresses {
        let port = match listeners.first() {
            Some(first) => first.local_addr()?.port(),
            None => port,
        };
        listeners.push(sys::listen(SocketAddr::new(*address, port))?);
    }
    Ok(listeners)
}
