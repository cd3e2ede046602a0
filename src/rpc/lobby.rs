//! `Lobby`: where new Thrift connections wait without a thread while the port has none to spare.
//!
//! If more clients are active than the port has threads, each evicted client reconnects at once and evicts another.
//! Hardly any call would then finish, and the connections of other members would wait behind all those clients until
//! the node is taken for faulty. The lobby therefore peeks at the first call of each connection. Members pass at once,
//! and clients enter one by one, each in the place of a connection that is between two calls.
//!
//! The lobby only delays. A connection that finds it full, or has waited too long, enters as if there were no lobby.

use std::collections::VecDeque;
use std::mem;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::rpc::server_state::{Caller, Connection, ServerState};
use crate::sys::{Instant, TcpStream, ThreadPermit, mpsc, shares, thread, wait_readable};

/// The pause between two rounds. Each round evicts about one percent of the connections at most.
const PAUSE: Duration = Duration::from_millis(2);

/// The longest wait. Without it, clients that stall within their calls could keep all other clients out.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// How long a client waits before it takes the place of another connection. The connections that have just passed the
/// empty lobby look idle until their first calls are read.
const GRACE: Duration = Duration::from_millis(50);

/// Enough of a call to hold the name of any method that members call.
const PEEKED_BYTES: usize = 64;

/// The entrance of a lobby. Dropping it ends the lobby's thread.
pub(super) struct Lobby {
    server: Arc<ServerState>,
    arrivals: mpsc::Sender<Guest>,
}

/// A waiting connection.
struct Guest {
    tcp: TcpStream,
    peer: SocketAddr,
    since: Instant,
    _seat: ThreadPermit,
}

impl Lobby {
    /// Starts a lobby that passes its connections on to `start`. Returns None if the host has threads for all
    /// connections, if TLS hides the calls, or if no thread can be started.
    pub fn open(
        server: &Arc<ServerState>,
        start: impl Fn(Connection) + Send + 'static,
    ) -> Option<Lobby> {
        if shares().lobby.limit() == 0 || server.identity.is_some() {
            return None;
        }
        let ((arrivals, arrived), state) = (mpsc::channel(), server.clone());
        let thread = thread::Builder::new().name("lobby".into());
        thread.spawn(move || run(&state, &arrived, start)).ok()?;
        Some(Lobby {
            server: server.clone(),
            arrivals,
        })
    }

    /// Keeps a new connection if it has to wait, and returns it otherwise. Never blocks.
    pub fn receive(&self, tcp: TcpStream, peer: SocketAddr) -> Option<TcpStream> {
        if shares().lobby.used() == 0 && self.server.has_room_for_client() {
            return Some(tcp);
        }
        let Some(_seat) = shares().lobby.take() else {
            return Some(tcp);
        };
        let since = Instant::now();
        // This fails only if the server is stopping.
        let _ = self.arrivals.send(Guest {
            tcp,
            peer,
            since,
            _seat,
        });
        None
    }
}

fn run(server: &Arc<ServerState>, arrived: &mpsc::Receiver<Guest>, start: impl Fn(Connection)) {
    let (mut silent, mut clients) = (Vec::<Guest>::new(), VecDeque::<Guest>::new());
    let start_call = |guest: Guest| {
        let connection = server.insert(guest.tcp, guest.peer);
        // Otherwise the next client could evict it before its thread has read the call.
        connection.mark_busy();
        start(connection);
    };
    while !server.stopping.is_requested() {
        if silent.is_empty() && clients.is_empty() {
            let Ok(guest) = arrived.recv_timeout(Duration::MAX) else {
                return;
            };
            silent.push(guest);
        }
        silent.extend(std::iter::from_fn(|| arrived.try_recv().ok()));
        let readable = wait_readable(silent.iter().map(|guest| &guest.tcp), Duration::ZERO);
        let readable = readable.unwrap_or_else(|_| vec![false; silent.len()]);
        for (guest, is_readable) in mem::take(&mut silent).into_iter().zip(readable) {
            if is_readable {
                let mut call = [0; PEEKED_BYTES];
                let Ok(length @ 1..) = guest.tcp.peek(&mut call) else {
                    continue;
                };
                match server.caller_of(&call[..length]) {
                    Some(Caller::Client) => clients.push_back(guest),
                    Some(Caller::Member) | None => start_call(guest),
                }
            } else if guest.is_overdue() {
                start(server.insert(guest.tcp, guest.peer));
            } else {
                silent.push(guest);
            }
        }
        if clients
            .front()
            .is_some_and(|next| next.since.elapsed() >= GRACE)
            && !server.has_room_for_client()
        {
            server.evict_for_thread(None, "new clients are waiting for a thread");
        }
        while clients
            .front()
            .is_some_and(|next| next.is_overdue() || server.has_room_for_client())
            && let Some(guest) = clients.pop_front()
        {
            start_call(guest);
        }
        thread::sleep(PAUSE);
    }
}

impl Guest {
    fn is_overdue(&self) -> bool {
        self.since.elapsed() >= MAX_WAIT
    }
}
