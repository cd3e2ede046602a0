//! `Routing`: an immutable snapshot of the rebalancing state, which is used to route requests.
//!
//! The snapshot determines which node answers a read and which replicas a write must reach. Requests load
//! the latest snapshot without taking a lock. Every change to the rebalancing state publishes a new snapshot.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::fence;

use smallvec::SmallVec;

use super::participants::Authority;
use super::sequence::WriteSequence;
use super::ticket::{CountedBatch, WriteCounter, WriteTicket};
use super::{Phase, Reason, RebalanceStatus, Wait};
use crate::base::location::Location;
use crate::protocol::placement::{Key, Placement, ProcessId};
use crate::protocol::versions::{Entry, written_at};
use crate::store::lineage::{Gap, Writes};

/// The node that answers a read of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadRoute {
    /// This node answers from its own table.
    Local,
    /// The read goes to another node. The fields are the id of the read placement and the replica to ask.
    Remote(u64, ProcessId),
    /// No node can answer at present, because this node is not serving or all replicas of the key are gone.
    Unavailable,
}

/// The part of the rebalancing state that requests need. A snapshot is immutable, except for the counters
/// that it shares with later snapshots.
#[derive(Debug, Clone)]
pub struct Routing {
    pub(super) me: ProcessId,
    /// The replication factor. None until this node knows the cluster's setting.
    pub(super) replicas: Option<usize>,
    pub(super) authority: Authority,
    /// The placement list, from the last settled placement to the current placement. It is never empty.
    pub(super) placements: Arc<Vec<Arc<Placement>>>,
    /// The entry of `placements` that is used to route reads. None until this node has adopted or started
    /// a placement list.
    pub(super) read_placement: Option<Arc<Placement>>,
    /// The ids of the listed placements for which this node has copied all its keys. Peers may read from this
    /// node by any of them, even if this node moved on to a newer placement before switching its own reads.
    pub(super) synced: BTreeSet<u64>,
    pub(super) phase: Phase,
    pub(super) is_admitted: bool,
    /// None in normal operation. After this node was isolated, the set collects the members that have
    /// confirmed that they still treat it as a peer. The node serves again once all members have confirmed.
    pub(super) reconfirmed_by: Option<BTreeSet<ProcessId>>,
    /// How many times this node had been isolated when the state was last updated.
    pub(super) isolations: u64,
    /// The other processes that take part in the store. Any other process counts as gone, even a member of a
    /// discarded placement that a long-running write still refers to.
    pub(super) active_peers: BTreeSet<ProcessId>,
    /// How many processes have ceased to be active peers.
    pub(super) lost_peers: usize,
    /// The active peers that are drained: all writes that they started before the current placement have
    /// ended.
    pub(super) drained_peers: BTreeSet<ProcessId>,
    /// Whether a peer may still have writes in progress as the primary in a placement that this node does not
    /// know.
    pub(super) has_unknown_writer: bool,
    /// The losses of the read placement, and the earlier losses whose members may still return.
    pub(crate) gaps: Vec<Gap>,
    /// Whether this node has removed the values that its peers have deleted without it.
    pub(super) is_vetted: bool,
    /// Whether the data directory has values that are neither loaded nor proven to be known to the cluster. The peers
    /// may then belong to another store, whose writes must not reach the directory.
    pub(crate) awaits_verdict: bool,
    /// Whether this node has rejoined or restarted, and has not merged its keys since.
    pub(super) has_returned: bool,
    /// The cluster time at which this node took its generation. Under consensus, the generation does not show that.
    pub(crate) joined_at: i64,
    /// The cluster time at which the current placement was installed.
    pub(crate) term_began_at: i64,
    /// The writes of the current term that the saved lineage includes.
    pub(super) recorded_writes: Option<Writes>,
    /// How often a gap has stopped waiting for a member. A lookup during which this changes may have missed the keys
    /// that the member has brought back, and must be repeated.
    pub(crate) returns: u64,
    /// What this node is waiting for, according to its [standing](super::standing).
    pub(crate) wait: Option<Wait>,
    /// The declarations in this node's lineage.
    pub(crate) declared_gone: Vec<ProcessId>,
    /// This node's `--cluster-size`, or 0.
    pub(crate) cluster_size: usize,
    /// The number of peers together with which this node would found a store. It is 0 once a store is known to exist.
    pub(super) founders: usize,
    /// Whether this node has found that its store was founded by mistake, beside another one.
    pub(crate) is_second_store: bool,
    /// Counts the writes that start with this snapshot. Installing a placement creates a new counter.
    pub(super) write_counter: Arc<WriteCounter>,
    /// Assigns sequence numbers to the writes that this process coordinates.
    pub(super) sequence: Arc<WriteSequence>,
}

