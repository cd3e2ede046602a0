//! `Trust`: decides by its address whether a host may use the Thrift and HTTP ports of a node without TLS.
//!
//! A node trusts its own host, the networks of its [`TrustList`], the peers that it was told to join, and the members
//! of its cluster. Any other host is a *stranger*.
//!
//! A node without a list of its own adopts the first that a member shows it. After that, it takes a change only from
//! the origin of that list. An operator thus changes the list at the node that has the option, and a node that joins
//! with another list does not change what the other members accept.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use log::warn;

use super::trust_list::TrustList;
use crate::base::location::Location;
use crate::sys::{Instant, Mutex, is_own_address, resolve};

/// The shortest time between two lookups of the peers' names, which any stranger can cause.
const LOOKUP_PAUSE: Duration = Duration::from_secs(1);

/// How long the result of a lookup is used. Another host may get the address that a peer has given up.
const LOOKUP_LIFE: Duration = Duration::from_secs(10);

/// Says whether a member of the cluster has this address.
pub(crate) type HasMember = Box<dyn Fn(IpAddr) -> bool + Send + Sync>;

/// Shared between threads.
#[derive(Default)]
pub(crate) struct Trust {
    /// The lock is held only briefly.
    hosts: Mutex<Hosts>,
    /// Held during a lookup of the peers' names, so that there is one at a time.
    lookup: Mutex<()>,
    /// Set before any port is served. A service without a node has no members.
    pub has_member: OnceLock<HasMember>,
    /// The first host that the Thrift port has turned away.
    pub first_stranger: OnceLock<IpAddr>,
}

#[derive(Default)]
struct Hosts {
    own: Option<Arc<TrustList>>,
    adopted: Option<Arc<TrustList>>,
    /// The peers that were given by their addresses, and those that were given by their names.
    peers: BTreeSet<IpAddr>,
    names: BTreeSet<String>,
    /// When the names were last looked up, and the addresses that they had.
    resolved: Option<(Instant, BTreeSet<IpAddr>)>,
    /// The members of the cluster that the node is joining, which call it before it has their records.
    introduced: BTreeSet<IpAddr>,
    /// The nodes that a store counts on while they are away. After a restart, the node has no records of them.
    voters: BTreeSet<IpAddr>,
}

impl Hosts {
    fn list(&self) -> Option<&Arc<TrustList>> {
        self.own.as_ref().or(self.adopted.as_ref())
    }

    fn contains(&self, host: IpAddr) -> bool {
        self.list().is_some_and(|list| list.contains(host))
            || self.introduced.contains(&host)
            || self.voters.contains(&host)
            || self.peers.contains(&host)
            || (self.resolved_within(LOOKUP_LIFE)).is_some_and(|found| found.contains(&host))
    }

    fn resolved_within(&self, age: Duration) -> Option<&BTreeSet<IpAddr>> {
        let (at, addresses) = self.resolved.as_ref()?;
        (at.elapsed() < age).then_some(addresses)
    }
}

impl Trust {
    pub fn new(own: Option<TrustList>) -> Trust {
        let trust = Trust::default();
        trust.hosts.lock().own = own.map(Arc::new);
        trust
    }

    /// Returns true if `host` is known to be trusted. Does not wait for the network.
    pub fn knows(&self, host: IpAddr) -> bool {
        let is_named = self.hosts.lock().contains(host.to_canonical());
        is_named || self.runs_member(host)
    }

    /// Returns true if `host` is this host, or that of another member.
    pub fn runs_member(&self, host: IpAddr) -> bool {
        let host = host.to_canonical();
        host.is_loopback()
            || self.has_member.get().is_some_and(|has| has(host))
            || is_own_address(host)
    }

