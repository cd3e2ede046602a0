//! Decides what a data directory offers to the cluster that its node joins.
//!
//! | the directory | offers |
//! |---|---|
//! | is of the placement from which the cluster is being [restored](super::restore) | all keys |
//! | has writes that some member has not seen, or has stopped during a merge of two sides | all keys |
//! | has keys of which the cluster has lost all replicas | those keys |
//! | any other | nothing |
//!
//! The offered keys are vetted first, so it does not matter how long the node was away. All other entries give way
//! to the cluster's state, which includes the absence of a key. That needs a [`verdict`](super::verdict).

use std::sync::Arc;

use super::progress::Role;
use super::saved::{LostKeys, Reload, Reserve, Restored, Saved};
use super::standing::{Doubt, Proof, Standing};
use super::verdict::{Contents, Evidence};
use super::{Gap, Rebalance, RebalanceStatus};
use crate::protocol::placement::ProcessId;
use crate::store::lineage::{Base, Lineage, TermId, Writes};

/// For this many milliseconds after a restore, a directory of the restored placement still offers all its keys.
const LATECOMER_MS: i64 = 50 * 60_000;

impl Rebalance {
    /// Takes over the lineage from the data directory. If an older release has used the directory since, its saved
    /// placement becomes the base of a new lineage.
    pub(crate) fn use_lineage(&mut self, found: Lineage, has_values: bool) {
        let Some(storage) = &mut self.storage else {
            return;
        };
        let saved = &storage.saved;
        let is_valid = saved.is_described_by(&found);
        let mut lineage = found;
        if !is_valid {
            lineage = Lineage {
                processes: saved.processes.clone(),
                ..Lineage::default()
            };
            if let (Some(placement), Some(replicas)) = (&saved.placement, storage.replicas) {
                // A node that has left has not saved which process it was.
                let leaver = ProcessId::new(self.routing.me.location.clone(), 0);
                let holder = saved.processes.first().cloned().unwrap_or(leaver);
                let term = TermId {
                    number: 0,
                    placement: placement.id(),
                };
                let members = placement.members().cloned().collect();
                lineage.rebase(
                    Base {
                        term,
                        members,
                        holder,
                        replicas,
                    },
                    |_| false,
                );
                lineage.term(term).add_writes(&Writes::ANY);
            }
        }
        self.record.term_number = lineage.base_term().map_or(0, |base| base.number) + 1;
        self.record.lineage = Arc::new(lineage);
        // The made-up base is saved too, so it is recognized at the next start by its number.
        let is_made_up = self
            .record
            .lineage
            .base_term()
            .is_some_and(|base| base.number == 0);
        storage.contents = Contents {
            lineage: self.record.lineage.clone(),
            processes: saved.processes.clone(),
            predates_lineages: !is_valid || is_made_up,
            has_values,
            proof: (*saved == Saved::default()).then_some(Proof::NeverSynced),
        };
        self.routing.awaits_verdict = has_values && storage.contents.proof.is_none();
        self.changes += 1;
    }

    /// Decides whether this node reloads all its keys for a restore, or keeps them in reserve.
    ///
    /// `restored` describes the state from which the cluster was restored, if it was. `heard_at` is the time
    /// at which this node learned that from a peer, in milliseconds since 1970. It is None if this node is
    /// starting the restore itself.
    pub(super) fn take_part_in_restore(
        &mut self,
        restored: Option<Restored>,
        heard_at: Option<i64>,
    ) {
        self.restored = restored;
        let Some(storage) = &mut self.storage else {
            return;
        };
        let saved = &storage.saved;
        let now = heard_at.unwrap_or(self.routing.me.generation);
        let mut reloads_all = false;
        if let Some(from) = &self.restored
            && (saved.placement.is_some() || saved.holds_keys_of(&from.placement))
        {
            let is_up_to_date =
                saved.switch_number >= from.switch_number || saved.holds_keys_of(&from.placement);
            // A directory that was saved after the restore belongs to an ordinary returning member.
            let mut members = saved.placement.iter().flat_map(|saved| saved.members());
            let predates_restore = members.all(|node| node.generation < from.at);
            // An unfinished restore may need any key, however long it has waited. Soon after its end, a directory can
            // still add the last writes that the other disks had not synced. Much later, the lineage decides.
            // Without a lineage, its keys can be vetted only if it has saved the restored placement.
            let can_be_vetted = !storage.contents.predates_lineages
                || saved.placement.as_ref() == Some(&from.placement);
            let is_in_time = from.is_unfinished
                || (predates_restore && can_be_vetted && now - from.at < LATECOMER_MS);
            let is_forced = storage.is_forced && heard_at.is_none();
            reloads_all = is_in_time && (is_up_to_date || is_forced);
        }
        if storage.is_loaded {
            return;
        }
        storage.reserve = Some(Reserve { reloaded: None });
        if reloads_all {
            self.request_reload(Reload::All);
        }
    }

