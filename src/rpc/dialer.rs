//! [`Dialer`] calls other nodes, and opens a new connection for each call.
//!
//! A legacy node serves one connection until it is closed before it accepts the next, so an idle
//! connection to a legacy node would lock out all other callers. For that reason `call` connects, makes
//! the call and closes the connection. Only a caller that knows its peer is not a legacy node should
//! keep connections open, with a `Pool`.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::auth::Gate;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::refusal::StoreError;
use crate::base::retry::until_resolved;
use crate::locator::{LocatorSyncClient, TLocatorSyncClient};
use crate::rpc::message::client_protocols;
use crate::rpc::stream::Stream;
use crate::rpc::timed::TimeLimit;
use crate::rpc::tls::identity::Identity;
use crate::rpc::watch::Watcher;
use crate::sys::{self, Instant, Mutex, MutexGuard, TcpStream};

pub use crate::rpc::message::{Input, Output, limits};

/// How long a call may block.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    /// The timeout for connecting.
    pub connect: Duration,
    /// The timeout for sending the request. It applies again to receiving the complete reply, and also
    /// to the TLS handshake.
    pub reply: Duration,
}

impl Timeouts {
    /// Creates timeouts from values in milliseconds.
    pub const fn of_millis(connect: u64, reply: u64) -> Timeouts {
        Timeouts {
            connect: Duration::from_millis(connect),
            reply: Duration::from_millis(reply),
        }
    }
}

impl Default for Timeouts {
    /// Allows 1 s to connect and 10 s for the reply, because the peer may have to call other nodes
    /// first.
    fn default() -> Timeouts {
        Timeouts::of_millis(1_000, 10_000)
    }
}

/// Connects to `location` without TLS, makes the calls in `body`, and closes the connection. For TLS,
/// use [`Dialer::call`].
///
/// `client` is the constructor of a generated client, for example `StoreSyncClient::new`. Each call
/// blocks for at most [`Timeouts::default`].
///
/// # Errors
/// Returns an [`Error`] that names the location if connecting or a call fails.
///
/// ```no_run
/// use thrifty_p2p::locator::{LocatorSyncClient, TLocatorSyncClient};
/// use thrifty_p2p::rpc::dialer::call;
///
/// let peer = "127.0.0.1:9900".parse()?;
/// let owner = call(LocatorSyncClient::new, &peer, |client| client.get_node(b"a".to_vec()))?;
/// println!("a belongs to {owner:?}");
/// # Ok::<(), thrifty_p2p::error::Error>(())
/// ```
pub fn call<C, T>(
    client: impl FnOnce(Input, Output) -> C,
    location: &Location,
    body: impl FnOnce(&mut C) -> thrift::Result<T>,
) -> Result<T, Error> {
    Dialer::default().call(client, location, body)
}

/// Opens connections to other nodes. They use plain TCP by default, and TLS if the dialer has an
/// identity.
///
/// Cloning is cheap. A handler gets its node's dialer from [`Node::dialer`](crate::node::Node::dialer).
#[derive(Debug, Clone, Default)]
pub struct Dialer {
    identity: Option<Identity>,
    /// The address from which connections to other hosts start. With `None`, the kernel chooses one.
    source: Option<IpAddr>,
    /// Set if every peer must be a node at this gate.
    gate: Option<Arc<Gate>>,
    /// Shared between the node, which adds and removes detours, and the pools, which use them.
    detours: Arc<Mutex<Detours>>,
    watcher: Option<Watcher>,
    limit: TimeLimit,
}

/// Maps each peer that this node cannot reach directly to a member that can reach it. Pools open new
/// connections to the peer through that member.
pub(crate) type Detours = BTreeMap<Location, Location>;

impl Dialer {
    /// Creates a dialer, which uses TLS if an identity is given.
    pub fn new(identity: Option<Identity>) -> Dialer {
        Dialer {
            identity,
            ..Dialer::default()
        }
    }

    /// Creates the dialer of a node. Without TLS, members recognize each other by their addresses, so a node on a host
    /// with several addresses calls from the one that it has `advertised`.
    pub(crate) fn of_node(identity: Option<Identity>, advertised: IpAddr) -> Dialer {
        let mut dialer = Dialer::new(identity);
        if !dialer.has_identity() && !advertised.is_loopback() && sys::is_own_address(advertised) {
            dialer.source = Some(advertised);
        }
        dialer
    }

