//! Decides which keys a *puller* (a node that copies keys) requests, and which keys each *source* sends to
//! it.
//!
//! A puller asks every peer for pages of keys. Normally each key that moves is sent by exactly one source,
//! the key's first remaining replica in the puller's read placement. When a source cannot rely on that
//! placement, it sends every key that it holds of which the puller is a replica.

use std::iter;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::attempt::AttemptId;
use super::progress::Phase;
use super::state::Rebalance;
use crate::protocol::placement::{Key, Placement, ProcessId};
use crate::protocol::stripes::Cursor;
use crate::store::table::Digests;

/// A node's request for one page of the keys that it must store. The requesting node is called the puller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pull {
    /// The node that requests the page.
    pub puller: ProcessId,
    /// The id of the puller's current placement. The source refuses the request if its own placement differs.
    pub placement_id: u64,
    /// The id of the puller's read placement, if the puller holds all its keys in that placement. The source
    /// does not send those keys again.
    pub read_placement_id: Option<u64>,
    /// The processes that the puller considers gone. A key that one of them would have sent is sent by the
    /// key's next replica instead.
    pub down: Vec<ProcessId>,
    /// The position in the source's table at which the page starts.
    pub cursor: Cursor,
    /// Hashes of the puller's entries for the [`SharedKeys`], so that the source can skip identical entries.
    /// They cover a range of buckets that starts at the cursor. None if the puller has nothing to compare.
    pub range_digests: Option<Digests>,
}

/// The set of keys that two nodes both replicate in the current placement. The nodes can compare digests of
/// these keys.
#[derive(Debug, Clone)]
pub struct SharedKeys {
    replicas: usize,
    current: Arc<Placement>,
    owners: [u16; 2],
}

impl SharedKeys {
    /// Returns true if both nodes are replicas of `key`.
    pub fn include(&self, key: Key<'_>) -> bool {
        let owners = self.current.owner_indexes(key, self.replicas);
        self.owners.iter().all(|owner| owners.contains(owner))
    }
}

/// Selects the keys that this node (the source) sends to a node that requests keys (the puller).
#[derive(Debug, Clone)]
pub struct TransferFilter {
    replicas: usize,
    current: Arc<Placement>,
    /// The puller's index in the current placement.
    puller: u16,
    /// Describes where the keys were before the rebalance. If it is None, the source sends every key of
    /// which the puller is a replica.
    source_view: Option<SourceView>,
}

/// The puller's read placement, which determines the source that is responsible for sending each key.
#[derive(Debug, Clone)]
struct SourceView {
    placement: Arc<Placement>,
    /// The index of this node in the placement, if it is a member.
    me: Option<u16>,
    /// The index of the puller in the placement, if it is a member.
    puller: Option<u16>,
    /// Whether each member is gone, by its index in the placement.
    is_gone: Vec<bool>,
}

impl TransferFilter {
    /// Returns true if this source must send `key`. Normally that is the case if the puller has become a
    /// replica of the key and this node is the first of the key's previous replicas that is not gone.
    pub fn includes(&self, key: Key<'_>) -> bool {
        let owners = self.current.owner_indexes(key, self.replicas);
        let view = self.source_view.as_ref();
        owners.contains(&self.puller) && view.is_none_or(|view| view.includes(key, self.replicas))
    }

    /// Returns true if any key in this range of ring positions may have to be sent. A source uses this to
    /// skip whole ranges without looking at their keys. When one node joins, most pullers need almost no
    /// keys.
    pub fn may_include_points(&self, points: RangeInclusive<u32>) -> bool {
        let before = self.source_view.as_ref().map(|view| &view.placement);
        let placements = before.into_iter().chain([&self.current]);
        let starts = placements.flat_map(|placement| placement.arc_starts(points.clone()));
        // The nodes' points cut the ring into segments (arcs). All keys in one arc have the same replicas, so
        // it is enough to test the first point of each arc.
        let mut starts = iter::once(*points.start()).chain(starts);
        starts.any(|point| self.includes(Key { bytes: b"", point }))
    }
}

impl SourceView {
    fn new(
        placement: &Arc<Placement>,
        me: &ProcessId,
        puller: &ProcessId,
        down: &[ProcessId],
    ) -> SourceView {
        // All sources use the puller's list of gone processes instead of their own, so that they agree on who
        // sends each key. If they disagreed, each could leave a key for another source to send.
        // Mutation: `down.contains(node)` → `false` fails `leaving_node_that_dies`.
        let is_gone = |node: &ProcessId| node != me && down.contains(node);
        SourceView {
            me: placement.index_of(me),
            puller: placement.index_of(puller),
            is_gone: placement.members().map(is_gone).collect(),
            placement: placement.clone(),
        }
    }

    /// Returns true if the puller lacks `key` and this node is responsible for sending it.
    fn includes(&self, key: Key<'_>, replicas: usize) -> bool {
        let owners = self.placement.owner_indexes(key, replicas);
        if self.puller.is_some_and(|puller| owners.contains(&puller)) {
            return false;
        }
        let first_live = owners
            .iter()
            .find(|index| !self.is_gone[usize::from(**index)]);
        match first_live {
            Some(first) => Some(*first) == self.me,
            // All previous replicas are gone, so any node that happens to hold the key sends it.
            None => true,
        }
    }
}

