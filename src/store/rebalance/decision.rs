//! Decides a node's [`Standing`], as a pure function of the [`Facts`].
//!
//! The rebalance, the errors for clients, the log and `storestatus` all go by this decision. The first row that
//! applies counts.
//!
//! | the node | and | standing |
//! |---|---|---|
//! | has stored keys in reserve | the members have described their store | as in [`verdict`](super::verdict) |
//! | has missed writes | no peer has them | wait for the members that made them |
//! | uses `--on-split stop` | has no majority | wait for the unreachable members |
//! | is not voted in yet | | serve, once it is |
//! | has a placement list | only absent members may hold some keys | wait for them, and serve the other keys |
//! | | the store has a cluster size, but no voters yet | wait for the first vote |
//! | | | serve |
//! | has none | the directories at hand may lack a write | wait for the missing ones |
//! | | a peer is admitted, or has not answered | serve, once it has that peer's list |
//! | | all directories are from unfinished joins | wait for a member |
//! | | the only node with keys is out of service | wait for it |
//! | | too few nodes are present for the cluster size | wait for more |
//! | | with `continue`, a member is missing | wait for a short while |
//! | | | start the store |
//!
//! # When the directories at hand have every write
//!
//! The members of the newest saved placement had every write when it was saved, so each key needs one of its replicas
//! in that placement. But the missing members may have gone on to placements that no directory at hand has saved.
//! Either of two facts rules out that those took a write which is now missing:
//!
//! * More than half of the placement is present. With `continue` that is only likely, because a minority serves too.
//! * The vote shows that every write since the store last settled reached more nodes than are absent.

use std::collections::BTreeSet;

use super::participants::Authority;
use super::standing::{Reason, Standing, Wait};
use super::verdict::{Contents, Evidence};
use crate::base::location::Location;
use crate::protocol::placement::ProcessId;

/// With `--on-split continue`, a restore gives a missing member this many milliseconds to boot.
const BOOT_TIME_MS: u64 = 10_000;

/// What a node knows from its directory, its record of absentees and the answers of its peers.
pub(super) struct Facts<'a> {
    /// The stored keys that are neither loaded nor discarded, once the members have described their store.
    pub reserve: Option<(&'a Contents, Evidence<'a>)>,
    /// The members whose writes this node has missed, if all peers have said that they lack them too.
    pub lost_sources: Vec<Location>,
    pub authority: &'a Authority,
    pub stops_on_split: bool,
    pub cluster_size: usize,
    /// The placement that had every write when it was last heard of.
    pub holders: Option<Holders>,
    pub stage: Stage<'a>,
}

pub(super) struct Holders {
    pub members: usize,
    pub replicas: usize,
    /// The members whose keys no node at hand has.
    pub missing: Vec<ProcessId>,
}

pub(super) enum Stage<'a> {
    /// The node has a placement list. If some key has no replica left in it, `lost` has the members that are gone.
    Listed {
        lost: Vec<Location>,
    },
    Gathering(Gathering<'a>),
}

/// Describes a node without a placement list together with its peers.
#[derive(Default)]
pub(super) struct Gathering<'a> {
    pub nodes: usize,
    /// How many of them have saved a state.
    pub directories: usize,
    /// Whether all peers have answered, and none is admitted.
    pub is_store_down: bool,
    /// Whether one of them has never stopped, and has lost its list only because two sides of a partition met.
    pub has_survivor: bool,
    /// The members that are out of service, if no node at hand has keys.
    pub faulty_holders: Vec<Location>,
    pub gone: BTreeSet<&'a ProcessId>,
    /// Whether one of them was started with `--force-bootstrap`.
    pub is_forced: bool,
    /// The time since the last of them arrived.
    pub waited_ms: u64,
}

impl Holders {
    fn have_every_key(&self) -> bool {
        self.missing.len() < self.replicas.min(self.members)
    }

    fn have_majority(&self) -> bool {
        2 * self.missing.len() < self.members
    }
}