    pub(super) fn request_reload(&mut self, reload: Reload) {
        let Some(storage) = &mut self.storage else {
            return;
        };
        match (&reload, &mut storage.reserve) {
            (Reload::Lost(keys), Some(reserve)) => reserve.reloaded = Some(keys.clone()),
            _ => storage.reserve = None,
        }
        if matches!(reload, Reload::All) {
            (self.offers_all, storage.is_loaded) = (true, true);
            self.routing.awaits_verdict = false;
        }
        self.record.is_witness |=
            self.record.lineage.base.is_some() && !matches!(reload, Reload::Refused(_));
        storage.must_reload = Some(reload);
        self.changes += 1;
    }

    fn reserve(&self) -> Option<&Reserve> {
        self.storage.as_ref()?.reserve.as_ref()
    }

    /// Returns true if this node cannot tell yet what the cluster lacks. A peer that has a placement list has said
    /// whether it takes part in a restore, so two directories never wait for each other.
    pub(super) fn may_yet_offer_directory(&self) -> bool {
        let has_reported = |peer| {
            self.participants.status(peer).is_some_and(|status| {
                let has_list = status.read_placement_id.is_some();
                status.report.lineage.is_some()
                    && (has_list || status.report.role != Role::Undecided)
            })
        };
        self.read_placement.is_none()
            || (self.reserve().is_some() && !self.active_peers.iter().all(has_reported))
    }

    /// Returns true if this node has keys in reserve, and can tell what the cluster lacks.
    fn can_judge_reserve(&self) -> bool {
        self.reserve().is_some() && self.must_reload().is_none() && !self.may_yet_offer_directory()
    }

    pub(super) fn reserve_with_evidence(&self) -> Option<(&Contents, Evidence<'_>)> {
        if !self.can_judge_reserve() {
            return None;
        }
        let is_given_up =
            |gap: &Gap| self.was_replica_in(gap) && self.has_forgotten_deletions_in(gap);
        let has_list = |node| {
            self.participants
                .status(node)
                .is_some_and(|it| it.read_placement_id.is_some())
        };
        let beginners = self
            .lineages()
            .filter(|(node, lineage)| lineage.base.is_none() && has_list(*node));
        let evidence = Evidence {
            witnesses: self.other_witnesses().map(Arc::as_ref).collect(),
            beginners: beginners.map(|(_, lineage)| &**lineage).collect(),
            gaps: self.known_gaps(),
            listed: self.placements.iter().map(|known| known.id()).collect(),
            stops_on_split: self.stops_on_split(),
            has_given_up_keys: self.gaps.iter().any(is_given_up),
            is_forced: self.is_forced(),
        };
        Some((&self.storage.as_ref()?.contents, evidence))
    }

