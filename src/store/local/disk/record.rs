//! What a directory holds besides keys: the records of its journals, and the checkpoint of its snapshot.

use std::collections::VecDeque;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::protocol::ranges::Ranges;
use crate::store::consensus::configuration::ConfigurationId;
use crate::store::consensus::layout::{Identity, Index, Position};
use crate::store::local::frame::Frame;

/// What a node's table and tail are good for. The default describes a node without data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Standing {
    pub epoch: Option<(Identity, ConfigurationId)>,
    /// These three are as in a [`Seal`](crate::store::consensus::layout::Seal).
    pub held: Ranges,
    pub remains: Vec<(Position, Ranges)>,
    pub is_sure: bool,
    /// Set if some of `held` was copied from a sealed node. The later frames of the tail lack their effects on it.
    pub copied_until: Option<Index>,
}

/// The beginning of an epoch at one node.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Start {
    pub standing: Standing,
    /// The node's frames up to this one are committed, and the later ones are void.
    pub keep: Index,
    /// The log goes on after this frame, even at a node that lacks it.
    pub cut: Index,
    pub version: i64,
    /// These ranges lose their rows.
    pub emptied: Ranges,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Record {
    Start(Box<Start>),
    /// `committed` is the last frame that the member knew to be committed when this one came.
    Frame {
        frame: Arc<Frame>,
        committed: Index,
    },
    /// The frames up to this one have committed.
    Commit(Index),
    /// The frames of this journal are acknowledged before they are synced.
    Interval,
}

/// The end of a node's log. Its table has the frames up to `committed`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    pub standing: Standing,
    pub committed: Index,
    /// The version of that frame.
    pub version: i64,
    pub tail: VecDeque<Arc<Frame>>,
}
