//! `Network`: TCP in memory.
//!
//! As with TCP, the bytes of a connection arrive in order and once. A lost packet is sent again after
//! a pause that doubles, so loss is delay, and what was sent into a cut arrives after it has healed.
//! Calls are repeated by their callers, when a connection breaks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::time::Duration;

use thrifty_p2p::membership::Rng;
use thrifty_p2p::testing::sys::simulated::kernel::SocketId;

use super::interface::{Direction, Interface, NetworkFault, Role};
use super::scheduler::{Host, ProcessId, Scheduler, Timer, Wait};
use crate::seeds::ALL_ON_LOG;

/// The pauses before a lost packet is sent again, the first and the longest.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const MAX_PAUSE: Duration = Duration::from_millis(3_200);

/// The most bytes that a socket has sent and its peer has not read.
const BUFFER: usize = 64 * 1024;

/// The address of a host, of a range that is reserved for documentation.
pub fn address_of(host: Host) -> IpAddr {
    [203, 0, 113, host].into()
}

pub fn host_of(address: SocketAddr) -> Host {
    match address.ip() {
        IpAddr::V4(ip) => ip.octets()[3],
        IpAddr::V6(ip) => panic!("no host has the address {ip}"),
    }
}

/// What is wrong with the way from one host to another.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Link {
    /// Nothing arrives.
    Drops,
    /// A firewall refuses new connections and resets open ones.
    Rejects,
    /// Nothing arrives, and the sender's own system says so when it connects.
    Prohibits,
    /// Every packet takes that much longer.
    Delays(Duration),
    /// Calls of one method do.
    DelaysCalls(&'static str, Duration),
    /// One packet in so many is lost.
    Loses(usize),
    /// One packet in so many is cut off, and its connection ends.
    Breaks(usize),
}

enum Packet {
    Bytes(Vec<u8>),
    End,
    Reset,
}

#[derive(Default)]
pub struct Socket {
    host: Host,
    port: u16,
    /// The other end. A listener has itself.
    peer: SocketId,
    /// True at the end that opened the connection.
    is_opener: bool,
    pub read_timeout: Duration,
    pub write_timeout: Duration,
    pub resets_on_close: bool,
    /// True if a firewall drops all packets of the connection.
    pub is_forgotten: bool,
    /// The address of the event queue that hears of changes, and the token of this socket.
    pub reports_to: Option<(usize, usize)>,
    /// Connections that wait at a listener.
    pub backlog: VecDeque<SocketId>,
    pub process: ProcessId,
    /// What has not arrived at the peer. There is a timer for the first one.
    sent: VecDeque<Packet>,
    /// The pause after the last loss. Zero if the last packet has arrived.
    pause: Duration,
    /// Bytes that were sent and that the peer has not read.
    unread: usize,
    received: Vec<u8>,
    has_sent_all: bool,
    has_received_all: bool,
    is_reset: bool,
    is_closed: bool,
}

#[derive(Default)]
pub struct Network {
    pub sockets: Vec<Socket>,
    pub links: BTreeMap<(Host, Host), Link>,
    /// The network interfaces that are faulty.
    pub interfaces: BTreeMap<Host, Interface>,
    /// Hosts that are off or asleep.
    pub offline: BTreeSet<Host>,
    /// One packet in so many is late by up to 40 ms. None for 0.
    pub late_odds: usize,
    pub bytes_sent: usize,
    /// The event queues that are not empty, by their addresses.
    pub events: BTreeMap<(ProcessId, usize), Vec<(usize, bool)>>,
    listeners: BTreeMap<SocketAddr, SocketId>,
}

/// Whether these bytes begin a call of `method` in Thrift's binary protocol, or do its job on the log.
pub fn is_call_of(method: &str, bytes: &[u8]) -> bool {
    if let [0x80, 1, 0, 1, 0, 0, 0, length, rest @ ..] = bytes {
        let called = rest.get(..usize::from(*length));
        return called == Some(method.as_bytes()) || (method == "pull" && called == Some(b"ask"));
    }
    // These are the positions of `Requests` and `Append` among the messages of a link.
    let wanted = match method {
        "write_as_primary" | "update_as_primary" => 2,
        "replicate" => 3,
        _ => return false,
    };
    let mut rest = bytes;
    while let Some((length, [kind, ..])) = rest.split_first_chunk::<8>()
        && length[4..] == [0; 4]
        && *ALL_ON_LOG
    {
        if *kind == wanted {
            return true;
        }
        rest = rest
            .get(8 + u64::from_le_bytes(*length) as usize..)
            .unwrap_or_default();
    }
    false
}