    /// Returns true if `host` is trusted. Before it says no, it looks up the names of the peers, because a peer may
    /// have started or moved since the last lookup.
    pub fn accepts(&self, host: IpAddr) -> bool {
        if self.knows(host) {
            return true;
        }
        let turn = self.lookup.lock();
        if self.hosts.lock().resolved_within(LOOKUP_PAUSE).is_none() {
            let names = self.hosts.lock().names.clone();
            let sockets = names.iter().flat_map(|name| resolve(name, 0)).flatten();
            let addresses = sockets.map(|socket| socket.ip().to_canonical()).collect();
            self.hosts.lock().resolved = Some((Instant::now(), addresses));
        }
        drop(turn);
        self.knows(host)
    }

    /// Trusts the hosts of these peers from now on.
    pub fn add_peers(&self, peers: &[Location]) {
        let mut hosts = self.hosts.lock();
        for peer in peers {
            match peer.ip() {
                Some(address) => hosts.peers.insert(address),
                None => hosts.names.insert(peer.address().to_lowercase()),
            };
        }
        hosts.resolved = None;
    }

    /// Returns true if a peer was given under this name.
    pub fn has_peer(&self, name: &str) -> bool {
        self.hosts.lock().names.contains(name)
    }

    /// Trusts these members of the cluster that the node is joining, instead of the previous ones.
    pub fn introduce(&self, members: &[Location]) {
        self.hosts.lock().introduced = members.iter().filter_map(Location::ip).collect();
    }

    /// Trusts these voters of the store, instead of the previous ones.
    pub fn set_voters<'a>(&self, voters: impl Iterator<Item = &'a Location>) {
        self.hosts.lock().voters = voters.filter_map(Location::ip).collect();
    }

    /// Returns the list that is in force.
    pub fn list(&self) -> Option<Arc<TrustList>> {
        self.hosts.lock().list().cloned()
    }

    /// Returns the list that is in force, unless it is the node's own.
    pub fn adopted(&self) -> Option<Arc<TrustList>> {
        self.hosts.lock().adopted.clone()
    }

    /// Considers the list that the member `sender` has.
    pub fn adopt(&self, list: TrustList, sender: &Location) {
        let mut hosts = self.hosts.lock();
        let stays = |known: &TrustList| *known == list || known.origin != *sender;
        if hosts.own.is_some() || hosts.adopted.as_deref().is_some_and(stays) {
            return;
        }
        let (networks, origin) = (list.names().join(", "), list.origin.clone());
        hosts.adopted = Some(list.into());
        drop(hosts);
        warn!("trusting {networks}, which is the --trust of {origin}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(host: u8) -> Location {
        format!("203.0.113.{host}:9900").parse().unwrap()
    }

    fn list(network: &str, origin: u8) -> TrustList {
        TrustList::parse([network].into_iter(), at(origin)).unwrap()
    }

    #[test]
    fn an_ipv4_host_is_recognized_at_a_port_for_ipv6() {
        let trust = Trust::new(Some(list("192.0.2.0/24", 1)));
        trust.add_peers(&[at(2)]);
        let knows = |host: &str| trust.knows(format!("::ffff:{host}").parse().unwrap());
        assert!(
            ["192.0.2.9", "203.0.113.2", "127.0.0.5"]
                .into_iter()
                .all(knows)
        );
        assert!(!knows("203.0.113.3"));
    }

    #[test]
    fn only_its_origin_changes_an_adopted_list() {
        let (wide, narrow) = (list("192.0.2.0/24", 1), list("192.0.2.0/28", 1));
        let trust = Trust::default();
        trust.adopt(wide.clone(), &at(2));
        trust.adopt(list("0.0.0.0/0", 3), &at(3));
        assert_eq!(trust.list().as_deref(), Some(&wide));
        trust.adopt(narrow.clone(), &at(1));
        trust.adopt(wide, &at(2));
        assert_eq!(trust.list().as_deref(), Some(&narrow));
    }

    #[test]
    fn a_node_with_a_list_of_its_own_adopts_none() {
        let trust = Trust::new(Some(list("192.0.2.0/28", 1)));
        trust.adopt(list("0.0.0.0/0", 1), &at(1));
        assert!(!trust.knows("192.0.2.99".parse().unwrap()));
        assert_eq!(trust.adopted(), None);
    }
}
