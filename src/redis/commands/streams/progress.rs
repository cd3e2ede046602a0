//! `Progress`: works out how many entries a consumer group has read, and by how many it lags.
//!
//! A stream could count these exactly. But monitoring tools expect the figures of Redis, which derives them from a few
//! counters, and knows none while deleted entries lie in the way.

use crate::protocol::collections::stream::{Group, Header, Id, Stream};

pub(super) struct Progress {
    header: Header,
    first_id: Id,
    length: i64,
}

impl Progress {
    pub fn of(stream: Stream<'_>) -> Progress {
        Progress {
            header: stream.header(),
            first_id: stream.first_id(),
            length: stream.len() as i64,
        }
    }

    /// Moves a group on to the entry after its last delivered one, which has this id.
    pub fn advance(&self, group: &mut Group, id: Id) {
        group.entries_read = match self.reliable_count(*group) {
            Some(read) if group.last_delivered >= self.first_id => Some(read.saturating_add(1)),
            _ => self.added_up_to(id),
        };
        group.last_delivered = id;
    }

    /// Returns the number of entries that a group has yet to deliver, if that is known.
    pub fn lag(&self, group: Group) -> Option<i64> {
        let added = self.header.entries_added;
        if added == 0 {
            return Some(0);
        }
        let read = self.reliable_count(group);
        Some(added - read.or_else(|| self.added_up_to(group.last_delivered))?)
    }

    /// Returns the group's own count, unless entries after its position may have been deleted.
    fn reliable_count(&self, group: Group) -> Option<i64> {
        let deleted = self.header.max_deleted_id;
        let may_skip = self.length > 0 && deleted != Id::ZERO && group.last_delivered <= deleted;
        if may_skip {
            return None;
        }
        group.entries_read
    }

    /// Returns how many entries were ever added up to this id, if that follows from the counters.
    fn added_up_to(&self, id: Id) -> Option<i64> {
        let Header {
            last_id,
            entries_added,
            max_deleted_id,
        } = self.header;
        if entries_added == 0 || id == last_id || (self.length == 0 && id < last_id) {
            return Some(entries_added);
        }
        let precedes_deletion = id != Id::ZERO && id < max_deleted_id;
        if precedes_deletion || id > self.first_id || max_deleted_id >= self.first_id {
            return None;
        }
        let trimmed = (entries_added - self.length).max(0);
        Some(trimmed + i64::from(id == self.first_id))
    }
}