impl Routing {
    /// Creates the routing state of a node that knows no other member and is not admitted.
    pub(super) fn new(me: ProcessId, replicas: Option<usize>) -> Routing {
        let alone = Arc::new(Placement::new([me.clone()]));
        Routing {
            sequence: Arc::new(WriteSequence::new(me.clone())),
            joined_at: me.generation,
            term_began_at: me.generation,
            is_vetted: false,
            awaits_verdict: false,
            has_returned: false,
            recorded_writes: None,
            me,
            replicas,
            placements: Arc::new(vec![alone]),
            read_placement: None,
            synced: BTreeSet::new(),
            phase: Phase::Installed,
            is_admitted: false,
            reconfirmed_by: None,
            isolations: 0,
            active_peers: BTreeSet::new(),
            lost_peers: 0,
            drained_peers: BTreeSet::new(),
            has_unknown_writer: false,
            gaps: Vec::new(),
            returns: 0,
            wait: None,
            authority: Authority::default(),
            declared_gone: Vec::new(),
            cluster_size: 0,
            founders: 0,
            is_second_store: false,
            write_counter: Arc::default(),
        }
    }

    /// Replaces the placement list, and clears the record of the placements in which this node was synced.
    pub(super) fn replace_list(&mut self, placements: Vec<Arc<Placement>>) {
        self.placements = Arc::new(placements);
        self.synced.clear();
    }

    /// Returns the id of this process.
    pub fn me(&self) -> &ProcessId {
        &self.me
    }

    /// Returns the placement list, from the last settled placement to the current placement.
    pub fn placements(&self) -> &[Arc<Placement>] {
        &self.placements
    }

    /// Returns the current placement, which is the last entry of the placement list.
    pub fn current(&self) -> &Arc<Placement> {
        &self.placements[self.placements.len() - 1]
    }

    /// Returns the placement that is used to route reads, or None if this node has no placement list yet.
    pub fn read_placement(&self) -> Option<&Arc<Placement>> {
        self.read_placement.as_ref()
    }

    /// Returns true if this node has yet to copy the keys that `read` assigns to it, because its list is new.
    pub(super) fn lacks_keys_of(&self, read: &Placement) -> bool {
        read.contains(&self.me) && !self.synced.contains(&read.id())
    }

    /// Returns the replication factor, or None if this node does not know it yet.
    pub fn replicas(&self) -> Option<usize> {
        self.replicas
    }

    /// Returns the number of nodes that this node needs to start a store, or 0 if it may start one alone.
    pub(crate) fn required_size(&self) -> usize {
        self.cluster_size.max(self.founders)
    }

    /// Returns true if a write with this version is from the current term. A replay or an expiry may not be.
    pub(crate) fn is_of_term(&self, version: i64) -> bool {
        written_at(version) >= self.term_began_at
    }

    /// Returns true if the saved lineage has a write with this version in the current term.
    ///
    /// Only values are vetted, so the writer of a tombstone does not matter. Recording it would cost a save for each
    /// version [just above](crate::protocol::versions::just_above) another, which has a writer number of its own.
    pub(crate) fn has_recorded(&self, version: i64, is_tombstone: bool) -> bool {
        match &self.recorded_writes {
            Some(writes) if is_tombstone => written_at(version) >= writes.since,
            Some(writes) => writes.include(version),
            None => false,
        }
    }

    /// Returns true if this node has been away, and may still have values that were deleted meanwhile.
    pub(crate) fn may_have_deleted_values(&self) -> bool {
        self.has_returned && !self.is_vetted
    }

    /// Returns true if the members are chosen by consensus.
    pub fn is_agreed(&self) -> bool {
        self.authority.vote.is_some()
    }

    /// Returns true if this node must stop, because members are missing before the consensus has started. Nobody
    /// can be voted out yet, so no side of a partition may go on without the other.
    pub(crate) fn lacks_founder(&self) -> bool {
        // Mutation: `!self.is_agreed()` → `false` fails `no_side_serves_in_a_partition_before`.
        !self.is_agreed() && self.waits_for(Reason::Majority)
    }

    /// Returns the phase that this node has reached in its current placement.
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// Returns how many times this node had been isolated when the snapshot was taken.
    pub fn isolations(&self) -> u64 {
        self.isolations
    }

    /// Returns true if this node serves clients.
    pub fn is_serving(&self) -> bool {
        self.is_admitted && self.read_placement.is_some() && self.reconfirmed_by.is_none()
    }

