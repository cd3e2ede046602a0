//! `LocalPeers`: which members run on this host, and which of their processes have ended.
//!
//! A refused connection does not tell whether a process has ended (see `membership`'s
//! `failure_detector`). The kernel of its host does. Each node has a Unix socket that is named after
//! its location, and connects a socket to that of each member. Such names are known in one network
//! namespace only, so this finds the members that run here, and none behind a proxy or a tunnel. When
//! a process ends, the kernel closes its socket, and sending to it fails. No packet is sent, so no
//! firewall is asked.
//!
//! Only Linux has Unix sockets whose names are no files. Elsewhere nothing is known.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, UdpSocket};
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use crate::location::Location;
use crate::sys::Mutex;

/// What one node knows of the processes on its host.
pub(super) struct LocalPeers {
    /// Never read. It is open as long as this node exists.
    _own: Option<UnixDatagram>,
    /// The members, each with the generation of its process and, if that runs here, a socket
    /// connected to it. Held briefly.
    peers: Mutex<BTreeMap<Location, (i64, Option<UnixDatagram>)>>,
}

impl LocalPeers {
    /// Those of the node at `me`, which knows no member yet.
    pub fn new(me: &Location) -> LocalPeers {
        LocalPeers {
            _own: name_of(me)
                .and_then(|name| UnixDatagram::bind_addr(&name))
                .ok(),
            peers: Mutex::default(),
        }
    }

    /// Connects to new processes among the members, given by location and generation, and forgets
    /// those that are none any more.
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

    /// The generation of the process of that member, if it ran on this host and has ended.
    pub fn ended(&self, location: &Location) -> Option<i64> {
        let peers = self.peers.lock();
        let (generation, socket) = peers.get(location)?;
        // Nobody reads this. When some are waiting, the next one fails in another way.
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
    // Other users of this host can take the name of a member on another one.
    let address: IpAddr = location.address().parse().map_err(io::Error::other)?;
    UdpSocket::bind((address, 0))?;
    Ok(socket)
}

#[cfg(target_os = "linux")]
fn name_of(location: &Location) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("thrifty-p2p {location}"))
}

#[cfg(not(target_os = "linux"))]
fn name_of(_: &Location) -> io::Result<SocketAddr> {
    Err(ErrorKind::Unsupported.into())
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
        // More than wait for a reader.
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
