//! Finds the peers of a node that returns from its data directory, or that waits for the other founders.
//!
//! When all containers of a cluster restart, every address that they remember may be wrong, and for a while a name
//! server may still give out the same wrong addresses. One successful lookup of a name is therefore not enough.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use log::info;

use super::Node;
use crate::base::location::Location;
use crate::sys::thread;

/// The pause between two lookups of the names.
const LOOKUP_PAUSE: Duration = Duration::from_secs(1);

/// The lookups end when they have produced this many addresses, because a seed is never removed.
const MAX_SEEDS: usize = 4096;

impl Node {
    /// Adds seeds, which the node trusts, and keeps calling until they are members. Call this before the node joins.
    /// May block while host names are resolved. A background thread repeats the lookups until all names lead to
    /// members.
    ///
    /// # Errors
    /// Fails if the background thread cannot be started.
    pub(crate) fn add_seeds(&self, mut peers: Vec<Location>) -> io::Result<()> {
        // The time since the node was created went into loading and checking its data. It was no pause.
        self.decide(|membership, now| membership.begin(now));
        self.trust().add_peers(&peers);
        let mut seeds = BTreeSet::new();
        let (addresses, failure) = self.resolve_peers(&peers);
        self.add_new_seeds(&addresses, &mut seeds);
        if let Some(failure) = failure {
            info!("still looking for a peer: {failure}");
        }
        peers.retain(|peer| peer.address().parse::<IpAddr>().is_err());
        if peers.is_empty() {
            return Ok(());
        }
        let node = self.clone();
        let thread = thread::Builder::new().name("names".into());
        thread
            .spawn(move || node.follow_names(&peers, seeds))
            .map(drop)
    }

    fn follow_names(&self, names: &[Location], mut seeds: BTreeSet<Location>) {
        while seeds.len() < MAX_SEEDS && !self.endpoint().shutdown().wait_for(LOOKUP_PAUSE) {
            let (addresses, failure) = self.resolve_peers(names);
            self.add_new_seeds(&addresses, &mut seeds);
            let ring = self.ring();
            // A name for the whole cluster may list only this node at first.
            let is_complete = failure.is_none() && ring.len() > 1;
            if is_complete && addresses.iter().all(|address| ring.contains(address)) {
                return;
            }
        }
    }

    fn add_new_seeds(&self, addresses: &[Location], seeds: &mut BTreeSet<Location>) {
        for address in addresses {
            if seeds.insert(address.clone()) {
                self.decide(|membership, now| membership.seed(now, address.clone()));
            }
        }
    }
}
