//! [`Pool`] keeps connections open between calls.
//!
//! After a `fork()`, the child has copies of its parent's connections. Replies on these connections
//! belong to the parent, so the child closes its copies and opens new connections. This does not affect
//! the parent. No thread of the parent may be in a call at the moment of the fork, or the child may
//! wait for a lock forever.

use std::collections::BTreeMap;
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use crate::base::error::Error;
use crate::base::location::Location;
use crate::rpc::dialer::{Dialer, Timeouts};
use crate::rpc::message::{Input, Output, client_protocols};
use crate::rpc::stream::Stream;
use crate::sys::{Instant, Mutex, TcpStream, process, reset_on_close};

/// A pool of connections with clients of type `C`. It can hold several connections to each location.
/// Threads can share the pool, and each call has exclusive use of a connection.
///
/// Use a pool only for methods that have a reply and are safe to repeat. If the peer turns out to have
/// closed a pooled connection, the call is repeated once on a new connection. A oneway call on a dead
/// connection would be lost silently.
pub struct Pool<C> {
    dialer: Dialer,
    client: fn(Input, Output) -> C,
    pub(super) timeouts: Timeouts,
    connections: Mutex<BTreeMap<Location, Connections<C>>>,
    /// The id of the process that owns the connections. It only changes while `connections` is locked.
    process: AtomicU32,
}

/// The connections to one location.
struct Connections<C> {
    /// Idle ones, the most recently used last.
    idle: Vec<PooledConnection<C>>,
    /// The streams of the connections in use, each with the time at which its call started.
    busy: Vec<(Arc<TcpStream>, Instant)>,
}

/// A connection that is used by one call at a time.
pub(super) struct PooledConnection<C> {
    location: Location,
    pub client: C,
    /// The stream on which replies arrive.
    pub stream: Stream,
    /// It was kept from an earlier call, so its peer may have closed it.
    is_reused: bool,
    idle_since: Instant,
}

impl<C> Pool<C> {
    /// Idle connections kept to one location.
    const MAX_IDLE: usize = 64;

    /// An idle connection is discarded after this time, which is shorter than the server's idle
    /// timeout.
    const MAX_IDLE_AGE: Duration = Duration::from_mins(1);

    /// Creates an empty pool. `client` constructs the client for a new connection.
    pub fn new(dialer: Dialer, client: fn(Input, Output) -> C, timeouts: Timeouts) -> Pool<C> {
        Pool {
            dialer,
            client,
            timeouts,
            connections: Mutex::default(),
            process: AtomicU32::new(process::id()),
        }
    }

    /// Makes the calls in `body` on a pooled or new connection to `location`. Each call blocks for at
    /// most the pool's timeouts.
    ///
    /// # Errors
    /// Returns an [`Error`] that names the location if connecting or a call fails.
    pub fn call<T>(
        &self,
        location: &Location,
        body: impl Fn(&mut C) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        let mut connection = self.checkout(location)?;
        loop {
            match body(&mut connection.client) {
                Ok(reply) => {
                    self.checkin(connection, true);
                    return Ok(reply);
                }
                Err(e) => connection = self.replace(connection, e)?,
            }
        }
    }

    /// Returns true if there is an idle connection to `location`.
    pub(super) fn has_idle(&self, location: &Location) -> bool {
        let all = self.connections.lock();
        all.get(location)
            .is_some_and(|known| !known.idle.is_empty())
    }

    /// Takes an idle connection, or opens one.
    ///
    /// # Errors
    /// See [`Error`]; it names the location.
    pub(super) fn checkout(&self, location: &Location) -> Result<PooledConnection<C>, Error> {
        let idle = self.take_idle(location);
        idle.map_or_else(|| self.open(location), Ok)
    }

    /// Returns a connection to the pool, which keeps it if it is reusable. The result is false if
    /// [`close_all`](Pool::close_all) has closed the connection in the meantime.
    pub(super) fn checkin(&self, connection: PooledConnection<C>, is_reusable: bool) -> bool {
        let mut all = self.connections.lock();
        let Some(Connections { idle, busy }) = all.get_mut(&connection.location) else {
            return false;
        };
        let mut streams = busy.iter().map(|(stream, _)| stream);
        let is_same = |stream: &Arc<TcpStream>| Arc::ptr_eq(stream, &connection.stream.tcp);
        let Some(used) = streams.position(is_same) else {
            return false;
        };
        busy.swap_remove(used);
        if !is_reusable {
            // The kernel must not go on sending a request whose caller has given up.
            reset_on_close(&connection.stream.tcp);
        } else if idle.len() < Self::MAX_IDLE {
            idle.push(PooledConnection {
                is_reused: true,
                idle_since: Instant::now(),
                ..connection
            });
        }
        true
    }