    /// Returns true if this node is admitted and knows of no rebalance in progress.
    pub fn is_settled(&self) -> bool {
        self.phase == Phase::Settled && self.is_admitted
    }

    /// Returns true if the placement is on this node's list. An unknown id in a message means that the
    /// sender knows of a membership change that this node has not seen.
    pub fn knows(&self, placement_id: u64) -> bool {
        self.placement(placement_id).is_some()
    }

    /// Looks up a placement on this node's list by its id.
    pub(super) fn placement(&self, id: u64) -> Option<&Arc<Placement>> {
        self.placements.iter().find(|known| known.id() == id)
    }

    /// Returns true if the process is neither this node nor one of its active peers.
    pub fn is_gone(&self, node: &ProcessId) -> bool {
        *node != self.me && !self.active_peers.contains(node)
    }

    /// Returns this process and its active peers.
    pub(crate) fn active_members(&self) -> impl Iterator<Item = &ProcessId> {
        std::iter::once(&self.me).chain(&self.active_peers)
    }

    /// Returns true if the sender of `status` treats this process as a peer. It is not enough that the sender
    /// knows an earlier process at the same address.
    pub(super) fn is_counted_on_by(&self, status: &RebalanceStatus) -> bool {
        status.seen_generation == Some(self.me.generation)
    }

    /// Returns true if a lost member may hold the real entry of `key`, for which a lookup has found `entry`.
    pub fn is_in_gap(&self, key: Key<'_>, entry: Option<&Entry>) -> bool {
        let replicas = self.replicas.unwrap_or(1);
        self.gaps.iter().any(|gap| gap.hides(key, entry, replicas))
    }

    /// Returns the lost members that may bring keys back which no other member has.
    pub fn gap_members(&self) -> impl Iterator<Item = &Location> {
        let awaited = self.gaps.iter().flat_map(|gap| &gap.awaited);
        awaited.map(|node| &node.location)
    }

    pub(crate) fn waits_for(&self, reason: Reason) -> bool {
        self.wait.as_ref().is_some_and(|it| it.reason == reason)
    }

    /// Returns the members for which this node is waiting for one of these reasons.
    pub(crate) fn awaited(&self, reasons: &[Reason]) -> &[Location] {
        match &self.wait {
            Some(wait) if reasons.contains(&wait.reason) => &wait.members,
            _ => &[],
        }
    }

    /// Returns the sequence that numbers the writes that this process coordinates.
    pub fn sequence(&self) -> &Arc<WriteSequence> {
        &self.sequence
    }

    /// Returns true if this node may accept a replica's acknowledgement of a write. `placement_id` identifies
    /// that replica's current placement.
    pub fn counts_ack_from(&self, placement_id: u64) -> bool {
        // The write must also reach the key's replicas in the acknowledging node's placement. This node
        // cannot tell who they are unless it knows that placement.
        let Some(placement) = self.placement(placement_id) else {
            return false;
        };
        // This node sends no writes to a process that it considers gone, so the replica must have dropped
        // that process too. Otherwise, if this node crashed, the process could resume as a member and answer
        // reads without having the write.
        !placement.members().any(|node| self.is_gone(node))
    }

    /// Returns true if this node may answer for all keys of which it is a replica, and not only as their first replica.
    ///
    /// During a rebalance, a new replica may lack a key, and a node that returns can bring an entry that reaches the
    /// replicas one after another. That node hands out nothing until it is vetted, for which every member must have
    /// heard of it and restarted its phases. No member is settled then.
    pub(crate) fn reads_at_any_replica(&self) -> bool {
        // Mutation: `self.is_settled()` → `true` fails `has_yet_to_copy`.
        self.is_settled() && self.is_serving()
    }

    /// Returns the node to which reads of `key` are forwarded, which is the key's first replica in the read
    /// placement that is not gone.
    ///
    /// A read is never forwarded to another replica, however slow the first replica is.
    pub fn read_route(&self, key: Key<'_>) -> ReadRoute {
        if !self.is_serving() {
            return ReadRoute::Unavailable;
        }
        // Reads must not use the current placement yet, because its replicas may still be copying the key.
        // Mutation: `&self.read_placement` → `&*Box::leak(Box::new(Some(self.current().clone())))` fails `still_lacks`.
        let (Some(read), Some(factor)) = (&self.read_placement, self.replicas) else {
            return ReadRoute::Unavailable;
        };
        let Some(first) = read.owners(key, factor).find(|node| !self.is_gone(node)) else {
            return ReadRoute::Unavailable;
        };
        if *first != self.me {
            ReadRoute::Remote(read.id(), first.clone())
        } else if self.may_read_at(read.id()) {
            ReadRoute::Local
        } else {
            ReadRoute::Unavailable
        }
    }

