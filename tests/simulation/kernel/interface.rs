//! Faults of a host's network interface, which affect its connections to all other hosts.
//!
//! Unlike a faulty [`Link`], such a fault can depend on which side opened a connection.

use std::time::Duration;

use thrifty_p2p::testing::sys::simulated::kernel::SocketId;

use super::network::Link;
use super::scheduler::now;

/// What a firewall does with the packets that it blocks.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Firewall {
    Drops,
    Rejects,
}

/// What is wrong with a host's network interface.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum NetworkFault {
    /// Connections that other hosts open are blocked, including established connections.
    ClosedPort(Firewall),
    /// Connections that this host opens are blocked, including established connections.
    NoOutgoing(Firewall),
    /// The host has moved to another address. Its established connections go silent, and nobody reaches
    /// the old address, not even the host itself. New outgoing connections work.
    LostAddress,
    /// All connections share this many bytes per second in each direction.
    Bandwidth(u32),
    /// Packets with more than this many bytes are lost. Each write to a socket is one packet.
    PacketSize(usize),
}

/// The role of a host in a connection.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Role {
    Opener,
    Acceptor,
}

#[derive(Debug, Clone, Copy)]
pub enum Direction {
    Out,
    In,
}

/// The bytes of the headers of a packet, which count against the bandwidth.
const HEADERS: usize = 66;

/// A faulty network interface.
pub struct Interface {
    pub fault: NetworkFault,
    /// Sockets with a smaller id were open when the fault began.
    first_new_socket: SocketId,
    /// For each [`Direction`], the time at which each packet on its way will have passed, and its size.
    passing: [Vec<(Duration, usize)>; 2],
}

impl Interface {
    pub fn new(fault: NetworkFault, first_new_socket: SocketId) -> Interface {
        Interface {
            fault,
            first_new_socket,
            passing: Default::default(),
        }
    }

    /// Returns how this interface blocks a packet of `size` bytes on the connection of `socket`, if it does.
    pub fn blocks(&self, role: Role, socket: SocketId, size: usize) -> Option<Link> {
        match (self.fault, role) {
            (NetworkFault::ClosedPort(firewall), Role::Acceptor)
            | (NetworkFault::NoOutgoing(firewall), Role::Opener) => Some(match firewall {
                Firewall::Drops => Link::Drops,
                Firewall::Rejects => Link::Rejects,
            }),
            (NetworkFault::LostAddress, Role::Acceptor) => Some(Link::Drops),
            (NetworkFault::LostAddress, _) if socket < self.first_new_socket => Some(Link::Drops),
            (NetworkFault::PacketSize(limit), _) if size > limit => Some(Link::Drops),
            _ => None,
        }
    }

    /// Starts to pass a packet of `size` bytes, and returns how long that takes. Each connection has one
    /// packet on its way at a time, and the connections share the bandwidth evenly, as they do with TCP.
    pub fn enqueue(&mut self, direction: Direction, size: usize) -> Duration {
        let NetworkFault::Bandwidth(rate) = self.fault else {
            return Duration::ZERO;
        };
        let (passing, now) = (&mut self.passing[direction as usize], now());
        passing.retain(|(done_at, _)| *done_at > now);
        // While this packet passes, each other packet passes as many bytes, unless it has fewer.
        let size = size + HEADERS;
        let others: usize = passing.iter().map(|(_, other)| size.min(*other)).sum();
        let time = Duration::from_secs((size + others) as u64) / rate;
        passing.push((now + time, size));
        time
    }
}
