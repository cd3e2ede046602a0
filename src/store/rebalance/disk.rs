//! `DiskState`: what a node has saved in its data directory, and what has become of the keys that it found there.

use std::sync::Arc;

use super::saved::{Restored, Saved};
use super::standing::{Doubt, Proof};
use super::verdict::Contents;
use crate::base::location::Location;
use crate::store::lineage::{Gap, Lineage};

/// For this many milliseconds after a restore, a directory of the restored placement still offers all its keys.
const LATECOMER_MS: i64 = 50 * 60_000;

/// Selects the keys that a node must load from its data directory into its table.
#[derive(Debug, Clone)]
pub enum Reload {
    /// All keys, because the cluster is restarting from its disks or has not seen some of them.
    All,
    /// Only the keys in these gaps.
    Lost(Vec<Gap>),
    /// None, and the node must not join either, because that would erase keys.
    Refused(Doubt),
}

#[derive(Debug, Default)]
pub(crate) struct DiskState {
    pub(super) saved: Saved,
    /// Whether the operator has told the node to start without waiting for missing members.
    pub is_forced: bool,
    /// The replication factor with which the directory was written, if it is known.
    pub(super) replicas: Option<usize>,
    /// Describes the entries that were on disk at the start.
    pub(super) contents: Contents,
    /// Whether all those entries have been loaded or discarded.
    pub(super) is_loaded: bool,
    /// While the node copies its keys from a running cluster, the entries are *in reserve*. The list has the gaps that
    /// they have been offered for.
    pub(super) reserve: Option<Vec<Gap>>,
    pub(super) must_reload: Option<Reload>,
}

impl DiskState {
    /// Describes a directory that the node at `here` has just opened.
    pub fn new(
        saved: Saved,
        replicas: Option<usize>,
        mut lineage: Lineage,
        has_values: bool,
        here: &Location,
    ) -> DiskState {
        let is_valid = saved.is_described_by(&lineage);
        if !is_valid {
            lineage = saved.make_up_lineage(replicas, here);
        }
        // A made-up base is saved too, so it is recognized at the next start by its number.
        let is_made_up = lineage.base_term().is_some_and(|base| base.number == 0);
        DiskState {
            contents: Contents {
                lineage: Arc::new(lineage),
                processes: saved.processes.clone(),
                predates_lineages: !is_valid || is_made_up,
                may_have_served_alone: saved.may_have_served_alone,
                has_values,
                proof: saved.is_empty().then_some(Proof::NeverSynced),
            },
            saved,
            replicas,
            ..DiskState::default()
        }
    }

    /// Returns true if the directory has values that are neither loaded nor proven to be known to the cluster.
    pub(super) fn awaits_verdict(&self) -> bool {
        self.contents.has_values && self.contents.proof.is_none() && !self.is_loaded
    }

    /// Returns true if the directory offers all its keys to this restore at the cluster time `now`.
    pub(super) fn takes_part_in(&self, restore: &Restored, now: i64) -> bool {
        let saved = &self.saved;
        let is_up_to_date = saved
            .processes
            .iter()
            .any(|it| restore.placement.contains(it))
            || (saved.placement.is_some() && saved.switch_number >= restore.switch_number);
        // A directory that was saved after the restore belongs to an ordinary returning member.
        let predates_restore = saved.members().all(|node| node.generation < restore.at);
        // Without a lineage, its keys can be vetted only if it has saved the restored placement.
        let can_be_vetted = !self.contents.predates_lineages || saved.is_of(&restore.placement);
        // An unfinished restore may need any key, however long it has waited. Soon after its end, a directory can
        // still add the last writes that the other disks had not synced. Much later, the lineage decides.
        let is_in_time = restore.is_unfinished
            || (predates_restore && can_be_vetted && now - restore.at < LATECOMER_MS);
        // Mutation: `is_up_to_date && is_in_time` → `true` fails `that_is_forced`.
        is_up_to_date && is_in_time
    }

    pub(super) fn request(&mut self, reload: Reload) {
        self.reserve = match &reload {
            Reload::Lost(gaps) => Some(gaps.clone()),
            Reload::All | Reload::Refused(_) => None,
        };
        self.is_loaded |= matches!(reload, Reload::All);
        self.must_reload = Some(reload);
    }
}