    /// Releases a connection after a failed call. The pool keeps the connection if the failure was an
    /// exception that the interface declares.
    ///
    /// If the call failed because the peer had closed a pooled connection, returns a new connection on
    /// which to repeat the call.
    ///
    /// # Errors
    /// In all other cases, returns the call's error with the location added.
    pub(super) fn replace(
        &self,
        connection: PooledConnection<C>,
        error: thrift::Error,
    ) -> Result<PooledConnection<C>, Error> {
        let (location, is_reused) = (connection.location.clone(), connection.is_reused);
        let error = connection.stream.call_error(&location, error);
        let was_open = self.checkin(connection, error.is_refused());
        if was_open && is_reused && matches!(error, Error::ConnectionLost(..)) {
            self.close_idle(&location);
            return self.open(&location);
        }
        Err(error)
    }

    /// Returns the locations to which a call has been in progress for longer than `time`.
    pub fn slow(&self, time: Duration) -> Vec<Location> {
        let all = self.connections.lock();
        let is_slow = |connections: &Connections<C>| {
            let mut busy = connections.busy.iter();
            busy.any(|(_, since)| since.elapsed() > time)
        };
        let slow = all.iter().filter(|(_, connections)| is_slow(connections));
        slow.map(|(location, _)| location.clone()).collect()
    }

    /// Closes all connections to a location that is gone. Calls in progress fail.
    pub fn close_all(&self, location: &Location) {
        let closed = self.connections.lock().remove(location);
        for (stream, _) in closed.map(|closed| closed.busy).unwrap_or_default() {
            // An unsent write would otherwise arrive when a partition heals, and run again on the other side.
            reset_on_close(&stream);
            // It may be closed already.
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    /// Closes the idle connections to a location. If it is a load balancer, the next call may reach another node.
    pub(crate) fn close_idle(&self, location: &Location) {
        if let Some(connections) = self.connections.lock().get_mut(location) {
            connections.idle.clear();
        }
    }

    /// Closes the idle connections to all locations.
    pub(crate) fn close_all_idle(&self) {
        for connections in self.connections.lock().values_mut() {
            connections.idle.clear();
        }
    }

    fn take_idle(&self, location: &Location) -> Option<PooledConnection<C>> {
        let (process, now) = (process::id(), Instant::now());
        let mut all = self.connections.lock();
        if self.process.swap(process, Relaxed) != process {
            all.clear();
        }
        let connections = all.get_mut(location)?;
        let newest = connections.idle.pop()?;
        if newest.is_too_old(now) {
            // The others are older.
            connections.idle.clear();
            return None;
        }
        connections.busy.push((newest.stream.tcp.clone(), now));
        Some(newest)
    }

    fn open(&self, location: &Location) -> Result<PooledConnection<C>, Error> {
        // A process that hangs still accepts connections, and the caller then waits in the TLS handshake. That
        // wait must count as a call in progress, or `slow` would not report it and `close_all` would not end it.
        let mut listed = None;
        let opened = self.dialer.open_by_detour(self.timeouts, location, |tcp| {
            self.add_busy(location, tcp);
            listed = Some(tcp.clone());
        });
        match (&opened, &listed) {
            (Ok(tunnel), None) => self.add_busy(location, &tunnel.tcp),
            (Err(_), Some(tcp)) => {
                if let Some(connections) = self.connections.lock().get_mut(location) {
                    connections.busy.retain(|(busy, _)| !Arc::ptr_eq(busy, tcp));
                }
            }
            _ => (),
        }
        let stream = opened?;
        let (input, output) = client_protocols(stream.clone(), self.timeouts.reply);
        Ok(PooledConnection {
            location: location.clone(),
            client: (self.client)(input, output),
            stream,
            is_reused: false,
            idle_since: Instant::now(),
        })
    }

    /// Records that a call to `location` starts on a new connection.
    fn add_busy(&self, location: &Location, stream: &Arc<TcpStream>) {
        let (now, mut all) = (Instant::now(), self.connections.lock());
        if !all.contains_key(location) {
            // Keeps the map from growing with every peer that was ever called.
            let is_recent = |idle: &PooledConnection<C>| !idle.is_too_old(now);
            all.retain(|_, known| {
                !known.busy.is_empty() || known.idle.last().is_some_and(is_recent)
            });
        }
        let connections = all.entry(location.clone()).or_insert_with(|| Connections {
            idle: Vec::new(),
            busy: Vec::new(),
        });
        connections.busy.push((stream.clone(), now));
    }
}

impl<C> PooledConnection<C> {
    /// Returns true if the connection has been idle for so long that the server may close it.
    fn is_too_old(&self, now: Instant) -> bool {
        now - self.idle_since >= Pool::<C>::MAX_IDLE_AGE
    }
}
