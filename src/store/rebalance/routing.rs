//! `Routing`: an immutable snapshot of the rebalance, from which requests are routed.
//!
//! It answers where a key is read and which owners a write must reach. Requests load the
//! current snapshot without a lock; every change of the rebalance publishes another one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::fence;

use super::Phase;
use super::sequence::WriteSequence;
use super::ticket::{WriteCounter, WriteTicket};
use crate::store::placement::{Key, NodeId, Placement};
use crate::store::versions::writer_of;

/// Where a key is read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadRoute {
    /// From this node's table.
    Local,
    /// From this owner, as an owner in that placement.
    Remote(u64, NodeId),
    /// Nowhere yet: this node does not serve clients, or no owner is left.
    Unavailable,
}

/// The state of the rebalance that requests need. Immutable, except for the counters that it
/// shares with later snapshots.
#[derive(Debug, Clone)]
pub struct Routing {
    pub(super) me: NodeId,
    /// Copies of each key. None until the network's number is known.
    pub(super) replicas: Option<usize>,
    /// In a split only the side with more than half of the members serves. None until the
    /// network's choice is known.
    pub(super) stops_on_split: Option<bool>,
    /// The members are chosen by consensus.
    pub(super) is_agreed: bool,
    /// From the last settled placement to the current one. Never empty.
    pub(super) placements: Arc<Vec<Arc<Placement>>>,
    /// The placement that reads use, one of `placements`. None before a list was adopted.
    pub(super) read: Option<Arc<Placement>>,
    /// This node holds what it owns in the read placement. False at first where no member
    /// was admitted: each member must first receive what the others hold.
    pub(super) holds_read: bool,
    /// The placements of this list in which it was synced. Others may have switched to one of them though
    /// this node has not, because the next one came first.
    pub(super) synced: BTreeSet<u64>,
    pub(super) phase: Phase,
    pub(super) is_admitted: bool,
    /// None while this node may serve. After an isolation: the members that have confirmed
    /// since then that they have it in their placement. It serves again when all have.
    pub(super) reconfirmed_by: Option<BTreeSet<NodeId>>,
    /// The node's isolations that this state accounts for.
    pub(super) isolations: u64,
    /// The other processes that take part. All others are gone, also those of placements that
    /// this list does not have any more and that a write in progress started with.
    pub(super) present: BTreeSet<NodeId>,
    /// Those of them whose writes all started with the current placement.
    pub(super) drained: BTreeSet<NodeId>,
    /// One of the rest may still write as the primary in a placement that is not on this list.
    pub(super) has_unknown_writer: bool,
    /// Members that are missing to restore the network from its disks.
    pub(super) missing: Vec<NodeId>,
    /// Writes that start now belong to this epoch. Each placement starts another one.
    pub(super) write_counter: Arc<WriteCounter>,
    /// Numbers the writes that this process coordinates.
    pub(super) sequence: Arc<WriteSequence>,
}

impl Routing {
    /// That of a node that knows no other member and is not admitted.
    pub(super) fn new(me: NodeId, replicas: Option<usize>) -> Routing {
        let alone = Arc::new(Placement::new([me.clone()]));
        Routing {
            sequence: Arc::new(WriteSequence::new(me.clone())),
            me,
            replicas,
            stops_on_split: None,
            is_agreed: false,
            placements: Arc::new(vec![alone]),
            read: None,
            holds_read: false,
            synced: BTreeSet::new(),
            phase: Phase::Installed,
            is_admitted: false,
            reconfirmed_by: None,
            isolations: 0,
            present: BTreeSet::new(),
            drained: BTreeSet::new(),
            has_unknown_writer: false,
            missing: Vec::new(),
            write_counter: Arc::default(),
        }
    }

    /// Goes on with another list of placements.
    pub(super) fn replace_list(&mut self, placements: Vec<Arc<Placement>>) {
        self.placements = Arc::new(placements);
        self.synced.clear();
    }

    /// This process.
    pub fn me(&self) -> &NodeId {
        &self.me
    }

    /// From the last settled placement to the current one.
    pub fn placements(&self) -> &[Arc<Placement>] {
        &self.placements
    }

    /// The current placement.
    pub fn current(&self) -> &Arc<Placement> {
        &self.placements[self.placements.len() - 1]
    }

    /// The placement that reads use. None before a list was adopted.
    pub fn read_placement(&self) -> Option<&Arc<Placement>> {
        self.read.as_ref()
    }

    /// Copies kept of each key. None while unknown.
    pub fn replicas(&self) -> Option<usize> {
        self.replicas
    }

    /// What the node requires, or its network has chosen, for splits. None while unknown.
    pub fn required_stop_on_split(&self) -> Option<bool> {
        self.stops_on_split
    }