    /// Returns true if the sender of `status` is a witness of a store that the data directory would refuse to join.
    pub(crate) fn is_of_other_store(&self, status: &RebalanceStatus) -> bool {
        let (Some(storage), Role::Witness, Some(theirs)) =
            (&self.storage, status.report.role, &status.report.lineage)
        else {
            return false;
        };
        let evidence = Evidence {
            witnesses: vec![theirs],
            gaps: theirs.gaps.clone(),
            ..Evidence::default()
        };
        !self.is_forced()
            && storage.contents.verdict(&evidence) == Standing::Refuse(Doubt::OtherStore)
    }

    pub(super) fn give_way(&mut self, proof: Proof) {
        if let Some(storage) = &mut self.storage {
            storage.contents.proof = Some(proof);
        }
        if self.awaits_verdict {
            self.routing.awaits_verdict = false;
            self.changes += 1;
        }
    }

    /// Makes a directory that gives way supply the keys of which the cluster has lost all replicas.
    pub(super) fn offer_lost_keys(&mut self) {
        if self.can_judge_reserve()
            && let Some(keys) = self.lost_keys()
            && self
                .reserve()
                .is_some_and(|it| it.reloaded.as_ref() != Some(&keys))
        {
            self.request_reload(Reload::Lost(keys));
        }
    }

    /// Returns why the entries that the cluster has not sent may be removed from the data directory.
    pub(crate) fn proof(&self) -> Option<Proof> {
        self.storage.as_ref()?.contents.proof
    }

    fn known_gaps(&self) -> Vec<Gap> {
        let brought = self.other_witnesses().flat_map(|witness| &witness.gaps);
        self.gaps
            .iter()
            .chain(brought)
            .cloned()
            .chain(self.losses())
            .collect()
    }

    fn other_witnesses(&self) -> impl Iterator<Item = &Arc<Lineage>> {
        self.witnesses()
            .filter(|(node, _)| **node != self.me)
            .map(|(_, lineage)| lineage)
    }

    fn was_replica_in(&self, gap: &Gap) -> bool {
        self.synced_as
            .iter()
            .any(|process| gap.lost.contains(process))
    }

    /// Returns true if tombstones have been dropped in the gap, which happens only once it awaits nobody.
    fn has_forgotten_deletions_in(&self, gap: &Gap) -> bool {
        let has_forgotten = |witness: &Arc<Lineage>| {
            witness.shares(gap) && witness.forgotten_before() > gap.noticed_at
        };
        gap.awaited.is_empty() && self.other_witnesses().any(has_forgotten)
    }

    /// Returns the keys that the cluster has lost and that the directory may supply, if there can be any.
    fn lost_keys(&self) -> Option<LostKeys> {
        let (storage, replicas) = (self.storage.as_ref()?, self.replicas?);
        let mut gaps = self.known_gaps();
        gaps.retain(|gap| {
            let may_have_copies = !storage.contents.lineage.shares(gap);
            self.was_replica_in(gap) || (may_have_copies && !self.has_forgotten_deletions_in(gap))
        });
        let gaps = gaps.into_iter().filter(|gap| gap.may_have_keys(replicas));
        let mut lost: Vec<_> = gaps
            .map(|gap| (gap.placement, Vec::from_iter(gap.lost)))
            .collect();
        lost.sort_by_key(|(placement, _)| placement.id());
        lost.dedup();
        (!lost.is_empty()).then_some(LostKeys { replicas, lost })
    }

    /// Returns true if the cluster has been restored from disk since this directory last held its keys.
    pub(crate) fn is_restored(&self) -> bool {
        self.restored
            .as_ref()
            .is_some_and(|from| self.synced_as.iter().all(|node| node.generation < from.at))
    }

    /// Returns the members that were out of reach when this node stopped, if gossip has lost them because all other
    /// nodes of its side have stopped too.
    pub(crate) fn absent_before_restore(&self) -> Vec<ProcessId> {
        let is_restoring = self
            .restored
            .as_ref()
            .is_some_and(|from| self.me.generation <= from.at);
        // Under consensus no other side can serve, and the configuration has the members that matter.
        if !is_restoring || self.stops_on_split() || self.is_any_forced() {
            return Vec::new();
        }
        self.absentees().silent.keys().cloned().collect()
    }
}