impl Socket {
    fn address(&self) -> SocketAddr {
        SocketAddr::new(address_of(self.host), self.port)
    }
}

impl Network {
    pub fn is_readable(&self, id: SocketId) -> bool {
        let socket = &self.sockets[id];
        let is_empty = socket.received.is_empty() && socket.backlog.is_empty();
        !is_empty || socket.has_received_all || socket.is_reset
    }

    pub fn is_writable(&self, id: SocketId) -> bool {
        let socket = &self.sockets[id];
        socket.unread < BUFFER || socket.has_sent_all || socket.is_reset
    }

    pub fn read(
        &mut self,
        scheduler: &mut Scheduler,
        id: SocketId,
        buffer: &mut [u8],
        is_peek: bool,
    ) -> io::Result<usize> {
        let socket = &mut self.sockets[id];
        if socket.received.is_empty() && socket.is_reset {
            return Err(ErrorKind::ConnectionReset.into());
        }
        let (count, peer) = (buffer.len().min(socket.received.len()), socket.peer);
        buffer[..count].copy_from_slice(&socket.received[..count]);
        if !is_peek {
            socket.received = socket.received.split_off(count);
            if !self.is_writable(peer) {
                self.wake_waiters(scheduler, peer);
            }
            self.sockets[peer].unread -= count;
        }
        Ok(count)
    }

    pub fn link(&self, from: Host, to: Host) -> Option<Link> {
        if from != to && (self.offline.contains(&from) || self.offline.contains(&to)) {
            return Some(Link::Drops);
        }
        self.links.get(&(from, to)).copied()
    }

    /// Returns what happens to a request for a connection.
    pub fn link_for_connect(&self, from: Host, to: Host) -> Option<Link> {
        let blocked = self.blocked_by_interface((from, to), self.sockets.len(), 0);
        blocked.or(self.link(from, to))
    }

    /// Returns what happens to the next packet that a socket has sent.
    fn link_for_packet(&self, id: SocketId) -> Option<Link> {
        let ((from, to), socket) = (self.hosts(id), &self.sockets[id]);
        if socket.is_forgotten || self.sockets[socket.peer].is_forgotten {
            return Some(Link::Drops);
        }
        let size = match socket.sent.front() {
            Some(Packet::Bytes(bytes)) => bytes.len(),
            _ => 0,
        };
        let ends = if socket.is_opener {
            (from, to)
        } else {
            (to, from)
        };
        self.blocked_by_interface(ends, id, size)
            .or(self.link(from, to))
    }

    /// Returns how the interface at either end blocks a packet of a connection, if one does.
    fn blocked_by_interface(
        &self,
        (opener, acceptor): (Host, Host),
        id: SocketId,
        size: usize,
    ) -> Option<Link> {
        let blocks = |host: Host, role: Role| {
            let interface = self.interfaces.get(&host)?;
            // A host's connections to itself bypass the interface, but they still need the address.
            if opener == acceptor && interface.fault != NetworkFault::LostAddress {
                return None;
            }
            interface.blocks(role, id, size)
        };
        blocks(opener, Role::Opener).or(blocks(acceptor, Role::Acceptor))
    }

    /// Queues a packet at the interfaces on its way, and returns how long it takes to pass them.
    pub fn enqueue(&mut self, (from, to): (Host, Host), size: usize) -> Duration {
        let mut time = Duration::ZERO;
        for (host, direction) in [(from, Direction::Out), (to, Direction::In)] {
            if from != to
                && let Some(interface) = self.interfaces.get_mut(&host)
            {
                time += interface.enqueue(direction, size);
            }
        }
        time
    }

    /// How long a packet with these bytes takes.
    pub fn latency(&self, (from, to): (Host, Host), bytes: &[u8], random: &mut Rng) -> Duration {
        let is_late = self.late_odds > 0 && random.below(self.late_odds) == 0;
        let micros = 50 + random.below(if is_late { 40_000 } else { 500 });
        let more = match self.link(from, to) {
            Some(Link::Delays(time)) => time,
            Some(Link::DelaysCalls(method, time)) if is_call_of(method, bytes) => time,
            _ => Duration::ZERO,
        };
        Duration::from_micros(micros as u64) + more
    }

