//! `Room`: what a member tells the leader about its memory and its disk.

use serde::{Deserialize, Serialize};

use super::{Disk, Index, Local};
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::limits::MAX_COLLECTION;
use crate::protocol::placement::Key;
use crate::protocol::versions::Entry;
use crate::store::container::Container;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Room {
    /// The bytes that count towards the limit, once the table has this frame.
    pub used: usize,
    pub applied: Index,
    pub limit: Option<usize>,
    pub container: Option<Container>,
    /// True if eviction or expiry will soon free memory. Writes then wait at the limit, and are not refused.
    pub can_make_room: bool,
    /// The reason with which writes of values are refused, if the disk is full.
    pub full_disk: Option<String>,
    /// The MiB that the disk has beyond its reserve, if one request could take them all.
    pub disk_margin: Option<u64>,
}

impl Room {
    /// Returns true if writes must wait for this member.
    pub fn is_being_made(&self) -> bool {
        self.can_make_room && self.limit.is_some_and(|limit| self.used > limit)
    }
}

impl Local {
    /// Fails if the collection that `entry` links to is too large, before a client has sent it.
    pub fn check_upload(
        &self,
        key: Key<'_>,
        entry: &Entry,
        max_collection: usize,
    ) -> Result<(), StoreError> {
        self.limits.check_sizes(key.bytes.len(), 0)?;
        if entry.size() > max_collection {
            let reason =
                format!("the collection has more than {max_collection} bytes; see --max-value");
            return Err(RefusalKind::OverLimit.because(reason));
        }
        self.limits.check_memory(entry.size(), 0)
    }

    pub fn room(&self, disk: Option<&Disk>) -> Room {
        // A frame that is applied in between counts twice, which errs on the safe side.
        let (applied, memory) = (self.applied(), &self.memory);
        let expires_soon = memory.is_worth_a_wait(self.table.brief_bytes());
        let full_disk = disk.and_then(|it| it.full(self));
        let margin = disk
            .map(|it| it.space(self))
            .map(|(free, reserve)| free.saturating_sub(reserve));
        Room {
            used: memory.counted(self.table.usage()),
            applied,
            limit: memory.limit().map(|_| memory.present_limit()),
            container: memory.container(),
            can_make_room: memory.can_evict() || expires_soon,
            full_disk: full_disk.map(|reason| format!("at {}, {reason}", self.node.location())),
            disk_margin: margin
                .filter(|bytes| *bytes < 2 * MAX_COLLECTION as u64)
                .map(|bytes| bytes >> 20),
        }
    }
}
