//! `Rivals`: finds the other stores and processes that claim to be this node's store, or this node.
//!
//! A node that starts without its disk, and cannot reach its cluster, founds a *second store*. The two stores never
//! merge, because each has acknowledged writes that the other would replace. The second one stops serving instead, and
//! keeps its keys. [`DirectoryClaim`] deals with the copies of a directory.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use log::warn;

use super::consensus::LeaseStatus;
use super::directory_claim::DirectoryClaim;
use super::log::Log;
use super::members::Members;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::diststore::{NodeStats, StoreSyncClient, TStoreSyncClient};
use crate::node::Node;
use crate::protocol::types::{Client, PEER_TIMEOUTS};

/// A store with this many voters must not stop merely because one of them has got an address that another cluster
/// still remembers.
const ESTABLISHED: usize = 3;

pub(crate) struct Rivals {
    pub node: Node,
    pub log: Arc<Log>,
    pub members: Arc<Members>,
    /// None without a data directory.
    pub claim: Option<DirectoryClaim>,
}

impl Rivals {
    /// Checks that this node may return with its directory, and begins to look for `peers` and for its former members.
    ///
    /// # Errors
    /// Fails as [`DirectoryClaim::check`] does, or if this node would deny a member.
    pub fn find_members(&self, peers: &[Location], is_forced: bool) -> Result<(), Error> {
        let claim = self.claim.as_ref().expect("the node has a directory");
        let mut seeds = claim.check(&self.node, peers, is_forced, |peer| {
            self.check_store_of(peer, claim.former_members())
        })?;
        seeds.extend(peers.iter().cloned());
        seeds.remove(self.node.location());
        let seeds = Vec::from_iter(seeds);
        self.node.check_certificates(&seeds)?;
        self.node.add_seeds(seeds).map_err(Error::Io)
    }

    /// Makes the node leave if its directory is a copy of a running node's.
    pub fn watch_for_twin(&self) {
        let watch = |claim: &DirectoryClaim| {
            claim.watch_members(&self.node, &self.log.stopped, |at| self.stats_of(at))
        };
        if let Some(Err(twin)) = self.claim.as_ref().map(watch) {
            self.log.fail(twin);
        }
    }

    /// Returns the id that [`NodeStats`] gives for this node's store, if it has one.
    pub fn store_id(&self) -> Option<i64> {
        self.log.claim().identity().map(|identity| identity as i64)
    }

    /// Fails if the node at `peer` belongs to another store than this node's directory, whose store has these
    /// `members`. Blocks for two calls.
    fn check_store_of(&self, peer: &Location, members: &BTreeSet<Location>) -> Result<(), Error> {
        if !self
            .stats_of(peer)
            .is_some_and(|it| self.is_other_store(&it))
        {
            return Ok(());
        }
        // This node exits before it serves, so the peer could never ask it.
        if members.contains(peer) {
            let store = NodeStats {
                store_id: self.store_id(),
                era: self.log.claim().epoch.map(|(_, id)| id.era as i64),
                voters: Some(members.len() as i32),
                ..NodeStats::default()
            };
            self.call(peer, |peer| {
                peer.claim_address(self.node.network(), store.clone())
            });
        }
        Err(Error::Data(format!(
            "{peer} belongs to another store of the same name, which was founded without this node's data \
             directory. The directory may have the only copies of its keys. Save the keys of the other store's nodes with \
             storedump --local, stop them, move their new directories aside, and start this node first"
        )))
    }

    /// Stops serving if this node's store is small, and has been founded at an address of the store `theirs`.
    pub fn on_address_claimed(&self, network: &str, theirs: &NodeStats) {
        if let Some(status) = self.members.agreement.lease_status()
            && is_small(&status)
            && (network == self.node.network() || self.heeds_other_networks(&status))
            && self.is_other_store(theirs)
            && comes_first(theirs, &status)
        {
            warn!("a data directory shows that another store was founded before this node's");
            self.members.stop_as_second_store();
        }
    }

    /// Asks the nodes that may know of an earlier store, and stops serving if one does. Blocks for a few calls.
    pub fn look_for_first_store(&self) {
        let Some(status) = self
            .members
            .agreement
            .lease_status()
            .filter(|_| !self.members.is_second_store())
        else {
            return;
        };
        let (node, configuration) = (&self.node, &status.configuration);
        let (ring, is_small) = (node.ring(), is_small(&status));
        let is_member = |at: &Location| {
            configuration
                .members
                .iter()
                .any(|it| it.node.location == *at)
        };
        let may_yield = is_small && self.heeds_other_networks(&status);
        let caller = node.take_foreign_caller().filter(|_| may_yield);
        let others = ring.nodes().filter(|at| {
            *at != node.location() && !node.is_legacy(at) && (is_small || !is_member(at))
        });
        let proves = |peer: &&Location| {
            self.stats_of(peer)
                .is_some_and(|theirs| match self.is_other_store(&theirs) {
                    // A directory that has only just been started may be from a store that was given up long ago.
                    true => comes_first(&theirs, &status) && (is_small || is_serving(&theirs)),
                    false => theirs.is_second_store == Some(true) && is_member(peer),
                })
        };
        if let Some(peer) = caller.iter().chain(others).find(proves) {
            warn!("{peer} shows that another store was founded before this node's");
            self.members.stop_as_second_store();
        }
    }

    fn is_other_store(&self, theirs: &NodeStats) -> bool {
        theirs
            .store_id
            .zip(self.store_id())
            .is_some_and(|(theirs, ours)| theirs != ours)
    }

    /// Returns true if this node may have founded its cluster by mistake.
    fn heeds_other_networks(&self, status: &LeaseStatus) -> bool {
        status.is_founder() && self.node.heeds_foreign_callers()
    }

    fn stats_of(&self, peer: &Location) -> Option<NodeStats> {
        self.call(peer, |peer| peer.stats(false))
    }

    fn call<T>(
        &self,
        peer: &Location,
        body: impl Fn(&mut Client) -> thrift::Result<T>,
    ) -> Option<T> {
        let dialer = self.node.dialer();
        dialer
            .call_with_timeouts(PEER_TIMEOUTS, StoreSyncClient::new, peer, body)
            .ok()
    }
}

fn is_small(status: &LeaseStatus) -> bool {
    status.configuration.voters().count() < ESTABLISHED
}

fn is_serving(theirs: &NodeStats) -> bool {
    theirs.serving == Some(true)
        && theirs.is_stopped != Some(true)
        && theirs
            .unreached_voters
            .as_ref()
            .is_some_and(|it| 2 * it.len() < theirs.voters.unwrap_or(0) as usize)
}

/// The larger store goes on, or else the older one.
fn comes_first(theirs: &NodeStats, ours: &LeaseStatus) -> bool {
    let own = (
        ours.configuration.voters().count() as i32,
        Reverse(ours.configuration.id.era as i64),
    );
    theirs.voters.zip(theirs.era.map(Reverse)) > Some(own)
}
