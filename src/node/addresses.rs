//! Works out which addresses belong to peers, and which belong to this node.

use std::io;
use std::net::{IpAddr, SocketAddr};

use super::Node;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::membership::Gossip;

/// What a list of peers resolves to.
#[derive(Default)]
pub(super) struct Resolved {
    /// The addresses of other nodes.
    pub others: Vec<Location>,
    /// True if the list also leads to this node.
    pub has_own: bool,
    /// The error for one peer that did not resolve, if any.
    pub failure: Option<Error>,
}

impl Node {
    /// Resolves `peers` to the addresses of other nodes. Every address of a host name is a peer. Also
    /// returns the error for one peer that did not resolve, if any. Blocks while names are resolved.
    pub(crate) fn resolve_peers(&self, peers: &[Location]) -> (Vec<Location>, Option<Error>) {
        let resolved = self.resolve(peers);
        (resolved.others, resolved.failure)
    }

    /// Like [`resolve_peers`](Node::resolve_peers), but also reports whether this node is among `peers`.
    pub(super) fn resolve(&self, peers: &[Location]) -> Resolved {
        let mut resolved = Resolved::default();
        for peer in peers {
            if let Err(e) = self.add_addresses(peer, &mut resolved) {
                resolved.failure = Some(Error::Unresolved(peer.clone(), e));
            }
        }
        resolved
    }

    /// Adds the addresses of `peer` to `resolved`.
    fn add_addresses(&self, peer: &Location, resolved: &mut Resolved) -> io::Result<()> {
        let mut sockets = peer.resolve()?;
        if sockets.is_empty() {
            return Err(io::ErrorKind::NotFound.into());
        }
        // Name servers rotate their answers. Starting nodes need a stable order, so that each of them
        // keeps waiting for the same peer until they have agreed on who starts the cluster.
        sockets.sort();
        let endpoint = self.endpoint();
        let is_own = |socket: &SocketAddr| {
            endpoint.is_reached_at(*socket) || endpoint.is_host_alias(peer.address(), *socket)
        };
        if let Some(own) = sockets.iter().copied().find(is_own) {
            resolved.has_own = true;
            // A name such as localhost lists each host twice, for IPv4 and for IPv6. The node must not
            // wait for a peer at its own second address.
            sockets.retain(|socket| !is_own(socket) && socket.is_ipv4() == own.is_ipv4());
        } else if sockets[0].is_ipv4() && endpoint.advertises_ipv4() {
            // The IPv6 addresses belong to the same hosts, and this host may be unable to call them.
            sockets.retain(SocketAddr::is_ipv4);
        }
        for address in sockets.into_iter().map(Location::from) {
            if !resolved.others.contains(&address) {
                resolved.others.push(address);
            }
        }
        Ok(())
    }

    /// Returns true if a call to the IP address `other` reaches this node.
    pub(super) fn is_own(&self, other: &Location) -> bool {
        let reaches = |ip| self.endpoint().is_reached_at((ip, other.port()).into());
        other.address().parse::<IpAddr>().is_ok_and(reaches)
    }

    /// Checks that the address which this node advertises does not lead to another running member of
    /// the cluster that sent `gossip`. The server must be running. Blocks for at most one call.
    ///
    /// # Errors
    /// Returns [`Error::Usage`] if it does. The address is a member's name, so the two processes would
    /// keep replacing each other's records.
    pub(super) fn check_address_is_free(&self, gossip: &Gossip) -> Result<(), Error> {
        let own = self.location();
        let generation_in = |gossip: &Gossip| {
            let member = gossip.members.iter().find(|it| it.location == *own)?;
            member.status.is_live().then_some(member.generation)
        };
        if self.endpoint().holds_address() || generation_in(gossip).is_none() {
            return Ok(());
        }
        // The record may also be left over from a process that has just exited, so see who answers.
        let before = self.generation();
        let answered = self.state_of(own).ok().as_ref().and_then(generation_in);
        // If this node's generation changed during the call, the answer may have been its own.
        if answered.is_some_and(|it| it != before) && self.generation() == before {
            return Err(Error::Usage(format!(
                "cannot join as {own}, because another running node already advertises that \
                 address; give each node its own address with --advertise"
            )));
        }
        Ok(())
    }
}