    /// Returns a dialer that calls only peers whose own calls would pass `gate` as a node's.
    pub(crate) fn for_members(&self, gate: &Arc<Gate>) -> Dialer {
        Dialer {
            gate: Some(gate.clone()),
            ..self.clone()
        }
    }

    /// Returns a dialer whose messages may take longer than the reply timeout as long as they make progress.
    pub(crate) fn for_slow_links(&self) -> Dialer {
        Dialer {
            limit: TimeLimit::Stall,
            ..self.clone()
        }
    }

    /// Returns a dialer whose blocked calls regularly pass their peer and the time that they have waited to
    /// `should_leave`. If it returns true, the call fails as if it had timed out.
    pub(crate) fn watched(
        &self,
        should_leave: impl Fn(&Location, Duration) -> bool + Send + Sync + 'static,
    ) -> Dialer {
        Dialer {
            watcher: Some(Watcher(Arc::new(should_leave))),
            ..self.clone()
        }
    }

    /// Returns true if the dialer has an identity and therefore uses TLS.
    pub fn has_identity(&self) -> bool {
        self.identity.is_some()
    }

    /// Returns the identity, if the dialer uses TLS.
    pub(crate) fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    /// Connects to `location`, makes the calls in `body`, and closes the connection.
    ///
    /// # Errors
    /// Returns an [`Error`] that names the location if connecting or a call fails.
    pub fn call<C, T>(
        &self,
        client: impl FnOnce(Input, Output) -> C,
        location: &Location,
        body: impl FnOnce(&mut C) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        self.call_with_timeouts(Timeouts::default(), client, location, body)
    }

    /// Works like [`Dialer::call`], but with the given timeouts.
    ///
    /// # Errors
    /// Returns an [`Error`] that names the location if connecting or a call fails.
    pub fn call_with_timeouts<C, T>(
        &self,
        timeouts: Timeouts,
        client: impl FnOnce(Input, Output) -> C,
        location: &Location,
        body: impl FnOnce(&mut C) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        let stream = self.open(timeouts, location)?;
        call_over(&stream, timeouts, client, location, body)
    }

    /// Works like [`call_with_timeouts`](Dialer::call_with_timeouts), but gets around a cut link.
    pub(crate) fn call_by_detour<C, T>(
        &self,
        timeouts: Timeouts,
        client: impl FnOnce(Input, Output) -> C,
        location: &Location,
        body: impl FnOnce(&mut C) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        let stream = self.open_by_detour(timeouts, location, |_| ())?;
        call_over(&stream, timeouts, client, location, body)
    }

    /// Opens a connection and returns a client that can make several calls on it. Blocks for at most
    /// `timeouts`.
    ///
    /// If a call fails with anything other than an exception that the interface declares, drop the
    /// client to close the connection.
    ///
    /// # Errors
    /// Returns an [`Error`] that names the location if connecting fails.
    pub fn connect<C>(
        &self,
        timeouts: Timeouts,
        client: impl FnOnce(Input, Output) -> C,
        location: &Location,
    ) -> Result<C, Error> {
        let stream = self.open(timeouts, location)?;
        let (input, output) = client_protocols(stream, timeouts.reply);
        Ok(client(input, output))
    }

