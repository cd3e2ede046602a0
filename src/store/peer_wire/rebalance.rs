//! Encodes and decodes the messages of a rebalance.
//!
//! Three Thrift fields have different names in the code: `settlement` is the switch number, `lives` lists processes,
//! and `gave_up` means that the sender considers the receiver gone.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::diststore as wire;
use crate::protocol::PROTOCOL;
use crate::protocol::placement::{Placement, ProcessId};
use crate::protocol::stripes::{Cursor, STRIPES};
use crate::protocol::wire::{DecodeError, MAX_LISTED_NODES, members};
use crate::store::rebalance::{
    Gap, Phase, PlacementHistory, Pull, RebalanceStatus, Restored, Saved,
};
use crate::store::table::{BUCKETS, Digests};

/// The maximum number of members in a node's saved state. Clusters are meant to have only dozens of nodes.
const MAX_SAVED_NODES: usize = 1_000;

pub(super) fn nodes(wire: Vec<wire::NodeId>) -> Result<Vec<ProcessId>, DecodeError> {
    wire.into_iter().map(ProcessId::try_from).collect()
}

fn placement(members: Vec<wire::NodeId>) -> Result<Arc<Placement>, DecodeError> {
    Ok(Arc::new(Placement::new(nodes(members)?)))
}

fn check_listed(listed: usize) -> Result<(), DecodeError> {
    if listed > MAX_LISTED_NODES {
        return Err(format!(
            "the placements list {listed} members; at most {MAX_LISTED_NODES} are accepted"
        ));
    }
    Ok(())
}

pub(super) fn gaps(wire: Vec<wire::Gap>) -> Result<Vec<Gap>, DecodeError> {
    let lists = wire
        .iter()
        .flat_map(|gap| [&gap.placement, &gap.lost, &gap.awaited]);
    check_listed(lists.flatten().map(Vec::len).sum::<usize>() + wire.len())?;
    wire.into_iter().map(Gap::try_from).collect()
}

fn sender(wire: Option<wire::NodeId>) -> Result<ProcessId, DecodeError> {
    wire.ok_or("received a message without its sender")?
        .try_into()
}

impl From<Phase> for wire::Phase {
    fn from(phase: Phase) -> wire::Phase {
        // Both enums use the same numbers.
        wire::Phase(phase as i32)
    }
}

impl From<wire::Phase> for Phase {
    /// Treats an unknown phase as the first phase, which never causes a rebalance to advance.
    fn from(phase: wire::Phase) -> Phase {
        match phase {
            wire::Phase::DRAINED => Phase::Drained,
            wire::Phase::SYNCED => Phase::Synced,
            wire::Phase::SWITCHED => Phase::Switched,
            wire::Phase::SETTLED => Phase::Settled,
            _ => Phase::Installed,
        }
    }
}

impl From<&RebalanceStatus> for wire::RebalanceStatus {
    fn from(status: &RebalanceStatus) -> wire::RebalanceStatus {
        let saved = |has_placement| {
            let recovered = status.recovered.as_ref();
            recovered
                .filter(|saved| saved.placement.is_some() == has_placement)
                .map(Into::into)
        };
        wire::RebalanceStatus {
            sender: Some((&status.sender).into()),
            placement_id: Some(status.placement_id as i64),
            phase: Some(status.phase.into()),
            admitted: Some(status.admitted),
            read_placement_id: status.read_placement_id.map(|id| id as i64),
            placement_ids: Some(status.placement_ids.iter().map(|id| *id as i64).collect()),
            seen_generation: status.seen_generation,
            replicas: status.replicas.map(|replicas| replicas as i32),
            sequence: Some(status.sequence as i64),
            gave_up: Some(status.is_receiver_gone),
            settlement: Some(status.switch_number as i64),
            saved: saved(true),
            saved_in_join: saved(false),
            is_forced: Some(status.is_forced),
            protocol: Some(PROTOCOL),
            holds_store: Some(status.holds_store),
            recurrences: Some(status.recurrences),
            cluster_size: Some(status.cluster_size as i32),
            report: Some((&status.report).into()),
            synced_as: Some(status.synced_as.iter().map(Into::into).collect()),
            network: None,
        }
    }
}

impl TryFrom<wire::RebalanceStatus> for RebalanceStatus {
    type Error = DecodeError;

