//! Decides a node's [`Standing`], as a pure function of the [`Facts`].
//!
//! The rebalance, the errors for clients, the log and `storestatus` all go by this decision. The first row that
//! applies counts. A restore waits for no member that is declared gone, and with `--force-bootstrap` for none at all.
//! An empty node has nothing to restore, so that option does not end its wait in the third row.
//!
//! | the node | and | standing |
//! |---|---|---|
//! | has founded a second store | | wait for an operator |
//! | has stored keys in reserve | the members have described their store | as in [`verdict`](super::verdict) |
//! | is empty or outdated, like all its peers | one of them knows who has the writes | wait for those members |
//! | has no majority | | wait for the members that are unreachable or may restart |
//! | is not voted in yet | | serve, once it is |
//! | has a placement list | only absent members may hold some keys | wait for them, and serve the other keys |
//! | | the store has a cluster size, but no voters yet | wait for enough nodes and the first vote |
//! | | | serve |
//! | has none | the directories at hand may lack a write | wait for the missing ones |
//! | | a peer is admitted, or has not answered | serve, once it has that peer's list |
//! | | only absent members may hold some keys | wait for them |
//! | | all directories are from unfinished joins | wait for a member |
//! | | the only node with keys is out of service | wait for it |
//! | | too few nodes are present for the cluster size | wait for more |
//! | | | start the store |
//!
//! # When the directories at hand have every write
//!
//! The members of the newest saved placement had every write when it was saved, so each key needs one of its replicas
//! in that placement. But the missing members may have gone on to placements that no directory at hand has saved.
//! Either of two facts rules out that those took a write which is now missing:
//!
//! * More than half of the placement is present.
//! * The vote shows that every write since the store last settled reached more nodes than are absent.
//!
//! Neither holds for the directories of `--on-split continue`, under which any one member could go on alone. Their
//! restore therefore waits for all members, including those that were out of reach.

use std::collections::BTreeSet;

use super::facts::Facts;
use super::standing::{Reason, Standing, Wait};
use crate::base::location::Location;
use crate::protocol::placement::{Placement, ProcessId};
use crate::store::lineage::Absentees;

/// The placement that had every write when it was last heard of.
struct Holders<'a> {
    members: usize,
    replicas: usize,
    /// The members whose keys no node at hand has.
    missing: Vec<&'a ProcessId>,
}

impl Holders<'_> {
    fn have_every_key(&self) -> bool {
        // Mutation: `self.missing.len() < self.replicas.min(self.members)` → `true` fails `most_members_do_not`.
        self.missing.len() < self.replicas.min(self.members)
    }

    fn have_majority(&self) -> bool {
        2 * self.missing.len() < self.members
    }
}

