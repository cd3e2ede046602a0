//! `Leftovers`: recognizes the outdated copies that come to light when all replicas of a key are gone.
//!
//! A node that stops being a replica of a key keeps its copy until the next sweep, but gets no further writes. If
//! the key's replicas all go out of reach in that time, the rebalance passes that copy on, because it is the only
//! one. That is better than nothing if the replicas are dead. While they may return, the copy says as little about
//! the key as no entry does.

use std::sync::Arc;

use crate::location::Location;
use crate::store::placement::{Key, Placement};
use crate::store::rebalance::Routing;
use crate::store::versions::written_at;

/// How long at least it takes from the loss of a member until it is declared down, in milliseconds.
const DETECTION_MS: i64 = 100;

/// Where the keys were before so many members went absent that some keys may have no replica left.
pub(super) struct Leftovers {
    pub placement: Arc<Placement>,
    /// The cluster time at which this node learned that the first of these members was down. None until then.
    pub noticed_at: Option<i64>,
}

impl Leftovers {
    /// Returns true if all replicas of `key` are gone, and its entry of this `version` was written before that.
    /// Some replica must be absent, because replicas that have left have handed the key over.
    pub fn include(
        &self,
        key: Key<'_>,
        version: i64,
        routing: &Routing,
        is_absent: impl Fn(&Location) -> bool,
    ) -> bool {
        let is_earlier = |noticed_at| written_at(version) < noticed_at - DETECTION_MS;
        let owners = || self.placement.owners(key, routing.replicas().unwrap_or(1));
        self.noticed_at.is_none_or(is_earlier)
            && owners().all(|owner| routing.is_gone(owner))
            && owners().any(|owner| is_absent(&owner.location))
    }
}
