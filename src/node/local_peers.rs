//! `LocalPeers` tracks which members run on this host and whether their processes have exited.
//!
//! A refused connection does not prove that a process has exited (see
//! `membership/core/failure_detector.rs`), but the kernel of its host can prove it. Each node binds an
//! abstract Unix socket that is named after its location, and connects to the socket of every other
//! member. These names are only visible within one network namespace, so this finds the members that
//! really run here, and no member behind a proxy or a tunnel. When a process exits, the kernel closes
//! its socket, and sending to the socket fails. No network packet is involved, so a firewall cannot
//! interfere.
//!
//! Only Linux has abstract Unix sockets. On other systems this file detects nothing.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, UdpSocket};
use std::os::unix::net::{SocketAddr, UnixDatagram};

use crate::base::location::Location;
use crate::sys::Mutex;

/// What one node knows of the processes on its host.
pub(super) struct LocalPeers {
    /// The socket that other nodes connect to. It is never read, and stays open while this node exists.
    _own: Option<UnixDatagram>,
    /// For each member, its generation and, if it runs on this host, a socket connected to its process.
    /// The lock is held only briefly.
    peers: Mutex<BTreeMap<Location, (i64, Option<UnixDatagram>)>>,
}

impl LocalPeers {
    /// Creates the tracker for the node at `me`, which knows no members yet.
    pub fn new(me: &Location) -> LocalPeers {
        LocalPeers {
            _own: name_of(me)
                .and_then(|name| UnixDatagram::bind_addr(&name))
                .ok(),
            peers: Mutex::default(),
        }
    }

    /// Connects to the processes of new members, and forgets processes that are not members any more.
    /// `members` maps each location to its generation.
    pub fn update(&self, members: &BTreeMap<Location, i64>) {
        let mut peers = self.peers.lock();
        peers.retain(|location, (generation, _)| members.get(location) == Some(generation));
        for (location, generation) in members {
            if !peers.contains_key(location) {
                let socket = connect(location).ok();
                peers.insert(location.clone(), (*generation, socket));
            }
        }
    }

    /// Returns true if the member's process runs or ran on this host.
    pub fn is_local(&self, location: &Location) -> bool {
        let peers = self.peers.lock();
        peers
            .get(location)
            .is_some_and(|(_, socket)| socket.is_some())
    }

    /// Returns the generation of the member's process if that process ran on this host and has exited.
    pub fn ended(&self, location: &Location) -> Option<i64> {
        let peers = self.peers.lock();
        let (generation, socket) = peers.get(location)?;
        // The peer never reads these datagrams. Once its queue is full, sending fails with a different
        // error, which does not count as an exit.
        let failure = socket.as_ref()?.send(&[]).err()?.kind();
        let is_closed = [ErrorKind::ConnectionRefused, ErrorKind::NotConnected].contains(&failure);
        is_closed.then_some(*generation)
    }
}

/// Connects to the process at this location, if it runs here.
fn connect(location: &Location) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.connect_addr(&name_of(location)?)?;
    socket.set_nonblocking(true)?;
    // Any user of this host could bind the socket name of a remote member, so check that the member's
    // address really belongs to this host.
    let address: IpAddr = location.address().parse().map_err(io::Error::other)?;
    UdpSocket::bind((address, 0))?;
    Ok(socket)
}

fn name_of(location: &Location) -> io::Result<SocketAddr> {
    let name = format!("thrifty-p2p {location}");
    cfg_select! {
        target_os = "linux" => {
            use std::os::linux::net::SocketAddrExt;
            SocketAddr::from_abstract_name(name)
        }
        _ => Err(io::Error::new(ErrorKind::Unsupported, name)),
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_process_on_this_host_is_known_with_its_generation() {
        // No other test has nodes at these addresses.
        let [me, peer, far] =
            ["127.9.8.1:1", "127.9.8.2:1", "192.0.2.1:1"].map(|at| at.parse().unwrap());
        let (own, first) = (LocalPeers::new(&me), LocalPeers::new(&peer));
        let _fake = LocalPeers::new(&far);
        let members = |generation| [(peer.clone(), generation), (far.clone(), 1)].into();
        own.update(&members(1));
        // Send more datagrams than the receiver's queue can hold.
        (0..1_000).for_each(|_| assert_eq!(own.ended(&peer), None));
        drop(first);
        (0..2).for_each(|_| assert_eq!(own.ended(&peer), Some(1)));

        let second = LocalPeers::new(&peer);
        assert_eq!(own.ended(&peer), Some(1), "that is another process");
        own.update(&members(2));
        assert_eq!(own.ended(&peer), None);
        drop(second);
        assert_eq!(own.ended(&peer), Some(2));
        drop(_fake);
        assert_eq!(own.ended(&far), None, "that is no address of this host");
        own.update(&BTreeMap::new());
        assert_eq!(own.ended(&peer), None);
    }
}