    /// Locks the map of peers that are reached through other members. Clones of a dialer share the map.
    /// Hold the lock only briefly.
    pub(crate) fn detours(&self) -> MutexGuard<'_, Detours> {
        self.detours.lock()
    }

    /// Works like [`open`](Dialer::open), but tunnels through another node while the link to `location`
    /// is cut. A direct connection is passed to `before_handshake` as soon as the peer's host has accepted it.
    pub(crate) fn open_by_detour(
        &self,
        timeouts: Timeouts,
        location: &Location,
        before_handshake: impl FnOnce(&Arc<TcpStream>),
    ) -> Result<Stream, Error> {
        let via = self.detours().get(location).cloned();
        let Some(via) = via else {
            let stream = self.open_plain(timeouts, location)?;
            before_handshake(&stream.tcp);
            return self.handshake(stream, timeouts, location);
        };
        let stream = self.open(timeouts, &via)?;
        let is_open = call_over(&stream, timeouts, LocatorSyncClient::new, &via, |node| {
            node.tunnel(location.into())
        })?;
        if is_open {
            return Ok(stream);
        }
        let failure = format!("the direct link is cut, and {via} could not open a tunnel to it");
        let failure = io::Error::new(io::ErrorKind::HostUnreachable, failure);
        Err(Error::Unreachable(location.clone(), failure))
    }

    /// Opens a connection and makes the handshake, if there is an identity.
    pub(crate) fn open(&self, timeouts: Timeouts, location: &Location) -> Result<Stream, Error> {
        let stream = self.open_plain(timeouts, location)?;
        self.handshake(stream, timeouts, location)
    }

    fn open_plain(&self, timeouts: Timeouts, location: &Location) -> Result<Stream, Error> {
        let started = Instant::now();
        let tcp = connect(self.source, timeouts, location)?;
        let mut stream = Stream::new(Arc::new(tcp), None);
        stream.limit = self.limit;
        if let Some(watcher) = &self.watcher {
            let watch = watcher.watch(&stream.tcp, location, started.elapsed(), timeouts.reply);
            stream.watch = Some(watch.map_err(|e| Error::of_connect(location, e))?);
        }
        Ok(stream)
    }

    /// Starts TLS on a new connection, if there is an identity.
    fn handshake(
        &self,
        mut stream: Stream,
        timeouts: Timeouts,
        location: &Location,
    ) -> Result<Stream, Error> {
        if let Some(identity) = &self.identity {
            let tls = identity.connect(stream.tcp.clone(), timeouts.reply, stream.watch.clone());
            let tls = tls.map_err(|e| Error::of_handshake(location, e))?;
            if let Some(users) = self.gate.as_ref().and_then(|gate| gate.users.get()) {
                let certificate = tls.inspect(|tls| identity.certificate_of(tls));
                let certificate = certificate.expect("the handshake requires a certificate");
                if let Err(why) = users.accept_member(location, &certificate) {
                    let denial = StoreError::denied(format_args!("the peer's certificate {why}"));
                    return Err(Error::Tls(location.clone(), denial.into()));
                }
            }
            stream.tls = Some(tls);
            stream.is_between_members = self.gate.is_some();
        }
        Ok(stream)
    }
}

/// Makes the calls in `body` over an open connection to `location`.
pub(crate) fn call_over<C, T>(
    stream: &Stream,
    timeouts: Timeouts,
    client: impl FnOnce(Input, Output) -> C,
    location: &Location,
    body: impl FnOnce(&mut C) -> thrift::Result<T>,
) -> Result<T, Error> {
    let (input, output) = client_protocols(stream.clone(), timeouts.reply);
    body(&mut client(input, output)).map_err(|e| stream.call_error(location, e))
}

/// Tries the location's addresses in turn, all within the connect timeout.
fn connect(
    source: Option<IpAddr>,
    timeouts: Timeouts,
    location: &Location,
) -> Result<TcpStream, Error> {
    let deadline = Instant::now() + timeouts.connect;
    let mut failure = None;
    let unresolved = |e| Error::Unresolved(location.clone(), e);
    let addresses = until_resolved(timeouts.connect, || location.resolve().map_err(unresolved))?;
    for address in addresses {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            break;
        }
        let fits =
            |source: &IpAddr| source.is_ipv4() == address.is_ipv4() && !address.ip().is_loopback();
        let stream = sys::connect(source.filter(fits), address, left);
        match stream.and_then(|stream| configure(stream, timeouts)) {
            Ok(stream) => return Ok(stream),
            Err(e) => failure = Some(e),
        }
    }
    let failure = failure.unwrap_or_else(|| io::ErrorKind::TimedOut.into());
    Err(Error::of_connect(location, failure))
}

fn configure(stream: TcpStream, timeouts: Timeouts) -> io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeouts.reply))?;
    stream.set_write_timeout(Some(timeouts.reply))?;
    Ok(stream)
}