impl Facts<'_> {
    pub(super) fn standing(&self) -> Standing {
        if self.is_second_store {
            return wait(Reason::SecondStore, []);
        }
        if let Some(verdict) = self.verdict() {
            return verdict;
        }
        let is_member = self.authority.vote.as_ref().is_none_or(|it| it.is_member);
        let ahead = Vec::from_iter(self.lineages().flat_map(|(_, it)| self.ahead_of(it)));
        if is_member && !ahead.is_empty() && !self.is_store_held() && self.have_all_answered() {
            let reason = if self.own.synced_as.is_empty() {
                Reason::Directories
            } else {
                Reason::Outdated
            };
            return wait(reason, ahead.iter().map(|it| &it.location));
        }
        let lost = self.lost_majority().into_iter().map(|it| &it.location);
        let unreachable = Vec::from_iter(self.authority.awaited.iter().chain(lost));
        if !unreachable.is_empty() {
            return wait(Reason::Majority, unreachable);
        }
        match &self.read_placement {
            _ if !is_member => Standing::Serve,
            Some(read) => self.standing_with_list(read),
            None => self.standing_without_list(),
        }
    }

    fn standing_with_list(&self, read: &Placement) -> Standing {
        let is_gone = |node: &ProcessId| self.is_gone(node);
        let mut awaited = self.absent().to_vec();
        awaited.retain(|at| read.member_at(at).is_some_and(is_gone));
        if !awaited.is_empty()
            && (self.lacks_keys_of(read)
                || read.has_keys_only_on(self.replicas.unwrap_or(1), is_gone))
            && !self.is_complete_by_vote()
        {
            return wait(Reason::Keys, &awaited);
        }
        // Only the vote enforces the size, and by then every founder has saved its state.
        let (present, size) = (self.current().members().len(), self.size());
        let needed = self.restored.map_or(size, |_| size / 2 + 1);
        if self.is_agreed() || size == 0 {
            Standing::Serve
        // Mutation: `present < needed` → `false` fails `before_the_first_vote`.
        } else if present < needed && !self.is_size_overridden() {
            wait(Reason::Nodes { present, size }, [])
        } else {
            wait(Reason::FirstVote, [])
        }
    }

    fn standing_without_list(&self) -> Standing {
        let (holders, missing, absent) = (self.holders(), self.awaited_holders(), self.absent());
        // Mutation: `it.have_every_key() && it.have_majority()` → `true` fails `most_members_do_not`.
        let is_complete = |it: &Holders<'_>| it.have_every_key() && it.have_majority();
        let is_complete = holders.as_ref().is_some_and(is_complete) || self.is_complete_by_vote();
        if !missing.is_empty() && (self.needs_all_directories() || !is_complete) {
            return wait(Reason::Directories, missing.iter().chain(absent));
        }
        let current = self.current();
        let may_be_running = self
            .statuses()
            .any(|node| node.admitted || node.placement_id != current.id());
        if may_be_running || !self.have_all_answered() {
            return Standing::Serve;
        }
        // Without a directory, the nodes at hand may all be new.
        // Mutation: `absent.len() >= holders.as_ref().map_or(1, |it| it.replicas)` → `false`
        // fails `majority_of_joiners`.
        if absent.len() >= holders.as_ref().map_or(1, |it| it.replicas) {
            return wait(Reason::Keys, absent);
        }
        let directories = self.all_saved().count();
        // Mutation: `holders.is_none()` → `false` fails `only_by_force`.
        if directories > 0 && holders.is_none() && !self.is_any_forced() {
            return wait(Reason::FirstJoin, []);
        }
        let faulty = &self.participants.liveness.out_of_service;
        if !faulty.is_empty() && !self.is_store_held() {
            return wait(Reason::OutOfService, faulty);
        }
        // A directory may have served alone before the cluster had this size, and may be a backup from that time.
        let (present, size) = (current.members().len(), self.size());
        if present < size && 2 * directories <= size && !self.is_size_overridden() {
            return wait(Reason::Nodes { present, size }, []);
        }
        Standing::Start
    }

    /// Returns the members that are down before the first vote, if they are a majority of a listed placement. They
    /// could restore the store without this node, so a proof of their exits is not enough.
    fn lost_majority(&self) -> Vec<&ProcessId> {
        if self.is_agreed() || self.read_placement.is_none() {
            return Vec::new();
        }
        let mut awaited = Vec::new();
        for placement in self.placements.iter() {
            let is_down = |it: &&ProcessId| self.is_gone(it) && !self.is_succeeded(it);
            let down = Vec::from_iter(placement.members().filter(is_down));
            // Mutation: `2 * down.len() > placement.members().len()` → `false` fails `sees_a_majority_die`.
            if 2 * down.len() > placement.members().len() {
                awaited.extend(down.into_iter().filter(|it| self.may_return(it)));
            }
        }
        awaited
    }

    /// Returns the cluster size or the number of founders, or 0.
    fn size(&self) -> usize {
        let sizes = self.statuses().map(|node| node.cluster_size);
        sizes.max().unwrap_or(0)
    }

    /// Returns true if an operator has decided to go on with fewer nodes.
    fn is_size_overridden(&self) -> bool {
        self.is_any_forced() || (self.is_store_held() && self.declared_gone().next().is_some())
    }

    fn absent(&self) -> &[Location] {
        self.authority.vote.as_ref().map_or(&[], |it| &it.absent)
    }

    fn holders(&self) -> Option<Holders<'_>> {
        // The cluster may be restarting with a new `--replicas`.
        // Mutation: `disk.replicas` → `None` fails `restart_with_more_replicas`.
        let on_disk = self.disk.and_then(|disk| disk.replicas);
        let on_disk = on_disk.or_else(|| self.setting(|node| node.replicas));
        let (placement, replicas) = match (&self.read_placement, self.restored) {
            (None, _) => (self.newest_placement()?, on_disk),
            (Some(read), Some(from)) if from.is_unfinished && !self.synced.contains(&read.id()) => {
                (&from.placement, on_disk)
            }
            (Some(read), _) if self.lacks_keys_of(read) => return None,
            (Some(read), _) => (read, self.replicas),
        };
        let stored = BTreeSet::from_iter(self.all_saved().flat_map(|it| &it.processes));
        let is_missing = |member: &&ProcessId| match self.read_placement {
            Some(_) => self.is_lost(member),
            None => !stored.contains(member),
        };
        Some(Holders {
            members: placement.members().len(),
            replicas: replicas.unwrap_or(1),
            missing: placement.members().filter(is_missing).collect(),
        })
    }

    fn needs_all_directories(&self) -> bool {
        // Mutation: `it.may_have_served_alone` → `false && it.may_have_served_alone` fails `that_served_alone`.
        self.all_saved().any(|it| it.may_have_served_alone)
    }

    /// Returns the missing holders that a restore has to take into account.
    fn awaited_holders(&self) -> Vec<Location> {
        if self.is_any_forced() {
            return Vec::new();
        }
        let mut missing = self.holders().map(|it| it.missing).unwrap_or_default();
        if self.needs_all_directories() {
            let silent = self
                .lineages()
                .flat_map(|(_, it)| it.absentees.silent.keys());
            missing.extend(silent.filter(|member| self.former_processes().all(|it| it != *member)));
        }
        missing.retain(|member| !self.is_declared_gone(member));
        missing
            .iter()
            .map(|member| member.location.clone())
            .collect()
    }

    /// Returns true if every write since the store last settled has reached a node that is at hand.
    fn is_complete_by_vote(&self) -> bool {
        let (Some(vote), Some(holders)) = (&self.authority.vote, self.holders()) else {
            return false;
        };
        holders.have_every_key()
            && vote.absent.len() < holders.replicas.min(vote.smallest_placement)
    }

    /// Returns the processes that the present wait or a later one can be for.
    pub(super) fn awaitable(&self) -> impl Iterator<Item = &ProcessId> {
        let lineage = &self.record.lineage;
        let Absentees { silent, ahead, .. } = &lineage.absentees;
        let in_gaps = lineage.gaps.iter().flat_map(|gap| &gap.awaited);
        let missing = self.holders().into_iter().flat_map(|it| it.missing);
        let recorded = silent.keys().chain(ahead).chain(in_gaps);
        recorded.chain(missing).chain(self.lost_majority())
    }
}

fn wait<'a>(reason: Reason, members: impl IntoIterator<Item = &'a Location>) -> Standing {
    let members = Vec::from_iter(BTreeSet::from_iter(members.into_iter().cloned()));
    Standing::Wait(Wait { reason, members })
}