    /// In a split, does only the side with more than half of the members serve?
    pub fn stops_on_split(&self) -> bool {
        self.stops_on_split == Some(true)
    }

    /// Are the members chosen by consensus?
    pub fn is_agreed(&self) -> bool {
        self.is_agreed
    }

    /// How far this node is with its current placement.
    pub fn phase(&self) -> Phase {
        self.phase
    }

    /// The node's isolations that this state accounts for.
    pub fn isolations(&self) -> u64 {
        self.isolations
    }

    /// Does this node serve clients?
    pub fn is_serving(&self) -> bool {
        self.is_admitted && self.read.is_some() && self.reconfirmed_by.is_none()
    }

    /// Is the rebalance over, as far as this node knows?
    pub fn is_settled(&self) -> bool {
        self.phase == Phase::Settled && self.is_admitted
    }

    /// Is that placement on this node's list? If not, its sender has newer membership.
    pub fn knows(&self, placement_id: u64) -> bool {
        self.placement(placement_id).is_some()
    }

    /// The placement of that id on this node's list.
    pub(super) fn placement(&self, id: u64) -> Option<&Arc<Placement>> {
        self.placements.iter().find(|known| known.id() == id)
    }

    /// Does this process take no part any more?
    pub fn is_gone(&self, node: &NodeId) -> bool {
        *node != self.me && !self.present.contains(node)
    }

    /// Members that are missing, while the network waits for some of them to be restored from
    /// its disks.
    pub fn missing(&self) -> &[NodeId] {
        &self.missing
    }

    /// Numbers the writes that this process coordinates.
    pub fn sequence(&self) -> &Arc<WriteSequence> {
        &self.sequence
    }

    /// Does a copy count whose owner has this as its current placement? This node must know it:
    /// a write must reach the owners in it too. And the owner must know which processes are
    /// gone, because this node leaves them out: if only this node knew, and died, such a process
    /// could continue and answer without the write.
    pub fn counts_copy_at(&self, placement_id: u64) -> bool {
        let placement = self.placement(placement_id);
        placement.is_some_and(|placement| {
            let mut members = placement.members();
            !members.any(|node| self.is_gone(node))
        })
    }

    /// Where `key` is read now: at the first owner in the read placement that is not gone. No
    /// other owner answers, however long that one takes: it could show what is not
    /// acknowledged, or be read beside the first one.
    pub fn read_route(&self, key: Key<'_>) -> ReadRoute {
        let (Some(read), Some(replicas), true) = (&self.read, self.replicas, self.is_serving())
        else {
            return ReadRoute::Unavailable;
        };
        match self.first_owner(read, key, replicas) {
            None => ReadRoute::Unavailable,
            Some(first) if *first != self.me => ReadRoute::Remote(read.id(), first.clone()),
            Some(_) if self.may_read_at(read.id()) => ReadRoute::Local,
            Some(_) => ReadRoute::Unavailable,
        }
    }

