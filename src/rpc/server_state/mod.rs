//! `ServerState` holds what a server's threads share, and `Connection` is what each thread serves.

mod eviction;

use std::fmt;
use std::io;
use std::net::{IpAddr, Shutdown as Direction, SocketAddr};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use log::{debug, warn};

use self::eviction::ConnectionTable;
pub(crate) use self::eviction::{Caller, Usage};
use crate::auth::{Gate, Login, Principal};
use crate::base::closer::Closer;
use crate::base::log_limit::LogLimiter;
use crate::base::plural::counted;
use crate::base::shutdown::Shutdown;
use crate::rpc::limits::ServerLimits;
use crate::rpc::method_times::{MethodTimes, split_string};
use crate::rpc::stats::{CloseReason, Counters};
use crate::rpc::stream::Stream;
use crate::rpc::tls::identity::{ClientCertificates, Identity};
use crate::rpc::tunnel::Tunnels;
use crate::sys::{Condvar, Instant, Mutex, Share, TcpStream, ThreadPermit, shares, thread};

/// Quick methods with which both members and clients begin. A health probe, for example, begins with `ping`.
const GREETINGS: &[&str] = &[
    "ping",
    "service_type",
    "members",
    "get_all",
    "network_time",
    "trust_list",
    "stats",
];

/// How long a client's first call waits for room among the clients. It occupies a thread of the members meanwhile.
const CLIENT_PATIENCE: Duration = Duration::from_millis(50);

/// How long a new connection waits for a thread. It may come from a member, so it must outlast the waiting clients.
const NEWCOMER_PATIENCE: Duration = Duration::from_secs(1);

/// The time that the threads of evicted connections get to end, before more connections are evicted.
const EVICTION_PAUSE: Duration = Duration::from_millis(5);

/// The limits, the open connections, the counters and the stop switch of one server.
#[derive(Default)]
pub(crate) struct ServerState {
    pub limits: ServerLimits,
    pub identity: Option<Identity>,
    pub stopping: Shutdown,
    open: Mutex<ConnectionTable<Arc<Closer>>>,
    /// Notified when a connection has closed.
    closed: Condvar,
    pub counters: Counters,
    pub methods: MethodTimes,
    pub log_limiter: LogLimiter,
    pub tunnels: Tunnels,
    /// The methods by which the connections of other members are recognized.
    pub member_methods: OnceLock<Vec<String>>,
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
    pub closer: Arc<Closer>,
    pub peer: SocketAddr,
    pub server: Arc<ServerState>,
    pub usage: Arc<Usage>,
    client_permit: OnceLock<ThreadPermit>,
    number: u64,
}

/// A connection's place in the server's table.
pub(crate) struct Seat {
    server: Arc<ServerState>,
    number: u64,
}

impl Seat {
    /// Sets whether the connection is exempt from eviction. Returns false if too many are exempt already.
    pub fn set_pinned(&self, is_pinned: bool) -> bool {
        let max = self.server.limits.max_connections;
        self.server
            .open
            .lock()
            .set_pinned(self.number, is_pinned, max)
    }
}

impl Connection {
    pub fn seat(&self) -> Seat {
        Seat {
            server: self.server.clone(),
            number: self.number,
        }
    }

    /// Prepares the stream for calls. None if the peer closed it without sending anything.
    pub fn open(&self, clients: ClientCertificates) -> io::Result<Option<Stream>> {
        let (limits, tcp) = (&self.server.limits, &self.tcp);
        tcp.set_nodelay(true)?;
        let mut tls = None;
        if let Some(identity) = &self.server.identity {
            let (handshake, record) = (limits.handshake_timeout, limits.message_timeout);
            tcp.set_read_timeout(Some(handshake))?;
            tcp.set_write_timeout(Some(handshake))?;
            tls = identity.accept(tcp.clone(), handshake, record, clients)?;
            if tls.is_none() {
                return Ok(None);
            }
        }
        tcp.set_read_timeout(Some(limits.read_timeout()))?;
        tcp.set_write_timeout(Some(limits.message_timeout))?;
        let tcp = tcp.clone();
        Ok(Some(Stream::new(tcp, tls)))
    }

    /// Runs `read`, which waits for the next request. Returns None if the connection must be closed instead.
    pub fn wait_for_request<T>(&self, read: impl FnOnce() -> T) -> Option<T> {
        if self.server.identity.is_none() {
            return Some(read());
        }
        self.closer.set_watched(true);
        let request = read();
        self.closer.set_watched(false);
        if self.closer.is_requested() {
            None
        } else {
            Some(request)
        }
    }

    pub fn login(&self) -> Login {
        Login {
            closer: Arc::downgrade(&self.closer),
            peer: self.peer,
        }
    }

    /// Identifies the peer of the stream that [`open`](Connection::open) has returned. Returns None if the
    /// server uses TLS and the peer has presented no certificate.
    pub fn principal(&self, stream: &Stream, gate: &Gate) -> Option<Principal> {
        let (Some(identity), Some(tls)) = (&self.server.identity, &stream.tls) else {
            return Some(Principal::Unrestricted);
        };
        let certificate = tls.inspect(|tls| identity.certificate_of(tls))?;
        Some(gate.admit(&certificate, &self.login()))
    }

    /// Makes the server evict other connections before this one.
    pub fn prefer(&self) {
        self.usage.is_preferred.store(true, Relaxed);
    }

    /// Returns a permit from `share` for this connection's thread. Blocks for a moment if the share is used up.
    pub fn wait_for_thread(&self, share: &'static Share) -> Result<ThreadPermit, Closing> {
        // Otherwise the connection could evict itself.
        let was_busy = self.usage.is_busy.swap(true, Relaxed);
        let permit = self.take_permit(share, NEWCOMER_PATIENCE);
        self.usage.is_busy.store(was_busy, Relaxed);
        permit
    }

