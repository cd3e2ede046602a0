//! `ServerState` holds what a server's threads share, and `Connection` is what each thread serves.

mod eviction;

use std::fmt;
use std::io;
use std::net::{IpAddr, Shutdown as Direction, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use log::{debug, warn};

use self::eviction::ConnectionTable;
use crate::base::log_limit::LogLimiter;
use crate::base::plural::counted;
use crate::base::shutdown::Shutdown;
use crate::rpc::limits::ServerLimits;
use crate::rpc::method_times::MethodTimes;
use crate::rpc::stats::{CloseReason, Counters};
use crate::rpc::stream::Stream;
use crate::rpc::tls::identity::Identity;
use crate::rpc::tunnel::Tunnels;
use crate::sys::{Condvar, Mutex, TcpStream};

/// The limits, the open connections, the counters and the stop switch of one server.
#[derive(Default)]
pub(crate) struct ServerState {
    pub limits: ServerLimits,
    pub identity: Option<Identity>,
    pub stopping: Shutdown,
    open: Mutex<ConnectionTable<Arc<TcpStream>>>,
    /// Notified when a connection has closed.
    closed: Condvar,
    pub counters: Counters,
    pub methods: MethodTimes,
    pub log_limiter: LogLimiter,
    pub tunnels: Tunnels,
}

/// Why the server closes a connection.
pub(crate) struct Closing {
    /// None if the peer closed it in the middle of a message.
    pub reason: Option<CloseReason>,
    pub message: String,
}

impl Closing {
    pub fn new(reason: impl Into<Option<CloseReason>>, message: impl Into<String>) -> Closing {
        Closing {
            reason: reason.into(),
            message: message.into(),
        }
    }
}

impl From<io::Error> for Closing {
    fn from(error: io::Error) -> Closing {
        Closing::new(CloseReason::of_io(error.kind()), error.to_string())
    }
}

/// An accepted connection, in the server's table until it is dropped.
pub(crate) struct Connection {
    pub tcp: Arc<TcpStream>,
    pub peer: SocketAddr,
    pub server: Arc<ServerState>,
    last_use: Arc<AtomicU64>,
    number: u64,
}

impl Connection {
    /// Prepares the stream for calls. None if the peer closed it without sending anything.
    pub fn open(&self) -> io::Result<Option<Stream>> {
        let (limits, tcp) = (&self.server.limits, &self.tcp);
        tcp.set_nodelay(true)?;
        let mut tls = None;
        if let Some(identity) = &self.server.identity {
            let (handshake, record) = (limits.handshake_timeout, limits.message_timeout);
            tcp.set_read_timeout(Some(handshake))?;
            tcp.set_write_timeout(Some(handshake))?;
            tls = identity.accept(tcp.clone(), handshake, record)?;
            if tls.is_none() {
                return Ok(None);
            }
        }
        tcp.set_read_timeout(Some(limits.read_timeout()))?;
        tcp.set_write_timeout(Some(limits.message_timeout))?;
        let tcp = tcp.clone();
        Ok(Some(Stream::new(tcp, tls)))
    }

    /// Records that a call was served, which resets the connection's age for eviction.
    pub fn record_use(&self) {
        self.last_use.store(self.server.newest(), Relaxed);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.server.open.lock().remove(self.number);
        self.server.closed.notify_all();
    }
}

impl ServerState {
    pub fn new(limits: ServerLimits, identity: Option<Identity>) -> Arc<ServerState> {
        Arc::new(ServerState {
            limits,
            identity,
            ..ServerState::default()
        })
    }

    /// The number of open connections.
    pub fn open_connections(&self) -> usize {
        self.open.lock().len()
    }

    /// The number of the newest connection.
    fn newest(&self) -> u64 {
        self.counters.opened.load(Relaxed)
    }

    /// Adds a connection, and evicts idle ones if the limits require it.
    pub fn insert(self: &Arc<Self>, tcp: TcpStream, peer: SocketAddr) -> Connection {
        let number = self.counters.opened.fetch_add(1, Relaxed) + 1;
        if let Some(max) = self.limits.max_from(peer.ip()) {
            let why = format_args!("the limit of {max} connections per address was reached");
            self.make_room(max, Some(peer.ip()), why);
        }
        let max = self.limits.max_connections;
        self.make_room(
            max,
            None,
            format_args!("the limit of {max} open connections was reached"),
        );
        let tcp = Arc::new(tcp);
        Connection {
            last_use: self.open.lock().insert(number, peer.ip(), tcp.clone()),
            tcp,
            peer,
            server: self.clone(),
            number,
        }
    }

    /// Evicts idle connections, and logs `why` as the reason.
    pub fn evict_idle(&self, why: &str) {
        self.make_room(self.open_connections(), None, format_args!("{why}"));
    }

    /// If `max` connections are open, either in total or `from` one address, closes the connections
    /// that have been idle longest. Their next reads find the end of the stream.
    fn make_room(&self, max: usize, from: Option<IpAddr>, why: fmt::Arguments<'_>) {
        let evicted = self.open.lock().evict_if_full(self.newest(), max, from);
        let Some(first) = evicted.first() else {
            return;
        };
        let (count, peer) = (evicted.len(), first.peer_addr());
        let peer = peer.map_or_else(|_| "an unknown address".into(), |peer| peer.to_string());
        let reason = from.map_or(CloseReason::Evicted, |_| CloseReason::EvictedByAddress);
        self.counters.close(reason, count);
        self.log_limiter.warn(format_args!(
            "closed {count} idle connections, including one from {peer}: {why}"
        ));
        for tcp in evicted {
            let _ = tcp.shutdown(Direction::Both);
        }
    }

    /// Counts and logs why a connection is closed.
    pub fn report_closing(&self, peer: SocketAddr, closing: &Closing) {
        if let Some(reason) = closing.reason {
            self.counters.close(reason, 1);
        }
        let line = format!("closed the connection from {peer}: {}", closing.message);
        if closing.reason == Some(CloseReason::Idle) {
            debug!("{line}");
        } else {
            self.log_limiter.warn(format_args!("{line}"));
        }
    }

    /// Counts and logs a call that ended in an application exception. Its connection stays open.
    pub fn report_exception(&self, peer: SocketAddr, exception: &str) {
        self.counters.exceptions.fetch_add(1, Relaxed);
        let line = format_args!("call from {peer}: {exception}");
        self.log_limiter.warn(line);
    }

    /// Ends every connection after its current call, as if its peer had closed it.
    pub fn stop_reading(&self) {
        for tcp in self.open.lock().connections() {
            let _ = tcp.shutdown(Direction::Read);
        }
    }

    /// Waits for up to the drain timeout until all connections have finished, and then closes the rest.
    pub fn drain(&self) {
        self.stop_reading();
        let mut open = self.open.lock();
        let (closed, timeout) = (&self.closed, self.limits.drain_timeout);
        closed.wait_while_for(&mut open, |open| !open.is_empty(), timeout);
        for tcp in open.connections() {
            let _ = tcp.shutdown(Direction::Both);
        }
        let unfinished = open.len();
        drop(open);
        if unfinished > 0 {
            let unfinished = counted(unfinished, "unfinished call");
            warn!("the server stopped with {unfinished}");
        }
    }
}