    /// The first owner of `key` in a placement that is not gone.
    fn first_owner<'a>(
        &self,
        placement: &'a Placement,
        key: Key<'_>,
        replicas: usize,
    ) -> Option<&'a NodeId> {
        let mut owners = placement.owners(key, replicas);
        owners.find(|node| !self.is_gone(node))
    }

    /// May this node answer for `key` from its table, as the owner that is asked in that
    /// placement? All owners before it must be gone as it knows, too.
    pub fn may_answer(&self, placement_id: u64, key: Key<'_>) -> bool {
        let Some(replicas) = self.replicas.filter(|_| self.may_read_at(placement_id)) else {
            return false;
        };
        let first =
            |asked: &'_ Arc<Placement>| self.first_owner(asked, key, replicas) == Some(&self.me);
        self.placement(placement_id).is_some_and(first)
    }

    /// May this node answer from its table as an owner in that placement?
    pub fn may_read_at(&self, placement_id: u64) -> bool {
        if self.reconfirmed_by.is_some() {
            return false;
        }
        let index = |id: u64| self.placements.iter().position(|known| known.id() == id);
        let Some(asked) = index(placement_id) else {
            return false;
        };
        // At the location of a process that is down, this process holds nothing of it.
        if !self.placements[asked].contains(&self.me) {
            return false;
        }
        let read = self.read.as_ref().and_then(|read| index(read.id()));
        let was_settled = read.is_some_and(|read| asked <= read) && self.holds_read;
        was_settled || self.synced.contains(&placement_id)
    }

    /// Has this node all that was finished of `key`, as an owner in the placement that reads use?
    pub fn holds(&self, key: Key<'_>) -> bool {
        let replicas = self.replicas.unwrap_or(0);
        let mut read = self.read.iter().filter(|_| self.holds_read);
        self.is_serving() && read.any(|read| read.owns(&self.me, key, replicas))
    }

    /// The primary of `key`, where it is written.
    pub fn primary(&self, key: Key<'_>) -> Option<&NodeId> {
        self.current().primary(key)
    }

    /// May a process that was the primary of `key` before this node still write it?
    pub fn has_other_writer(&self, key: Key<'_>) -> bool {
        let (_, before) = self.placements.split_last().expect("never empty");
        let mut primaries = before.iter().filter_map(|known| known.primary(key));
        let may_write = |node: &NodeId| !self.is_gone(node) && !self.drained.contains(node);
        primaries.any(|node| *node != self.me && (may_write(node) || self.has_unknown_writer))
    }

    /// Starts a write of `key` at this node. None unless this node serves and is the key's
    /// primary. The caller must check afterwards that this snapshot is still the current one.
    pub fn begin_write(&self, key: Key<'_>) -> Option<WriteTicket> {
        if !self.is_serving() || !self.current().is_primary(&self.me, key) {
            return None;
        }
        Some(self.begin())
    }

    /// Starts to bring to all owners what another process wrote. As for
    /// [`begin_write`](Routing::begin_write), the caller must check this snapshot afterwards.
    pub fn begin_replay(&self) -> WriteTicket {
        self.begin()
    }

    fn begin(&self) -> WriteTicket {
        self.write_counter.0.fetch_add(1, SeqCst);
        fence(SeqCst);
        WriteTicket {
            write_counter: self.write_counter.clone(),
            sequence: self.sequence.clone(),
            placements: self.placements.clone(),
            acked_by: Vec::new(),
        }
    }

    /// The nodes that a write of `key` must still reach: its owners in every placement known
    /// now or when it started, except those that are gone. With none left it is applied here.
    pub fn targets(&self, write: &WriteTicket, key: Key<'_>) -> Vec<NodeId> {
        let Some(replicas) = self.replicas else {
            return Vec::new();
        };
        let dropped = write.placements.iter().filter(|old| !self.knows(old.id()));
        let placements = self.placements.iter().chain(dropped);
        let mut targets: Vec<NodeId> = Vec::new();
        for owner in placements.flat_map(|known| known.owners(key, replicas)) {
            let has_it = owner == write.sequence.coordinator() || write.acked_by.contains(owner);
            if !has_it && !targets.contains(owner) && !self.is_gone(owner) {
                targets.push(owner.clone());
            }
        }
        targets
    }

    /// Does that process take part, and own `key` in any placement of the list?
    pub fn is_owner(&self, node: &NodeId, key: Key<'_>) -> bool {
        let replicas = self.replicas.unwrap_or(0);
        let mut placements = self.placements.iter();
        !self.is_gone(node) && placements.any(|placement| placement.owns(node, key, replicas))
    }

    /// Is it this node that counts the loss of a value that was written for the key of that point
    /// (see [`losses`](crate::store::partitions::losses))?
    pub fn counts_loss(&self, point: u32, writer: u16) -> bool {
        let key = Key { point, bytes: &[] };
        let owners = self.current().owners(key, self.replicas.unwrap_or(0));
        let owners: Vec<&NodeId> = owners.collect();
        let has_written = |owner: &&&NodeId| writer_of(owner.writer_id().into()) == writer;
        let counting = owners.iter().find(has_written).or(owners.first());
        counting == Some(&&self.me)
    }

    /// May a write be finished that has reached all targets? Not by a process that was declared
    /// down since it started, and not before the others have confirmed that this one was not:
    /// they may have gone on without it.
    pub fn may_finish(&self, write: &WriteTicket) -> bool {
        self.coordinates(write) && self.may_replay()
    }

    /// May this node bring the copies of a process that is gone to all owners? A node that leaves
    /// before it was admitted must, or it could not hand them over.
    pub fn may_replay(&self) -> bool {
        let is_leaving = !self.current().contains(&self.me);
        self.reconfirmed_by.is_none() && self.read.is_some() && (self.is_admitted || is_leaving)
    }

    /// Has this node had one placement only, and the same, since the write started? Then no other
    /// process has coordinated writes of its keys.
    pub fn has_one_placement_since(&self, write: &WriteTicket) -> bool {
        let ids = |all: &[Arc<Placement>]| all.iter().map(|p| p.id()).collect::<Vec<_>>();
        self.placements.len() == 1 && ids(&self.placements) == ids(&write.placements)
    }

    /// Did that write start in an earlier epoch? Then the rebalance may wait for its end.
    pub fn is_later_than(&self, write: &WriteTicket) -> bool {
        !Arc::ptr_eq(&write.write_counter, &self.write_counter)
    }

    /// Is that write still this process's to finish? If not, those that have copies finish it.
    pub fn coordinates(&self, write: &WriteTicket) -> bool {
        Arc::ptr_eq(&write.sequence, &self.sequence)
    }
}