    /// Records that a call has arrived, so that evicting the connection would free no thread.
    pub fn mark_busy(&self) {
        self.usage.is_busy.store(true, Relaxed);
    }

    /// Records that the Thrift call which starts with these bytes has arrived. Fails if it is the first call of a
    /// client, and other clients keep all their threads busy.
    pub fn begin_call(&self, call: &[u8]) -> Result<(), Closing> {
        self.mark_busy();
        if self.usage.caller.get().is_some() {
            return Ok(());
        }
        let Some(caller) = self.server.caller_of(call) else {
            self.usage.greeted.get_or_init(Instant::now);
            return Ok(());
        };
        if *self.usage.caller.get_or_init(|| caller) == Caller::Client {
            let permit = self.take_permit(&shares().thrift_clients, CLIENT_PATIENCE)?;
            self.client_permit.get_or_init(|| permit);
        }
        Ok(())
    }

    /// Takes a permit, and evicts idle connections for as long as there is none.
    fn take_permit(
        &self,
        share: &'static Share,
        patience: Duration,
    ) -> Result<ThreadPermit, Closing> {
        let (server, began) = (&self.server, Instant::now());
        let mut has_evicted = false;
        loop {
            if let Some(permit) = share.take() {
                return Ok(permit);
            }
            let why = format!(
                "all {} threads for such connections are in use",
                share.limit()
            );
            if began.elapsed() >= patience {
                return Err(Closing::new(CloseReason::NoThread, why));
            }
            let caller = self.usage.caller.get().copied();
            has_evicted |= server.evict_for_thread(caller, &why);
            // Clients that waited in vain would hold up the connections behind them, which may come from members.
            if caller == Some(Caller::Client) && !has_evicted {
                return Err(Closing::new(CloseReason::NoThread, why));
            }
            thread::sleep(EVICTION_PAUSE);
        }
    }

    /// Records that a call was served, which resets the connection's age for eviction.
    pub fn record_use(&self) {
        self.usage.last_use.store(self.server.newest(), Relaxed);
        self.usage.is_busy.store(false, Relaxed);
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

    /// Returns true if one more Thrift client can be served without an eviction, and some room remains for the
    /// short connections of members. They come in bursts, and one that finds the table full may cut off a call.
    pub fn has_room_for_client(&self) -> bool {
        let clients = &shares().thrift_clients;
        let max = self.limits.max_connections;
        self.open_connections() < max - (max / 4).min(64) && clients.used() < clients.limit()
    }

    /// Evicts a few idle connections, only of `caller` if that is given. Returns false if there are none.
    pub fn evict_for_thread(&self, caller: Option<Caller>, why: &str) -> bool {
        let evicted = self.open.lock().evict_for_thread(self.newest(), caller);
        let has_evicted = !evicted.is_empty();
        self.close_evicted(evicted, CloseReason::Evicted, format_args!("{why}"));
        has_evicted
    }

    /// Returns who makes the Thrift call that starts with these bytes, or None for one of the [`GREETINGS`].
    pub fn caller_of(&self, call: &[u8]) -> Option<Caller> {
        let (name, _) = call.get(4..).and_then(split_string).unwrap_or_default();
        let mut methods = self.member_methods.get().into_iter().flatten();
        if methods.any(|method| method.as_bytes() == name) {
            Some(Caller::Member)
        } else if GREETINGS.iter().any(|method| method.as_bytes() == name) {
            None
        } else {
            Some(Caller::Client)
        }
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
        let closer = Arc::new(Closer::new(tcp.clone()));
        Connection {
            usage: self.open.lock().insert(number, peer.ip(), closer.clone()),
            tcp,
            closer,
            peer,
            server: self.clone(),
            client_permit: OnceLock::new(),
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
        let reason = from.map_or(CloseReason::Evicted, |_| CloseReason::EvictedByAddress);
        self.close_evicted(evicted, reason, why);
    }

    fn close_evicted(
        &self,
        evicted: Vec<Arc<Closer>>,
        reason: CloseReason,
        why: fmt::Arguments<'_>,
    ) {
        let Some(first) = evicted.first() else {
            return;
        };
        let (count, peer) = (evicted.len(), first.tcp.peer_addr());
        let peer = peer.map_or_else(|_| "an unknown address".into(), |peer| peer.to_string());
        self.counters.close(reason, count);
        self.log_limiter.warn(format_args!(
            "closed {count} idle connections, including one from {peer}: {why}"
        ));
        for closer in evicted {
            closer.close();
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
        for closer in self.open.lock().connections() {
            let _ = closer.tcp.shutdown(Direction::Read);
        }
    }

    /// Waits for up to the drain timeout until all connections have finished.
    pub fn wait_for_connections(&self) {
        let (closed, timeout) = (&self.closed, self.limits.drain_timeout);
        closed.wait_while_for(&mut self.open.lock(), |open| !open.is_empty(), timeout);
    }

    /// Lets the connections finish for up to the drain timeout, and then closes the rest.
    pub fn drain(&self) {
        self.stop_reading();
        self.wait_for_connections();
        let open = self.open.lock();
        for closer in open.connections() {
            let _ = closer.tcp.shutdown(Direction::Both);
        }
        let unfinished = open.len();
        drop(open);
        if unfinished > 0 {
            let unfinished = counted(unfinished, "unfinished call");
            warn!("the server stopped with {unfinished}");
        }
    }
}