impl Rebalance {
    /// Returns the next page request for each source that has begun this rebalance and has not sent everything yet.
    /// The list is empty unless this node is in the drained phase.
    pub fn pulls(&self) -> Vec<(ProcessId, Pull)> {
        let (Some(read), Phase::Drained) = (&self.read_placement, self.phase) else {
            return Vec::new();
        };
        // Keys that arrived before the vetting would only lengthen it.
        if !self.is_vetted {
            return Vec::new();
        }
        let members = self.placements.iter().flat_map(|known| known.members());
        let down: Vec<ProcessId> = members.filter(|node| self.is_gone(node)).cloned().collect();
        // Naming a read placement tells the sources to skip the keys that it assigns to this node. Just after
        // starting or adopting a placement list, this node may lack those keys, so it names no placement.
        let read_placement_id = (!self.lacks_keys_of(read)).then_some(read.id());
        let mut pulls = Vec::new();
        for (source, cursor) in &self.attempt.sources {
            // Only the source's status shows that it has begun this rebalance, and whether it has imported keys.
            // This node must record an import before it stores the first page.
            if !self.has_reached(source, Phase::Installed) {
                continue;
            }
            let pull = Pull {
                puller: self.me.clone(),
                placement_id: self.current().id(),
                read_placement_id,
                down: down.clone(),
                cursor: cursor.clone(),
                range_digests: None,
            };
            pulls.push((source.clone(), pull));
        }
        pulls
    }

    /// Returns the id of the current attempt to copy keys. The caller passes it to
    /// [`pulled`](Rebalance::pulled) after it has applied a page.
    pub fn attempt_id(&self) -> AttemptId {
        self.attempt.id
    }

    /// Returns the keys that both this node and `other` replicate, or None if either node is not in the
    /// current placement or the replication factor is unknown.
    pub fn shared_keys(&self, other: &ProcessId) -> Option<SharedKeys> {
        let current = self.current();
        Some(SharedKeys {
            replicas: self.replicas?,
            current: current.clone(),
            owners: [current.index_of(&self.me)?, current.index_of(other)?],
        })
    }

    pub(super) fn is_importing_from_leaver(&self) -> bool {
        let (facts, leaving) = (self.facts(), &self.participants.leaving);
        let mut sources = facts.sources_of_imports();
        sources.any(|node| leaving.contains(node) && self.attempt.sources.contains_key(node))
    }

    /// Returns the filter that selects the keys to send in reply to `pull`, or None if this node is not
    /// ready to send.
    pub fn transfer_filter(&self, pull: &Pull) -> Option<TransferFilter> {
        // This node must first be drained in the puller's placement, which means that its older writes have
        // ended. The puller would get such a write neither in this page nor through replication.
        if self.phase < Phase::Drained || self.current().id() != pull.placement_id {
            return None;
        }
        // If the other members may have continued without this node, its keys may be stale.
        if self.reconfirmed_by.is_some()
            || self.participants.have_given_up
            || self.facts().is_outdated()
        {
            return None;
        }
        // A value that a witness has deleted must not spread.
        if !self.is_vetted {
            return None;
        }
        // This node may yet store keys that the puller cannot get from their source any more.
        if self.is_importing_from_leaver() || self.attempt.is_storing_abandoned_page() {
            return None;
        }
        // Without a placement list, this node cannot tell which keys it is responsible for.
        if self.read_placement.is_none() && !self.offers_all {
            return None;
        }
        let mut source_view = None;
        if !self.offers_all
            && let Some(previous) = pull.read_placement_id.and_then(|id| self.placement(id))
        {
            source_view = Some(SourceView::new(
                previous,
                &self.me,
                &pull.puller,
                &pull.down,
            ));
        }
        Some(TransferFilter {
            replicas: self.replicas?,
            current: self.current().clone(),
            puller: self.current().index_of(&pull.puller)?,
            source_view,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::location::Location;

    fn node(port: u16) -> ProcessId {
        ProcessId::new(Location::new("127.0.0.1", port).unwrap(), 1)
    }

    /// Returns the filter that `source` applies for `puller` when a fifth node joins four nodes.
    pub(super) fn filter(source: u16, puller: u16) -> TransferFilter {
        let before = Arc::new(Placement::new((1..5).map(node)));
        let current = Arc::new(Placement::new((1..6).map(node)));
        let view = SourceView::new(&before, &node(source), &node(puller), &[]);
        TransferFilter {
            replicas: 3,
            puller: current.index_of(&node(puller)).unwrap(),
            source_view: Some(view),
            current,
        }
    }

    #[test]
    fn an_included_key_is_in_a_range_that_may_be_included() {
        let filter = filter(1, 5);
        let (mut included, mut skipped) = (0, 0);
        for number in 0..20_000 {
            let name = format!("key{number}");
            let key = Key::new(name.as_bytes());
            let range = key.point..=key.point.saturating_add(1 << 20);
            assert!(!filter.includes(key) || filter.may_include_points(range.clone()));
            included += usize::from(filter.includes(key));
            skipped += usize::from(!filter.may_include_points(range));
        }
        assert!(included > 2_000, "{included} of 20,000");
        assert!(skipped > 10_000, "{skipped} of 20,000");
    }

    #[test]
    fn a_node_that_gains_no_key_is_sent_nothing() {
        for puller in 2..5 {
            assert!(!filter(1, puller).may_include_points(0..=u32::MAX));
        }
        assert!(filter(1, 5).may_include_points(0..=u32::MAX));
    }
}