    pub fn listen(&mut self, process: ProcessId, address: SocketAddr) -> io::Result<SocketId> {
        if self.listeners.contains_key(&address) {
            return Err(ErrorKind::AddrInUse.into());
        }
        let id = self.sockets.len();
        self.add_socket(process, address, id);
        self.listeners.insert(address, id);
        Ok(id)
    }

    /// Ends a handshake whose packets have arrived.
    pub fn connect(
        &mut self,
        scheduler: &mut Scheduler,
        process: ProcessId,
        to: SocketAddr,
    ) -> io::Result<SocketId> {
        let listener = *self
            .listeners
            .get(&to)
            .ok_or(ErrorKind::ConnectionRefused)?;
        let (id, host) = (self.sockets.len(), scheduler.processes[process].host);
        let from = SocketAddr::new(address_of(host), 0x8000 | id as u16);
        self.add_socket(process, from, id + 1);
        self.sockets[id].is_opener = true;
        self.add_socket(self.sockets[listener].process, to, id);
        self.sockets[listener].backlog.push_back(id + 1);
        self.wake_waiters(scheduler, listener);
        Ok(id)
    }

    fn add_socket(&mut self, process: ProcessId, address: SocketAddr, peer: SocketId) {
        self.sockets.push(Socket {
            host: host_of(address),
            port: address.port(),
            peer,
            process,
            read_timeout: Duration::MAX,
            write_timeout: Duration::MAX,
            ..Socket::default()
        });
    }

    /// The host of a socket, and that of its peer.
    pub fn hosts(&self, id: SocketId) -> (Host, Host) {
        let socket = &self.sockets[id];
        (socket.host, self.sockets[socket.peer].host)
    }

    pub fn addresses(&self, id: SocketId) -> (SocketAddr, SocketAddr) {
        let socket = &self.sockets[id];
        (socket.address(), self.sockets[socket.peer].address())
    }

    /// Takes what the buffer has room for, and now and then less.
    pub fn write(
        &mut self,
        scheduler: &mut Scheduler,
        id: SocketId,
        bytes: &[u8],
    ) -> io::Result<usize> {
        if self.sockets[id].is_reset || self.sockets[id].has_sent_all {
            return Err(ErrorKind::BrokenPipe.into());
        }
        let count = match scheduler.random.below(50) {
            0 => bytes.len().min(32 + scheduler.random.below(100)),
            _ => bytes.len(),
        };
        let count = count.min(BUFFER - self.sockets[id].unread);
        self.sockets[id].unread += count;
        self.bytes_sent += count;
        self.send(scheduler, id, Packet::Bytes(bytes[..count].to_vec()));
        Ok(count)
    }

    pub fn shutdown(&mut self, scheduler: &mut Scheduler, id: SocketId, how: Shutdown) {
        if how != Shutdown::Write {
            self.sockets[id].has_received_all = true;
            self.wake_waiters(scheduler, id);
        }
        if how != Shutdown::Read && !std::mem::replace(&mut self.sockets[id].has_sent_all, true) {
            self.send(scheduler, id, Packet::End);
        }
    }

    pub fn close(&mut self, scheduler: &mut Scheduler, id: SocketId) {
        let socket = &mut self.sockets[id];
        if std::mem::replace(&mut socket.is_closed, true) {
            return;
        }
        if socket.peer == id {
            self.listeners.remove(&socket.address());
            for waiting in std::mem::take(&mut socket.backlog) {
                self.close(scheduler, waiting);
            }
        } else if socket.resets_on_close || !socket.received.is_empty() {
            socket.resets_on_close = true;
            self.send(scheduler, id, Packet::Reset);
        } else {
            self.shutdown(scheduler, id, Shutdown::Write);
        }
    }

    /// Closes the sockets of a process. A host that is off sends nothing any more.
    pub fn close_all(&mut self, scheduler: &mut Scheduler, process: ProcessId) {
        let is_off = self.offline.contains(&scheduler.processes[process].host);
        for id in 0..self.sockets.len() {
            if self.sockets[id].process == process {
                self.sockets[id].resets_on_close |= is_off;
                self.close(scheduler, id);
            }
        }
    }