    /// Returns true if this node may answer a read of `key` that a peer routed by the given placement.
    pub fn may_answer(&self, placement_id: u64, key: Key<'_>) -> bool {
        let (Some(placement), Some(replicas)) = (self.placement(placement_id), self.replicas)
        else {
            return false;
        };
        // The peer asks this node because it considers all earlier replicas of the key gone. This node must
        // agree, because during a rebalance two replicas can give different answers.
        let first = placement.owners(key, replicas).find(|it| !self.is_gone(it));
        first == Some(&self.me) && self.may_read_at(placement_id)
    }

    /// Returns true if this node's table is complete and up to date for the keys that the given placement
    /// assigns to it.
    pub fn may_read_at(&self, placement_id: u64) -> bool {
        // While this node was isolated, the other members may have committed writes without it.
        if self.reconfirmed_by.is_some() {
            return false;
        }
        // A listed placement receives every write, and this node keeps its keys until the rebalance settles. So
        // having been synced in it once is enough, whichever placement this node reads by itself. Having switched
        // to a later placement is not, because nobody may have copied the keys for the first placement of a list.
        // Mutation: `self.synced.contains(&placement_id)`
        // → `self.current().id() == placement_id && self.phase >= Phase::Synced` fails `only_some_members`.
        self.synced.contains(&placement_id)
    }

    /// Returns true if this node is serving and has every committed write of `key`, because it is a
    /// replica of the key in the read placement.
    pub fn holds(&self, key: Key<'_>) -> bool {
        let Some(read) = &self.read_placement else {
            return false;
        };
        let is_replica = read.owns(&self.me, key, self.replicas.unwrap_or(0));
        is_replica && self.is_serving() && self.synced.contains(&read.id())
    }

    /// Returns the primary of `key` in the current placement, which coordinates the key's writes.
    pub fn primary(&self, key: Key<'_>) -> Option<&ProcessId> {
        self.current().primary(key)
    }

    /// Returns true if a previous primary of `key` may still have a write of the key in progress.
    ///
    /// A new primary waits for all writes in progress at the previous primary, whichever keys they affect. One
    /// write that waits for a stalled disk therefore delays the writes of every key that moves away from that node.
    pub fn has_other_writer(&self, key: Key<'_>) -> bool {
        let (_, older_placements) = self
            .placements
            .split_last()
            .expect("the placement list is never empty");
        for placement in older_placements {
            let Some(primary) = placement.primary(key) else {
                continue;
            };
            if *primary == self.me {
                continue;
            }
            let may_write = !self.is_gone(primary) && !self.drained_peers.contains(primary);
            // Even if the previous primary's writes have ended, the key may have had yet another primary, in
            // a placement that this node never saw. This node must wait for that primary's writes too.
            // Mutation: `self.has_unknown_writer` → `false` fails `has_never_had`.
            if may_write || self.has_unknown_writer {
                return true;
            }
        }
        false
    }

    /// Returns true if this node is serving and is the primary of `key`.
    pub(crate) fn may_write(&self, key: Key<'_>) -> bool {
        self.is_serving() && self.current().is_primary(&self.me, key)
    }

    /// Counts a batch of writes or a replay as in progress.
    ///
    /// The caller must check afterwards that this snapshot is still the latest. With an outdated snapshot,
    /// the node may already have told its peers that its older writes have ended, and they could miss these
    /// writes.
    pub fn issue_ticket(&self) -> WriteTicket {
        self.write_counter.fetch_add(1, SeqCst);
        // The increment must be visible before the caller checks the snapshot again. This fence pairs
        // with the fence in `Drain::is_done`.
        fence(SeqCst);
        let batch = Arc::new(CountedBatch {
            write_counter: self.write_counter.clone(),
            sequence: self.sequence.clone(),
            placements: self.placements.clone(),
            lost_peers: self.lost_peers,
        });
        let acked_by = SmallVec::new();
        WriteTicket { batch, acked_by }
    }

