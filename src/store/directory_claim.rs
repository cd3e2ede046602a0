//! `DirectoryClaim`: decides whether a process may act as the node whose data directory it has opened.
//!
//! A data directory holds a cluster id and a node id, and a copy of the directory holds the same ids. Two
//! rules keep such a copy from doing harm:
//!
//! 1. **A node runs only once.** Before it joins, a process asks the running members for their node ids,
//!    and refuses to start if one of them has its id. Two processes that miss each other, because they start
//!    together or on both sides of a network partition, meet later as members. The younger one then leaves.
//! 2. **A copy joins only a cluster that the operator names.** A copy that has not simply taken the place of
//!    its original may be a node that is moving, or a backup that somebody wants to inspect. Only the operator
//!    knows which. The copy therefore does not look for the members that it remembers, and needs `-h`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::cluster::survey::{Answer, check_protocols, survey};
use super::durable::directory::Directory;
use super::durable::provenance::Origin;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::parallel::parallel_map;
use crate::base::shutdown::Shutdown;
use crate::diststore::NodeStats;
use crate::node::Node;
use crate::protocol::placement::ProcessId;
use crate::store::lineage::Absentees;
use crate::sys::Instant;

/// The number of nodes that are asked in parallel.
const PARALLEL: usize = 32;

/// The pause between two looks for members whose node id is not known yet.
const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// The claim of this process to be the node of its data directory.
pub(crate) struct DirectoryClaim {
    /// The node id.
    id: u64,
    began: Instant,
    path: PathBuf,
    former: Former,
}

/// What a directory says about its last use.
pub(crate) struct Former {
    /// The name of its cluster. It is empty if the directory is new.
    pub network: String,
    pub origin: Origin,
    /// The address at which it was used, if it records one.
    pub address: Option<Location>,
    /// The members that it has known, and any others that its restore waits for.
    pub members: BTreeSet<Location>,
}

impl DirectoryClaim {
    /// Claims `directory` for `node`. The node's id and address are saved there with the next state. A directory
    /// that has no node id yet gets `new_id`.
    pub fn new(
        directory: &mut Directory,
        node: &Node,
        absentees: &Absentees,
        new_id: impl FnOnce() -> u64,
    ) -> DirectoryClaim {
        let state = directory.state();
        let saved = state.map(|state| &state.saved);
        let members = saved.iter().flat_map(|saved| saved.members());
        let needs_silent = saved.is_some_and(|it| it.may_have_served_alone);
        let members = members.chain(absentees.silent.keys().filter(|_| needs_silent));
        let former_address = match directory.provenance() {
            Some(provenance) => Some(&provenance.address),
            None => saved.and_then(|saved| Some(&saved.processes.last()?.location)),
        };
        let former = Former {
            network: state.map(|it| it.network.clone()).unwrap_or_default(),
            origin: directory.origin(),
            address: former_address.cloned(),
            members: members.map(|member| member.location.clone()).collect(),
        };
        let id = directory.provenance().map_or_else(new_id, |it| it.node);
        let claim = DirectoryClaim::of(id, directory.path(), former);
        directory.set_provenance(claim.id, node.location().clone());
        claim
    }

    pub fn of(id: u64, path: &Path, former: Former) -> DirectoryClaim {
        DirectoryClaim {
            id,
            began: Instant::now(),
            path: path.into(),
            former,
        }
    }

    /// Returns the node id, as the reply to `stats` has it.
    pub fn id(&self) -> i64 {
        self.id as i64
    }

    /// Returns the age of the claim in milliseconds.
    pub fn age(&self) -> i64 {
        self.began.elapsed().as_millis() as i64
    }

    /// Checks that this node may return to the cluster of its directory, and returns the former members that it
    /// should look for in addition to `peers`. `is_forced` is true with `--force-bootstrap`. The node must not
    /// be serving calls yet. Blocks for three rounds of calls, and while names are resolved.
    ///
    /// # Errors
    /// Returns [`Error::Data`] if a peer belongs to a different cluster, and [`Error::Usage`] if the node would
    /// break one of the two rules, or if the cluster speaks another protocol.
    pub fn check(
        &self,
        node: &Node,
        peers: &[Location],
        is_forced: bool,
        check_store_of: impl Fn(&Location) -> Result<(), Error> + Sync,
    ) -> Result<BTreeSet<Location>, Error> {
        let (named, _) = node.resolve_peers(peers);
        // A backup that is opened as a separate cluster must not look for its former members.
        let mut remembered = BTreeSet::new();
        if self.former.origin != Origin::OtherCluster {
            remembered.clone_from(&self.former.members);
            remembered.extend(self.former.address.clone());
        }
        let addresses = remembered.iter().chain(&named).cloned().collect();
        let mut answers = survey(node, &self.former.network, &addresses);
        for answer in answers.iter().filter(|it| named.contains(&it.address)) {
            if let Err(e) = self.check_cluster(answer) {
                // The call stops a peer that has founded a second store.
                let _ = check_store_of(&answer.address);
                return Err(e);
            }
        }
        answers.retain(|answer| *answer.gossip.network == self.former.network);
        check_protocols(node, &answers)?;
        let is_twin = |answer: &&Answer| answer.stats.as_ref().is_some_and(|it| self.is_in(it));
        // Mutation: `answers.iter().find(is_twin)` → `answers.iter().find(is_twin).filter(|_| false)`
        // fails `while_its_original_runs`.
        if let Some(twin) = answers.iter().find(is_twin) {
            return Err(self.already_runs_at(&twin.gossip.sender));
        }
        let checks = parallel_map(&answers, PARALLEL, |answer| {
            // Mutation: `check_store_of(&answer.address)` → `Ok(())` fails `intact_disks_refuse`.
            check_store_of(&answer.address)
        });
        checks.into_iter().collect::<Result<(), Error>>()?;
        if !self.is_displaced_copy(node.location(), &answers) {
            return Ok(&remembered & &self.former.members);
        }
        let former: Vec<&Answer> = answers
            .iter()
            .filter(|answer| remembered.contains(&answer.address))
            .collect();
        if let Some(running) = former.first() {
            // It is not enough that some peer is named. Copies of several nodes that name only each other
            // would otherwise form a second cluster with the same id, which merges with the real one as soon
            // as they have any contact.
            let advertised = answers.iter().filter(|it| named.contains(&it.address));
            let advertised = advertised.map(|answer| &answer.gossip.sender);
            let named: BTreeSet<&Location> = named.iter().chain(advertised).collect();
            let mut members = former.iter().flat_map(|answer| &answer.gossip.members);
            if !members.any(|member| named.contains(&member.location)) {
                return Err(self.needs_decision(running.gossip.sender.name()));
            }
        } else {
            let has_peers = peers.iter().any(|peer| peer != node.location());
            let was_alone = remembered.len() < 2;
            if !has_peers && !was_alone && !is_forced {
                return Err(self.needs_decision("MEMBER"));
            }
        }
        Ok(BTreeSet::new())
    }