    pub fn reset_all(&mut self, scheduler: &mut Scheduler, process: ProcessId) {
        for id in 0..self.sockets.len() {
            if self.sockets[id].process == process {
                self.receive(scheduler, id, Packet::Reset);
            }
        }
    }

    fn send(&mut self, scheduler: &mut Scheduler, id: SocketId, packet: Packet) {
        self.sockets[id].sent.push_back(packet);
        if self.sockets[id].sent.len() == 1 {
            self.send_next(scheduler, id);
        }
    }

    fn send_next(&mut self, scheduler: &mut Scheduler, id: SocketId) {
        let bytes = match self.sockets[id].sent.front() {
            None => return,
            Some(Packet::Bytes(bytes)) => bytes.as_slice(),
            Some(_) => &[],
        };
        let latency = self.latency(self.hosts(id), bytes, &mut scheduler.random);
        let queueing = self.enqueue(self.hosts(id), bytes.len());
        scheduler.set_timer(latency + queueing, Timer::Packet(id));
    }

    /// The first packet that a socket has sent arrives, unless the link prevents it.
    pub fn deliver(&mut self, scheduler: &mut Scheduler, id: SocketId) {
        let (peer, random) = (self.sockets[id].peer, &mut scheduler.random);
        match self.link_for_packet(id) {
            Some(Link::Drops | Link::Prohibits) => self.lose(scheduler, id),
            Some(Link::Loses(odds)) if random.below(odds) == 0 => self.lose(scheduler, id),
            Some(Link::Rejects) => self.reset(scheduler, id),
            Some(Link::Breaks(odds)) if random.below(odds) == 0 => {
                let last = if random.below(2) == 0 {
                    Packet::End
                } else {
                    Packet::Reset
                };
                if let Some(Packet::Bytes(mut bytes)) = self.sockets[id].sent.pop_front() {
                    bytes.truncate(random.below(2 * bytes.len() + 1));
                    self.receive(scheduler, peer, Packet::Bytes(bytes));
                }
                self.receive(scheduler, peer, last);
                self.reset(scheduler, id);
            }
            _ => {
                self.sockets[id].pause = Duration::ZERO;
                let packet = self.sockets[id].sent.pop_front().expect("it has a timer");
                self.send_next(scheduler, id);
                self.receive(scheduler, peer, packet);
            }
        }
    }

    fn lose(&mut self, scheduler: &mut Scheduler, id: SocketId) {
        let socket = &mut self.sockets[id];
        if socket.is_reset || (socket.is_closed && socket.resets_on_close) {
            return socket.sent.clear();
        }
        socket.pause = (socket.pause * 2).clamp(FIRST_PAUSE, MAX_PAUSE);
        scheduler.set_timer(socket.pause, Timer::Packet(id));
    }

    fn reset(&mut self, scheduler: &mut Scheduler, id: SocketId) {
        self.sockets[id].sent.clear();
        self.receive(scheduler, id, Packet::Reset);
    }

    fn receive(&mut self, scheduler: &mut Scheduler, id: SocketId, packet: Packet) {
        let socket = &mut self.sockets[id];
        match packet {
            Packet::Bytes(_) if socket.is_closed || socket.is_reset => {
                self.send(scheduler, id, Packet::Reset)
            }
            Packet::Bytes(mut bytes) => socket.received.append(&mut bytes),
            Packet::End => socket.has_received_all = true,
            Packet::Reset => socket.is_reset = true,
        }
        self.wake_waiters(scheduler, id);
    }

    pub fn wake_waiters(&mut self, scheduler: &mut Scheduler, id: SocketId) {
        let socket = &self.sockets[id];
        if let Some((queue, token)) = socket.reports_to {
            let events = self.events.entry((socket.process, queue)).or_default();
            events.push((token, socket.has_received_all || socket.is_reset));
            let is_polling = |wait: &Wait| matches!(wait, Wait::Address(at) if *at == queue);
            scheduler.wake_where(socket.process, usize::MAX, is_polling);
        }
        let is_waiter = |wait: &Wait| matches!(wait, Wait::Sockets(all) if all.contains(&id));
        scheduler.wake_where(self.sockets[id].process, usize::MAX, is_waiter);
    }
}
