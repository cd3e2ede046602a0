//! Collects the facts from which a node's [standing](super::standing) is decided.

use std::iter;
use std::sync::Arc;

use super::decision::{Facts, Gathering, Holders, Stage};
use super::state::Rebalance;
use crate::base::location::Location;
use crate::protocol::placement::{Key, Placement, ProcessId};
use crate::store::lineage::Lineage;

impl Rebalance {
    pub(super) fn facts(&self) -> Facts<'_> {
        let (holders, stage) = match &self.read_placement {
            Some(read) => (
                self.listed_holders(read),
                Stage::Listed {
                    lost: self.lost_replicas(read),
                },
            ),
            None => (self.saved_holders(), Stage::Gathering(self.gathering())),
        };
        let peers = || self.participants.statuses.values();
        let stops_on_split = self
            .stops_on_split
            .or_else(|| peers().find_map(|it| it.stops_on_split))
            == Some(true);
        // A node with a cluster size cannot join a store that uses `continue`, and must not make that store wait.
        let sizes = peers().map(|it| it.cluster_size).chain([self.cluster_size]);
        Facts {
            reserve: self.reserve_with_evidence(),
            lost_sources: self.lost_sources(),
            authority: &self.authority,
            stops_on_split,
            cluster_size: if stops_on_split {
                sizes.max().unwrap_or(0)
            } else {
                0
            },
            holders,
            stage,
        }
    }

    fn lost_sources(&self) -> Vec<Location> {
        if !self.lacks_source()
            || !self
                .active_peers
                .iter()
                .all(|peer| self.participants.statuses.contains_key(peer))
        {
            return Vec::new();
        }
        let ahead = self.absentees().ahead.iter();
        ahead.map(|member| member.location.clone()).collect()
    }

    /// Returns true if the keys are not yet where `read` assigns them, because it is the first placement of its list.
    fn is_first_placement(&self, read: &Placement) -> bool {
        read.contains(&self.me) && !self.holds_read_placement
    }

    fn listed_holders(&self, read: &Placement) -> Option<Holders> {
        let (placement, replicas) = match &self.restored {
            Some(from) if from.is_unfinished && !self.holds_read_placement => {
                (&*from.placement, self.replicas_on_disk()?)
            }
            _ if self.is_first_placement(read) => return None,
            _ => (read, self.replicas?),
        };
        let is_missing = |node: &&ProcessId| self.is_gone(node) && !self.is_inherited(node);
        Some(Holders {
            members: placement.members().len(),
            replicas,
            missing: placement.members().filter(is_missing).cloned().collect(),
        })
    }

    /// Returns the members of `read` that are gone, if they may have been all replicas of some key.
    fn lost_replicas(&self, read: &Placement) -> Vec<Location> {
        let gone = read.members().filter(|node| self.is_gone(node));
        let gone = Vec::from_iter(gone.map(|node| node.location.clone()));
        let replicas = self.replicas.unwrap_or(1);
        let has_no_replica = |point| {
            read.owners(Key { bytes: b"", point }, replicas)
                .all(|node| self.is_gone(node))
        };
        // All keys in one arc of the ring have the same replicas, so one point of each arc is checked.
        let may_lack_keys = gone.len() >= replicas.min(read.members().len())
            && iter::once(0)
                .chain(read.arc_starts(0..=u32::MAX))
                .any(has_no_replica);
        if may_lack_keys || self.is_first_placement(read) {
            gone
        } else {
            Vec::new()
        }
    }

    fn gathering(&self) -> Gathering<'_> {
        let newest = self.newest_saved().and_then(|saved| saved.placement);
        let is_survivor = |(node, lineage): (&ProcessId, &Arc<Lineage>)| {
            let holds_store = self
                .participants
                .status(node)
                .map_or(self.holds_store(), |it| it.holds_store);
            holds_store
                && lineage.base_term().map(|base| base.placement)
                    == newest.as_ref().map(|it| it.id())
        };
        let mut faulty_holders = Vec::new();
        if !self.is_store_held() {
            faulty_holders.extend(self.participants.liveness.out_of_service.iter().cloned());
        }
        Gathering {
            nodes: self.current().members().len(),
            directories: self.all_saved().count(),
            is_store_down: self.none_is_admitted(),
            has_survivor: self.witnesses().any(is_survivor),
            faulty_holders,
            gone: self.all_declared_gone().collect(),
            is_forced: self.is_any_forced(),
            waited_ms: self.now.abs_diff(self.term_began_at),
        }
    }
}
