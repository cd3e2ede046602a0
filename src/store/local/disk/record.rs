//! `Record`: what a journal holds.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::store::local::frame::{Frame, Index};

/// Tells a cluster from all others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// Drawn at random when the cluster is founded.
    pub id: u128,
    /// The number of members.
    pub size: usize,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Record {
    /// An epoch begins. The frames up to the cut are committed, and the later ones are void.
    Start { identity: Identity, cut: Index },
    /// `committed` is the last frame that the member knew to be committed when this one came.
    Frame { frame: Arc<Frame>, committed: Index },
    /// The last frame has committed.
    Commit(Index),
}

impl Record {
    /// Returns the last frame of a log that ends with this record.
    pub fn last_index(&self) -> Index {
        match self {
            Record::Start { cut: last, .. } | Record::Commit(last) => *last,
            Record::Frame { frame, .. } => frame.index,
        }
    }

    pub(super) fn identity(&self) -> Option<Identity> {
        match self {
            Record::Start { identity, .. } => Some(*identity),
            Record::Frame { .. } | Record::Commit(_) => None,
        }
    }
}