    pub fn former_members(&self) -> &BTreeSet<Location> {
        &self.former.members
    }

    /// Checks that a peer does not belong to another cluster. Joining that cluster would remove the
    /// directory's keys, because that cluster does not have them.
    fn check_cluster(&self, answer: &Answer) -> Result<(), Error> {
        let (own, peer, found) = (
            &self.former.network,
            &answer.address,
            &*answer.gossip.network,
        );
        // The slash introduces the cluster's id. A name without an id does not identify a cluster.
        if found.contains('/') && found != own {
            return Err(Error::Data(format!(
                "the data directory {} belongs to the cluster {own}, but the peer {peer} is in the \
                 cluster {found}. The directory may have the only copies of its keys. Name a peer of its own cluster; \
                 if {peer} was one and has started on an empty disk, save its keys with storedump --local, stop it, \
                 move its new directory aside, and start this node first",
                self.path.display()
            )));
        }
        Ok(())
    }

    /// Returns true if the directory is a copy that has not simply taken the place of its original. `own` is
    /// the address of this process, and `answers` are from the running members.
    fn is_displaced_copy(&self, own: &Location, answers: &[Answer]) -> bool {
        match (self.former.origin, &self.former.address) {
            (Origin::Original | Origin::OtherCluster, _) => false,
            (Origin::CopyBesideOriginal, _) => true,
            (Origin::Copy, Some(former)) => former != own,
            // Earlier releases do not record the address of a node that has left. If the cluster knows a node
            // that is neither this one nor a remembered member, that node may be the original.
            (Origin::Copy, None) => {
                let mut known = answers.iter().flat_map(|answer| &answer.gossip.members);
                known.any(|it| it.location != *own && !self.former.members.contains(&it.location))
            }
        }
    }

    /// Asks each new member for its node id until the store stops. Fails if an older process has the same id, and
    /// this node must then leave.
    pub fn watch_members(
        &self,
        node: &Node,
        stopped: &Shutdown,
        stats_of: impl Fn(&Location) -> Option<NodeStats> + Sync,
    ) -> Result<(), Error> {
        let mut asked: BTreeSet<ProcessId> = BTreeSet::new();
        while !stopped.is_requested() {
            let mut members: Vec<ProcessId> = node.snapshot().live.iter().map(Into::into).collect();
            asked.retain(|member| members.contains(member));
            members.retain(|member| {
                let is_other = member.location != *node.location();
                is_other && !asked.contains(member) && !node.is_doubted(&member.location)
            });
            // This age is taken before the calls, so each of two processes overestimates how much older the
            // other one is. However close their ages are, they cannot both stay.
            let age = self.age();
            let answers = parallel_map(&members, PARALLEL, |member| {
                Some((member.clone(), stats_of(&member.location)?))
            });
            for (member, stats) in answers.into_iter().flatten() {
                // Mutation: `stats.node_age >= Some(age)` → `stats.node_age >= Some(age) && false`
                // fails `starts_behind_a_partition`.
                if self.is_in(&stats) && stats.node_age >= Some(age) {
                    return Err(self.already_runs_at(&member.location));
                }
                asked.insert(member);
            }
            stopped.wait_for(WATCH_INTERVAL);
        }
        Ok(())
    }

    /// Returns true if `stats` come from a process that claims to be the same node.
    fn is_in(&self, stats: &NodeStats) -> bool {
        stats.node_id == Some(self.id())
    }

    fn already_runs_at(&self, twin: &Location) -> Error {
        Error::Usage(format!(
            "the data directory {} belongs to a node that is already running at {twin}, so one of the two \
             directories is a copy of the other. To add a node, use an empty directory. To open a backup as \
             a separate cluster, use --restore-as NAME. To move the node, first stop it at {twin}",
            self.path.display()
        ))
    }

    fn needs_decision(&self, member: &str) -> Error {
        let network = &self.former.network;
        Error::Usage(format!(
            "the data directory {} is a copy of a node's directory, and a copy joins the cluster {network} \
             only if -h names a member. To open a backup as a separate cluster, use --restore-as NAME. To \
             let the copy replace the original node, start it once with -h {member} and without --bootstrap",
            self.path.display()
        ))
    }
}