    /// Visits the replicas that a write of `key` has not reached yet, excluding replicas that are gone. Each is visited
    /// once for every placement in which it is a replica. If there are none, the write can be applied at this node.
    pub(crate) fn visit_targets(
        &self,
        write: &WriteTicket,
        key: Key<'_>,
        mut visit: impl FnMut(&ProcessId),
    ) {
        let Some(replicas) = self.replicas else {
            return;
        };
        if self.active_peers.is_empty() {
            return;
        }
        // The write goes to the replicas in every placement that is on the list or was on it when the
        // write started. Skipping an older placement would give stale values to nodes that still read by it.
        let forgotten = write
            .batch
            .placements
            .iter()
            .filter(|old| !self.knows(old.id()));
        for placement in self.placements.iter().chain(forgotten) {
            for owner in placement.owners(key, replicas) {
                let has_write =
                    owner == write.sequence().coordinator() || write.acked_by.contains(owner);
                // Mutation: `!has_write` → `!has_write && self.current().owns(owner, key, replicas)`
                // fails `in_every_step`.
                if !has_write && !self.is_gone(owner) {
                    visit(owner);
                }
            }
        }
    }

    /// Returns true if this node has yet to copy `key` in the rebalance to this placement, and waits for `source` to
    /// become drained for that. Nobody can read the key here until then.
    pub(crate) fn is_newcomer(&self, key: Key<'_>, source: &ProcessId, placement_id: u64) -> bool {
        let (Some(read), Some(replicas)) = (&self.read_placement, self.replicas) else {
            return false;
        };
        let has_copied = |it: &Arc<Placement>| {
            self.synced.contains(&it.id()) && it.owns(&self.me, key, replicas)
        };
        self.current().id() == placement_id
            && !self.placements.iter().any(has_copied)
            && read.owners(key, replicas).find(|it| !self.is_gone(it)) == Some(source)
            && !self.drained_peers.contains(source)
    }

    /// Returns true if the write began before the current placement was known, so that no node can copy keys from this
    /// one until the write has ended.
    pub(crate) fn holds_up_rebalance(&self, write: &WriteTicket) -> bool {
        let current = self.current().id();
        write.batch.placements.iter().all(|it| it.id() != current)
    }

    /// Returns true if another live replica has the write, or if the store keeps only one copy of each key.
    pub(crate) fn has_spare_copy(&self, write: &WriteTicket) -> bool {
        self.replicas == Some(1) || write.acked_by.iter().any(|node| !self.is_gone(node))
    }

    /// Returns true if the process is not gone and is a replica of `key` in any placement on the list.
    pub fn is_owner(&self, node: &ProcessId, key: Key<'_>) -> bool {
        let replicas = self.replicas.unwrap_or(0);
        let mut placements = self.placements.iter();
        !self.is_gone(node) && placements.any(|placement| placement.owns(node, key, replicas))
    }

    /// Returns true if this node is a replica of `key` in the current placement, or cannot tell yet.
    pub(crate) fn is_current_replica(&self, key: Key<'_>) -> bool {
        self.replicas
            .is_none_or(|replicas| self.current().owns(&self.me, key, replicas))
    }

    /// Returns true if this node may commit a write that has reached all its targets.
    ///
    /// A node that was declared down since the write started must not commit it. A node that was isolated
    /// must wait until all members confirm that they have not continued without it.
    pub fn may_commit(&self, write: &WriteTicket) -> bool {
        self.coordinates(write) && self.may_replay()
    }

    /// Returns true if this node may replay the pending writes of a process that is gone.
    pub fn may_replay(&self) -> bool {
        // A node that is leaving may replay without admission. Otherwise the writes that it holds
        // would stay pending, and it could never send their keys to the other nodes.
        let is_leaving = !self.current().contains(&self.me);
        // A replay would pass an outdated entry to nodes that have nothing newer.
        self.reconfirmed_by.is_none()
            && !self.waits_for(Reason::Outdated)
            && self.read_placement.is_some()
            && (self.is_admitted || is_leaving)
    }

    /// Returns true if the placement list has just one placement, and had only that placement when the write
    /// started. In that case no other process has coordinated writes of this node's keys.
    pub fn has_one_placement_since(&self, write: &WriteTicket) -> bool {
        self.placements.len() == 1 && self.placements == write.batch.placements
    }

    /// Returns true if a placement was installed between the start of the write and this snapshot. The
    /// rebalance may then be waiting for the write to end.
    pub fn is_later_than(&self, write: &WriteTicket) -> bool {
        !Arc::ptr_eq(&write.batch.write_counter, &self.write_counter)
    }

    /// Returns true if a peer has gone since the write began. If that peer was leaving, no placement has changed.
    pub(crate) fn has_lost_peer_since(&self, write: &WriteTicket) -> bool {
        self.lost_peers != write.batch.lost_peers
    }

    /// Returns true if this process still coordinates the write. After this node has rejoined as a new
    /// process, the replicas that hold the pending write complete it instead.
    pub fn coordinates(&self, write: &WriteTicket) -> bool {
        Arc::ptr_eq(write.sequence(), &self.sequence)
    }
}