    fn try_from(status: wire::RebalanceStatus) -> Result<RebalanceStatus, DecodeError> {
        let ids = status.placement_ids.unwrap_or_default().into_iter();
        let synced_as = status.synced_as.unwrap_or_default();
        if synced_as.len() > MAX_SAVED_NODES {
            return Err(format!(
                "the status lists more than {MAX_SAVED_NODES} processes"
            ));
        }
        Ok(RebalanceStatus {
            sender: sender(status.sender)?,
            placement_id: status.placement_id.unwrap_or(0) as u64,
            phase: status.phase.map_or(Phase::Installed, Phase::from),
            admitted: status.admitted.unwrap_or(false),
            read_placement_id: status.read_placement_id.map(|id| id as u64),
            placement_ids: ids.map(|id| id as u64).collect(),
            seen_generation: status.seen_generation,
            replicas: status.replicas.and_then(|count| count.try_into().ok()),
            sequence: status.sequence.unwrap_or(0) as u64,
            is_receiver_gone: status.gave_up.unwrap_or(false),
            switch_number: status.settlement.unwrap_or(0) as u64,
            recovered: status
                .saved
                .or(status.saved_in_join)
                .map(Saved::try_from)
                .transpose()?,
            is_forced: status.is_forced.unwrap_or(false),
            holds_store: status.holds_store.unwrap_or(true),
            synced_as: nodes(synced_as)?,
            recurrences: status.recurrences.unwrap_or(0),
            cluster_size: status.cluster_size.unwrap_or(0).max(0) as usize,
            report: status.report.unwrap_or_default().try_into()?,
        })
    }
}

impl From<&Saved> for wire::Saved {
    fn from(saved: &Saved) -> wire::Saved {
        let placement = saved.placement.as_deref().map(members);
        wire::Saved {
            lives: Some(saved.processes.iter().map(Into::into).collect()),
            placement: Some(placement.unwrap_or_default()),
            settlement: Some(saved.switch_number as i64),
            may_have_served_alone: Some(saved.may_have_served_alone),
        }
    }
}

impl TryFrom<wire::Saved> for Saved {
    type Error = DecodeError;

    fn try_from(saved: wire::Saved) -> Result<Saved, DecodeError> {
        let processes = saved.lives.unwrap_or_default();
        let members = saved.placement.unwrap_or_default();
        if processes.len() + members.len() > MAX_SAVED_NODES {
            return Err(format!(
                "the message lists more than {MAX_SAVED_NODES} saved members"
            ));
        }
        Ok(Saved {
            processes: nodes(processes)?,
            placement: Some(placement(members)?).filter(|placement| !placement.is_empty()),
            switch_number: saved.settlement.unwrap_or(0) as u64,
            may_have_served_alone: saved.may_have_served_alone.unwrap_or(false),
        })
    }
}

impl From<&PlacementHistory> for wire::PlacementHistory {
    fn from(history: &PlacementHistory) -> wire::PlacementHistory {
        let placements = history.placements.iter();
        wire::PlacementHistory {
            placements: Some(placements.map(|placement| members(placement)).collect()),
            read_placement_id: Some(history.read_placement_id as i64),
            replicas: Some(history.replicas as i32),
            settlement: Some(history.switch_number as i64),
            restored: history
                .restored
                .as_ref()
                .map(|from| members(&from.placement)),
            restored_settlement: history
                .restored
                .as_ref()
                .map(|from| from.switch_number as i64),
            restored_at: history.restored.as_ref().map(|from| from.at),
            is_restore_unfinished: history.restored.as_ref().map(|from| from.is_unfinished),
            gaps: Some(history.gaps.iter().map(Into::into).collect()),
        }
    }
}

impl TryFrom<wire::PlacementHistory> for PlacementHistory {
    type Error = DecodeError;

