//! The log's part of a configuration, which is a [`Layout`], and its part of a report, which is a [`Claim`].

use serde::{Deserialize, Serialize};

use super::id::{ConfigurationId, Voter};
use crate::protocol::ranges::Ranges;

/// The number of a frame. The first frame is 1, and an epoch goes on from its cut.
pub(crate) type Index = u64;

/// A member's position in the list of members.
pub(crate) type Seat = usize;

/// Tells a store from all others. It is drawn at random when the store is founded.
pub(crate) type Identity = u128;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    pub epoch: ConfigurationId,
    pub index: Index,
}

/// The keys that one node is responsible for during an epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Share {
    /// The node has every key of these ranges.
    pub held: Ranges,
    /// The ranges that the ring gives it. It copies those that it does not hold.
    pub wanted: Ranges,
    /// The part of `held` whose keys are lost. It starts without keys.
    pub emptied: Ranges,
    /// The node holds its ranges once it has committed its own frames up to here. None in the first epoch.
    pub needs: Option<Position>,
}

impl Share {
    /// Returns the ranges whose effects the node gets.
    pub fn followed(&self) -> Ranges {
        &self.held | &self.wanted
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Layout {
    pub identity: Identity,
    pub replicas: usize,
    pub leader: Seat,
    /// The last frame of the earlier epochs.
    pub cut: Index,
    /// No frame of an earlier epoch has a higher version.
    pub version: i64,
    /// The same for the last frame that was made while a range was closed, or 0. Its writes may lack receipts.
    pub last_gap: i64,
    /// The share of each member.
    pub shares: Vec<Share>,
    pub offers: Vec<Offer>,
    /// The share of each absent member. No member holds these ranges, so they are *closed* to reads and writes.
    pub absent: Vec<Share>,
    pub losses: Losses,
}

impl Layout {
    /// Returns true if no range has to move.
    pub fn is_settled(&self) -> bool {
        self.shares.iter().all(|share| share.held == share.wanted)
    }

    pub fn closed(&self) -> Ranges {
        self.absent.iter().map(|share| &share.held).collect()
    }
}

/// Records the data that an operator has given up. A node that returns with such data has its only copy.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Losses {
    /// The last holders of ranges that were given up.
    pub holders: Vec<Voter>,
    /// The last cut of each era. A majority that was declared gone may have written beyond it.
    pub cuts: Vec<Position>,
}

impl Losses {
    /// Each list keeps this many of its latest entries.
    const MAX: usize = 100;

    pub fn after(&self, cut: Position, holders: &[Voter]) -> Losses {
        let earlier = self.cuts.iter().filter(|it| it.epoch.era != cut.epoch.era);
        Losses {
            holders: holders
                .iter()
                .chain(&self.holders)
                .take(Losses::MAX)
                .copied()
                .collect(),
            cuts: [&cut]
                .into_iter()
                .chain(earlier)
                .take(Losses::MAX)
                .copied()
                .collect(),
        }
    }

    /// Returns true if a node whose log ends at `end` has keys that the store of the era `era` lacks.
    pub fn are_held_by(&self, voter: Voter, end: Position, era: u64) -> bool {
        let is_beyond = |cut: &Position| {
            cut.epoch.era == end.epoch.era && cut.epoch < end.epoch && cut.index < end.index
        };
        self.holders.contains(&voter) || (end.epoch.era != era && self.cuts.iter().any(is_beyond))
    }
}

/// What a node that takes no frames has on its disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Seal {
    pub last: Index,
    /// The last frame that the node knows to be committed.
    pub committed: Index,
    pub version: i64,
    /// True if the node has every frame that has committed in the epoch. It is false for a node that was no member, or
    /// that may have lost frames in a power cut.
    pub is_sure: bool,
    /// The ranges of which it has every key, as of `last`.
    pub held: Ranges,
    /// The ranges that it held when it fell behind, each with its position then. Its keys there are stale.
    pub remains: Vec<(Position, Ranges)>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Stage {
    /// The node does not have all of its wanted ranges yet, or is not ready to say what it has.
    #[default]
    Busy,
    /// It takes frames, and has all of its wanted ranges.
    Complete,
    Sealed(Seal),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Claim {
    /// The node's store and its latest epoch. None if it has never heard of one.
    pub epoch: Option<(Identity, ConfigurationId)>,
    pub stage: Stage,
    /// Grows with each change of those two, while the process runs.
    pub revision: u64,
    /// True if the node has no epoch, but has met a node that has one. It then takes no part in founding a store.
    pub has_met_store: bool,
    pub offer: Offer,
}

/// What a node can do for the others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Offer {
    /// Its `--replicas`.
    pub replicas: Option<usize>,
    /// Only a node with a Redis port can run Redis commands.
    pub has_redis: bool,
    /// What its Sentinel tells the others about itself, if it has one.
    pub sentinel: Option<String>,
}

impl Claim {
    pub fn identity(&self) -> Option<Identity> {
        self.epoch.map(|(identity, _)| identity)
    }

    /// Returns a value that is greater for a sealed node with more recent keys.
    pub fn recency(&self) -> Option<(bool, Option<Position>)> {
        let Stage::Sealed(seal) = &self.stage else {
            return None;
        };
        let latest = seal.remains.iter().map(|(position, _)| *position).max();
        Some((!seal.held.is_empty(), latest))
    }

    /// Returns the node's stage, if it is in this epoch.
    pub fn stage_in(&self, epoch: ConfigurationId) -> Option<&Stage> {
        let (_, own) = self.epoch?;
        (own == epoch).then_some(&self.stage)
    }
}
