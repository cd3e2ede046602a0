//! `Watcher`: fetches the nodes on the ring from one member, and switches to another member if that one fails.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::retry::jittered;
use crate::locator::{LocatorSyncClient, TLocatorSyncClient};
use crate::membership::{Gossip, Tags, networks_fit};
use crate::rpc::dialer::{Dialer, Timeouts};
use crate::sys::{Instant, thread};

const TIMEOUTS: Timeouts = Timeouts::of_millis(1_000, 2_000);

/// How long to keep retrying while no node answers. This is longer than a node needs to restart or to join.
const PATIENCE: Duration = Duration::from_secs(15);

/// The pause before retrying after every node has failed.
const PAUSE: Duration = Duration::from_millis(200);

/// The nodes on the ring, with their tags.
pub type Members = BTreeMap<Location, Tags>;

pub struct Watcher {
    dialer: Dialer,
    /// The nodes to ask, starting with the node that answered most recently. Never empty.
    nodes: Vec<Location>,
    /// The name of the cluster, once a node has reported it.
    network: Option<String>,
    members: Members,
}

impl Watcher {
    pub fn new(dialer: Dialer, nodes: Vec<Location>) -> Watcher {
        Watcher {
            dialer,
            nodes,
            network: None,
            members: Members::new(),
        }
    }

    /// Returns the members that the last call to `look` found.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Fetches the current members. Returns true if they have changed.
    pub fn look(&mut self) -> Result<bool, Error> {
        let (deadline, mut failures) = (Instant::now() + PATIENCE, 0);
        let (node, members) = loop {
            let node = self.nodes[failures % self.nodes.len()].clone();
            let failure = match self.ask(&node) {
                Ok(members) => break (node, members),
                Err(e) if e.is_denied() => return Err(e),
                Err(e) => e,
            };
            failures += 1;
            if failures % self.nodes.len() == 0 {
                if Instant::now() > deadline {
                    return Err(failure);
                }
                thread::sleep(jittered(PAUSE));
            }
        };
        self.nodes = members
            .keys()
            .filter(|other| **other != node)
            .cloned()
            .collect();
        self.nodes.insert(0, node);
        Ok(std::mem::replace(&mut self.members, members) != self.members)
    }

    /// Fetches the ring and the tags from one node. This takes two calls, because the membership records hold
    /// the tags but do not determine the ring: a member that is down may still be on the ring.
    fn ask(&mut self, node: &Location) -> Result<Members, Error> {
        let (dialer, new) = (&self.dialer, LocatorSyncClient::new);
        let mut tags = Members::new();
        match dialer.call_with_timeouts(TIMEOUTS, new, node, |node| node.members()) {
            Err(e) if e.is_unknown_method() => (),
            reply => {
                let gossip = Gossip::try_from(reply?).map_err(Error::NoPeer)?;
                // Do not trust a node that has just restarted. It may be alone on its ring and claim every key.
                let is_other = |known: &str| !networks_fit(known, &gossip.network);
                if gossip.joins.is_some() || self.network.as_deref().is_some_and(is_other) {
                    return Err(Error::NoPeer(format!("{node} has not joined the cluster")));
                }
                self.network = Some(gossip.network.to_string());
                tags.extend(gossip.members.into_iter().map(|of| (of.location, of.tags)));
            }
        }
        let ring = dialer.call_with_timeouts(TIMEOUTS, new, node, |node| node.get_all())?;
        let ring = ring.iter().flat_map(Location::try_from);
        let with_tags = |node| tags.remove_entry(&node).unwrap_or((node, Tags::default()));
        Ok(ring.map(with_tags).collect())
    }
}
