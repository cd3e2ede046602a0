//! `PartitionLosses`: counts the values that were written in a split and superseded after it.
//!
//! Both sides of a split may write a key. When they meet, the larger version wins. Every node that sees
//! both versions records the key. Writes from shortly before the split was noticed count too, because
//! the other side may not have got them.
//!
//! When all is settled, exactly one node counts the key. That is the writer of the losing value, if it
//! still owns the key: it has seen both versions for certain. Otherwise it is the primary, which has copied
//! from all former owners.
//!
//! A member that hung was out of reach too, and returns with older values, but none of them was
//! lost. In a split *both* sides go on: to write a key, a side declares its owners on the other side
//! down. So a node counts only if it has missed others and was itself declared down while it ran.
//!
//! The count is a lower bound: a key is missed if its nodes restart before all is settled, or if the
//! winning value comes to them as a client's write.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};

use log::{debug, warn};

use crate::location::Location;
use crate::node::Node;
use crate::plural::counted;
use crate::store::placement::{Key, NodeId, Placement};
use crate::store::rebalance::Routing;
use crate::store::table::Table;
use crate::store::versions::{Entry, writer_of, written_at};
use crate::sys::Mutex;

/// The time in which a member is declared down, in milliseconds.
const DETECTION_MS: i64 = 5_000;

/// The most keys of one split that are recorded.
const MAX_KEYS: usize = 1_000_000;

/// What this node has counted. Shared by threads; times are milliseconds since 1970.
#[derive(Debug, Default)]
pub struct PartitionLosses {
    /// What was written before cannot have been superseded by the split. 0 without a split.
    since: AtomicI64,
    /// The points of the keys that lost a value in this split, with the writer of that value.
    writers: Mutex<BTreeMap<u32, u16>>,
    /// The members when the split began, by their numbers as writers. Held briefly.
    members: Mutex<BTreeMap<u16, Location>>,
    /// The keys that were counted in all splits.
    total: AtomicU64,
}

impl PartitionLosses {
    /// Notices when a split begins, and logs what it has cost when it is over. Called when the members have
    /// changed. Where splits stop a store, they cost nothing.
    pub(crate) fn update(&self, node: &Node, routing: &Routing) {
        if node.out_of_reach_count() > 0 && !routing.stops_on_split() {
            self.remember_members(|| node.members().iter().map(Into::into).collect());
            self.begin(node.time());
        } else if routing.is_settled() {
            let was_split = self.began_before(node.cut_off_at());
            let lost = self.end(|point, writer| {
                was_split && routing.counts_loss(point, self.writer_in(routing.current(), writer))
            });
            if lost > 0 {
                let lost = counted(lost, "key");
                warn!(
                    "{lost} lost a value that was written in the split: a larger version was \
                     written on the other side"
                );
            }
        }
    }

    /// Compares another node's entry with that in the table.
    pub(crate) fn compare(&self, table: &Table, key: Key<'_>, entry: &Entry) {
        let held = table.version(key).unwrap_or(entry.version);
        if self.record(key.point, held, entry.version) {
            debug!("{key}: a value that was written in the split is superseded");
        }
    }

    /// Members went out of reach, and were noticed now.
    pub fn begin(&self, now: i64) {
        let since = now - DETECTION_MS;
        // Until the network has settled, it is the same split.
        let _ = self.since.compare_exchange(0, since, Relaxed, Relaxed);
    }

    /// Remembers the members, unless the split has begun already.
    fn remember_members(&self, members: impl FnOnce() -> Vec<NodeId>) {
        if self.since.load(Relaxed) == 0 {
            let named = |node: NodeId| (writer_of(node.writer_id().into()), node.location);
            let members = members().into_iter().map(named).collect();
            *self.members.lock() = members;
        }
    }

    /// The number that a writer of the split has in this placement: it returns with a new generation.
    fn writer_in(&self, placement: &Placement, writer: u16) -> u16 {
        let members = self.members.lock();
        let is_it = |node: &&NodeId| members.get(&writer) == Some(&node.location);
        let node = placement.members().find(is_it);
        node.map_or(writer, |node| writer_of(node.writer_id().into()))
    }

    /// Had the split begun at that time?
    fn began_before(&self, time: i64) -> bool {
        self.since.load(Relaxed) <= time
    }

    /// The network has settled with all members. Counts the keys that this node is to count, by
    /// their points and the writers of the lost values, and returns their number.
    pub fn end(&self, is_mine: impl Fn(u32, u16) -> bool) -> usize {
        self.since.store(0, Relaxed);
        let writers = std::mem::take(&mut *self.writers.lock());
        let lost = writers
            .into_iter()
            .filter(|(point, writer)| is_mine(*point, *writer))
            .count();
        self.total.fetch_add(lost as u64, Relaxed);
        lost
    }

    /// The key of that point has two versions on two nodes, of which one wins. Is the other one a
    /// loss of the split that was not recorded yet?
    pub fn record(&self, point: u32, one: i64, other: i64) -> bool {
        let since = self.since.load(Relaxed);
        let lost = one.min(other);
        if since == 0 || one == other || written_at(lost) < since {
            return false;
        }
        let mut writers = self.writers.lock();
        writers.len() < MAX_KEYS && writers.insert(point, writer_of(lost)).is_none()
    }

    /// The keys that were counted in all splits so far.
    pub fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::versions::next_version;

    const SPLIT: i64 = 1_700_000_000_000;
    const WRITER: u16 = 4;

    fn version(millis: i64) -> i64 {
        next_version(millis, 0, WRITER)
    }

    #[test]
    fn a_key_is_recorded_once_and_only_for_what_was_written_in_the_split() {
        let losses = PartitionLosses::default();
        let (before, one, other) = (
            version(SPLIT - DETECTION_MS - 1),
            version(SPLIT + 1),
            version(SPLIT + 2),
        );
        assert!(!losses.record(1, one, other), "there is no split");
        losses.begin(SPLIT);
        losses.begin(SPLIT + 60_000);
        assert!(
            !losses.record(1, before, one),
            "it was only written on one side"
        );
        assert!(!losses.record(1, one, one));
        assert!(losses.record(1, one, other));
        assert!(!losses.record(1, other, one), "it is recorded");
        assert!(losses.record(2, other, one));
        assert_eq!(
            (
                losses.end(|point, writer| (point, writer) == (2, WRITER)),
                losses.total()
            ),
            (1, 1)
        );
        assert!(!losses.record(3, one, other), "the split is over");
        losses.begin(SPLIT);
        assert!(losses.record(1, one, other));
        assert_eq!((losses.end(|_, _| true), losses.total()), (1, 2));
    }
}