impl Facts<'_> {
    pub fn standing(&self) -> Standing {
        if let Some((contents, evidence)) = &self.reserve
            && let Some(verdict) = contents.new_verdict(evidence)
        {
            return verdict;
        }
        let is_member = self.authority.vote.as_ref().is_none_or(|it| it.is_member);
        if !self.lost_sources.is_empty() && is_member {
            return wait(Reason::Outdated, &self.lost_sources);
        }
        if self.stops_on_split && !self.authority.awaited.is_empty() {
            return wait(Reason::Majority, &self.authority.awaited);
        }
        if !is_member {
            return Standing::Serve;
        }
        match &self.stage {
            Stage::Listed { lost } => self.standing_with_list(lost),
            Stage::Gathering(gathering) => self.standing_without_list(gathering),
        }
    }

    fn standing_with_list(&self, lost: &[Location]) -> Standing {
        let mut awaited = lost.to_vec();
        awaited.retain(|member| self.absent().contains(member));
        if !awaited.is_empty() && !self.is_complete_by_vote() {
            return wait(Reason::Keys, &awaited);
        }
        // Only the vote enforces the size, and by then every founder has saved its state.
        if self.cluster_size > 0 && self.authority.vote.is_none() {
            return wait(Reason::FirstVote, &[]);
        }
        Standing::Serve
    }

    fn standing_without_list(&self, nodes: &Gathering<'_>) -> Standing {
        let missing = self.missing(nodes);
        let is_complete = |it: &Holders| it.have_every_key() && it.have_majority();
        let is_complete =
            self.holders.as_ref().is_some_and(is_complete) || self.is_complete_by_vote();
        let absent = self.absent();
        if !missing.is_empty() && !is_complete {
            return wait(Reason::Directories, &[&missing, absent].concat());
        }
        if !nodes.is_store_down {
            return Standing::Serve;
        }
        // Without a directory, the nodes at hand may all be new.
        if absent.len() >= self.holders.as_ref().map_or(1, |it| it.replicas) {
            return wait(Reason::Keys, absent);
        }
        if nodes.directories > 0 && self.holders.is_none() && !nodes.is_forced {
            return wait(Reason::FirstJoin, &[]);
        }
        if !nodes.faulty_holders.is_empty() {
            return wait(Reason::OutOfService, &nodes.faulty_holders);
        }
        // A lone directory that needs nobody is from before the cluster had this size, and may be an old backup.
        let size = self.cluster_size;
        let is_overridden = nodes.is_forced || (nodes.directories > 0 && !nodes.gone.is_empty());
        if nodes.nodes < size && 2 * nodes.directories <= size && !is_overridden {
            return wait(
                Reason::Nodes {
                    present: nodes.nodes,
                    size,
                },
                &[],
            );
        }
        if !missing.is_empty() && !self.stops_on_split && nodes.waited_ms < BOOT_TIME_MS {
            return wait(Reason::Latecomers, &missing);
        }
        Standing::Start
    }

    fn absent(&self) -> &[Location] {
        self.authority.vote.as_ref().map_or(&[], |it| &it.absent)
    }

    /// Returns the missing holders that a restore has to take into account.
    fn missing(&self, nodes: &Gathering<'_>) -> Vec<Location> {
        if nodes.is_forced || (nodes.has_survivor && !self.stops_on_split) {
            return Vec::new();
        }
        let missing = self.holders.iter().flat_map(|it| &it.missing);
        let expected = missing.filter(|member| !nodes.gone.contains(member));
        expected.map(|member| member.location.clone()).collect()
    }

    /// Returns true if every write since the store last settled has reached a node that is at hand.
    fn is_complete_by_vote(&self) -> bool {
        let (Some(vote), Some(holders)) = (&self.authority.vote, &self.holders) else {
            return false;
        };
        holders.have_every_key()
            && vote.absent.len() < holders.replicas.min(vote.smallest_placement)
    }
}

fn wait(reason: Reason, members: &[Location]) -> Standing {
    let members = Vec::from_iter(BTreeSet::from_iter(members.iter().cloned()));
    Standing::Wait(Wait { reason, members })
}