    fn try_from(history: wire::PlacementHistory) -> Result<PlacementHistory, DecodeError> {
        let placements = history.placements.unwrap_or_default();
        let restored = history.restored.as_ref().map_or(0, Vec::len);
        check_listed(placements.iter().map(Vec::len).sum::<usize>() + restored)?;
        let placements = placements.into_iter().map(placement);
        let placements = placements.collect::<Result<Vec<_>, _>>()?;
        let read_placement_id = history.read_placement_id.unwrap_or(0) as u64;
        let replicas = history.replicas.unwrap_or(0).max(0) as usize;
        let is_read = |placement: &Arc<Placement>| placement.id() == read_placement_id;
        if replicas == 0 || !placements.iter().any(is_read) {
            return Err(
                "received a history without its read placement or number of replicas".into(),
            );
        }
        let (settlement, at) = (history.restored_settlement, history.restored_at);
        let restored = |members| {
            Ok::<_, DecodeError>(Restored {
                placement: placement(members)?,
                switch_number: settlement.unwrap_or(0) as u64,
                at: at.unwrap_or(0),
                is_unfinished: history.is_restore_unfinished.unwrap_or(false),
            })
        };
        Ok(PlacementHistory {
            switch_number: history.settlement.unwrap_or(0) as u64,
            restored: history.restored.map(restored).transpose()?,
            gaps: gaps(history.gaps.unwrap_or_default())?,
            placements,
            read_placement_id,
            replicas,
        })
    }
}

impl From<&Gap> for wire::Gap {
    fn from(gap: &Gap) -> wire::Gap {
        let lost: Vec<wire::NodeId> = gap.lost.iter().map(Into::into).collect();
        let awaited: Vec<wire::NodeId> = gap.awaited.iter().map(Into::into).collect();
        let term = gap.term.map(|number| number as i64);
        wire::Gap::new(members(&gap.placement), lost, awaited, gap.noticed_at, term)
    }
}

impl TryFrom<wire::Gap> for Gap {
    type Error = DecodeError;

    fn try_from(gap: wire::Gap) -> Result<Gap, DecodeError> {
        Ok(Gap {
            placement: placement(gap.placement.unwrap_or_default())?,
            lost: BTreeSet::from_iter(nodes(gap.lost.unwrap_or_default())?),
            awaited: BTreeSet::from_iter(nodes(gap.awaited.unwrap_or_default())?),
            noticed_at: gap.noticed_at.unwrap_or(0).max(0),
            term: gap.term.map(|number| number as u64),
        })
    }
}

fn to_range_digests(digests: &Digests) -> wire::RangeDigests {
    let buckets = digests.buckets.iter();
    let buckets = buckets.map(|(bucket, digest)| (*bucket as i32, *digest as i64));
    wire::RangeDigests {
        end_bucket: Some(digests.end as i32),
        buckets: Some(buckets.collect()),
    }
}

fn from_range_digests(range: wire::RangeDigests, cursor: &Cursor) -> Result<Digests, DecodeError> {
    let end = usize::try_from(range.end_bucket.unwrap_or(0)).unwrap_or(0);
    // A page for an empty range would not advance the cursor.
    if end <= cursor.bucket() || end > STRIPES * BUCKETS {
        return Err("the digests must end after the cursor's bucket and within the table".into());
    }
    // A number outside the table matches no bucket, so it needs no check.
    let buckets = range.buckets.unwrap_or_default().into_iter();
    let buckets = buckets.map(|(bucket, digest)| (bucket as usize, digest as u64));
    Ok(Digests {
        end,
        buckets: buckets.collect(),
    })
}

impl From<&Pull> for wire::Pull {
    fn from(pull: &Pull) -> wire::Pull {
        wire::Pull {
            puller: Some((&pull.puller).into()),
            placement_id: Some(pull.placement_id as i64),
            read_placement_id: pull.read_placement_id.map(|id| id as i64),
            down: Some(pull.down.iter().map(Into::into).collect()),
            cursor: Some((&pull.cursor).into()),
            range_digests: pull.range_digests.as_ref().map(to_range_digests),
        }
    }
}

impl TryFrom<wire::Pull> for Pull {
    type Error = DecodeError;

    fn try_from(pull: wire::Pull) -> Result<Pull, DecodeError> {
        let cursor = pull
            .cursor
            .ok_or("received a pull request without a cursor");
        let puller = sender(pull.puller)?;
        let cursor = Cursor::try_from(cursor?)?;
        let range_digests = pull
            .range_digests
            .map(|range| from_range_digests(range, &cursor));
        Ok(Pull {
            puller,
            placement_id: pull.placement_id.unwrap_or(0) as u64,
            read_placement_id: pull.read_placement_id.map(|id| id as u64),
            down: nodes(pull.down.unwrap_or_default())?,
            range_digests: range_digests.transpose()?,
            cursor,
        })
    }
}
