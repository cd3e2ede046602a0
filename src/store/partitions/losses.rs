//! `PartitionLosses`: counts the keys that lost a value because both sides of a network partition wrote them.
//!
//! When a partition heals, the higher version of each key wins. Every node that sees both versions of a key
//! records the key. Writes from shortly before the partition was noticed are included, because they may not
//! have reached the other side.
//!
//! Once the cluster has settled, exactly one node counts each recorded key. If the node that wrote the losing
//! value is still a replica of the key, that node counts it, because it has certainly seen both versions.
//! Otherwise the key's primary counts it, because the primary has fetched the key from all former replicas.
//!
//! A member that hung also returns with older values. Those are not losses, because they were overwritten in
//! the normal way. In a partition, by contrast, *both* sides keep running, and each side declares the other
//! side down so that it can write. A node therefore counts losses only if it could not reach other members
//! and was itself declared down while it was running. Sides that have run one after the other never declare each other
//! down, and only their lineages show that both have written.
//!
//! The count is a lower bound. A key is missed if its replicas restart before the cluster has settled, or if
//! the winning value reaches them as a client's write instead of through the rebalance.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

use log::{debug, warn};

use crate::base::location::Location;
use crate::base::plural::counted;
use crate::protocol::placement::{Key, Placement, ProcessId};
use crate::protocol::versions::{Entry, writer_of, written_at};
use crate::store::cluster::view::View;
use crate::store::rebalance::Facts;
use crate::store::table::Table;
use crate::sys::Mutex;

/// How long it usually takes to declare an unreachable member down, in milliseconds. A partition is assumed to
/// have started this long before it was noticed.
const DETECTION_MS: i64 = 5_000;

/// The largest number of keys that are recorded for one partition.
const MAX_KEYS: usize = 1_000_000;

/// The losses that this node has recorded and counted. Shared between threads. Times are milliseconds since
/// 1970.
#[derive(Debug, Default)]
pub struct PartitionLosses {
    /// The estimated start of the current partition, or 0 if there is none. Values that were written earlier
    /// do not count as losses.
    since: AtomicI64,
    /// Whether the lineages have shown that two sides have written.
    has_diverged: AtomicBool,
    /// The keys that lost a value in this partition. Maps each key's point on the ring to the id of the node
    /// that wrote the lost value (its writer id).
    writers: Mutex<BTreeMap<u32, u16>>,
    /// The address of each member at the start of the partition, by writer id. The lock is held only briefly.
    members: Mutex<BTreeMap<u16, Location>>,
    /// The number of keys counted over all partitions.
    total: AtomicU64,
}

impl PartitionLosses {
    /// Detects the start of a partition, and counts and logs the losses when the partition is over. With
    /// `--on-split stop` only one side writes, so nothing is recorded.
    pub(crate) fn update(&self, view: &View) {
        let node = &view.node;
        // The routing is read last. An earlier snapshot could still be the settled placement of this side alone,
        // and the recording would then stop before the two sides have compared their keys.
        let has_out_of_reach = node.silent_count() > 0;
        let knows_members = view.knows_members();
        let routing = view.routing();
        if has_out_of_reach && !routing.stops_on_split() {
            self.remember_members(|| node.members().iter().map(Into::into).collect());
            self.begin(node.time());
        } else if knows_members && routing.is_settled() {
            // If the others never declared this node down, the unreachable members had only hung or crashed.
            // The recorded keys are then discarded without being counted.
            let was_partitioned =
                self.has_diverged.swap(false, Relaxed) || self.began_before(node.cut_off_at());
            let lost = self.end(|point, writer| {
                was_partitioned
                    && routing.counts_loss(point, self.writer_in(routing.current(), writer))
            });
            if lost > 0 {
                let lost = counted(lost, "key");
                warn!(
                    "{lost} lost a value that was written during the network partition, because the \
                     other side wrote a higher version"
                );
            }
        }
    }

    /// Compares an entry from another node with the local entry in `table`, and records the key if the older
    /// of the two was written during the partition.
    pub(crate) fn compare(&self, table: &Table, key: Key<'_>, entry: &Entry) {
        let held = table.version(key).unwrap_or(entry.version);
        if self.record(key.point, held, entry.version) {
            debug!(
                "{key}: a value written during the network partition was replaced by a higher version"
            );
        }
    }

    /// Starts recording losses, because members were found to be unreachable at the time `now`.
    pub fn begin(&self, now: i64) {
        let since = now - DETECTION_MS;
        // Further failures before the cluster has settled belong to the same partition, so the earliest
        // start time is kept.
        let _ = self.since.compare_exchange(0, since, Relaxed, Relaxed);
    }

    /// Starts recording losses if the lineages show that two sides have written without each other.
    pub(crate) fn check_divergence(&self, facts: &Facts<'_>) {
        let Some(since) = facts.diverged_at() else {
            return;
        };
        // Recording may have begun too late, when this node restarted. The time 0 would switch it off.
        let earlier = |known| (known == 0 || since < known).then_some(since.max(1));
        let _ = self.since.try_update(Relaxed, Relaxed, earlier);
        self.has_diverged.store(true, Relaxed);
        // A writer may have restarted, and only its node is sure to see the value that it has lost.
        let mut members = self.members.lock();
        for node in facts.statuses() {
            for run in &node.synced_as {
                members.insert(
                    writer_of(run.writer_id().into()),
                    node.sender.location.clone(),
                );
            }
        }
    }

    /// Moves the start of the current partition back to a write that has just been committed. The write may have
    /// waited for an unreachable replica for longer than `DETECTION_MS`, and it has not reached the other side.
    pub(crate) fn on_committed(&self, version: i64) {
        let written = written_at(version);
        let earlier = |since| (since > written).then_some(written);
        let _ = self.since.try_update(Relaxed, Relaxed, earlier);
    }

    /// Saves the writer ids and addresses of the members, unless a partition is already in progress.
    fn remember_members(&self, members: impl FnOnce() -> Vec<ProcessId>) {
        if self.since.load(Relaxed) == 0 {
            let named = |node: ProcessId| (writer_of(node.writer_id().into()), node.location);
            let members = members().into_iter().map(named).collect();
            *self.members.lock() = members;
        }
    }

    /// Returns the id that marks a node's writes in `placement`, given the id `writer` that the node had
    /// during the partition. The two can differ, because a node that was declared down rejoins with a new
    /// generation.
    fn writer_in(&self, placement: &Placement, writer: u16) -> u16 {
        let members = self.members.lock();
        let is_writer = |node: &&ProcessId| members.get(&writer) == Some(&node.location);
        let node = placement.members().find(is_writer);
        node.map_or(writer, |node| writer_of(node.writer_id().into()))
    }

    /// Returns true if the partition had already started at `time`.
    fn began_before(&self, time: i64) -> bool {
        self.since.load(Relaxed) <= time
    }

    /// Stops recording, because the cluster has settled. Returns the number of recorded keys that this node
    /// must count, and adds it to the total. `is_mine` selects those keys, so that no two nodes count the
    /// same key. It receives a key's point on the ring and the id of the node that wrote the lost value.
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

    /// Records a loss for the key at `point`, if its two versions differ and the lower version was written
    /// during the partition. Returns true if the key is newly recorded.
    pub fn record(&self, point: u32, one: i64, other: i64) -> bool {
        let since = self.since.load(Relaxed);
        let lost = one.min(other);
        if since == 0 || one == other || written_at(lost) < since {
            return false;
        }
        let mut writers = self.writers.lock();
        writers.len() < MAX_KEYS && writers.insert(point, writer_of(lost)).is_none()
    }

    /// Returns the number of keys counted over all partitions so far.
    pub fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::versions::next_version;

    const PARTITION_AT: i64 = 1_700_000_000_000;
    const WRITER: u16 = 4;

    fn version(millis: i64) -> i64 {
        next_version(millis, 0, WRITER)
    }

    #[test]
    fn a_write_that_commits_during_the_partition_counts_however_long_it_has_waited() {
        let losses = PartitionLosses::default();
        let waited = version(PARTITION_AT - 2 * DETECTION_MS);
        losses.on_committed(waited);
        assert!(!losses.record(1, waited, version(PARTITION_AT)));
        losses.begin(PARTITION_AT);
        assert!(!losses.record(1, waited, version(PARTITION_AT)));
        losses.on_committed(waited);
        assert!(losses.record(1, waited, version(PARTITION_AT)));
    }

    #[test]
    fn a_key_is_recorded_once_and_only_for_values_written_during_the_partition() {
        let losses = PartitionLosses::default();
        let (before, one, other) = (
            version(PARTITION_AT - DETECTION_MS - 1),
            version(PARTITION_AT + 1),
            version(PARTITION_AT + 2),
        );
        assert!(!losses.record(1, one, other), "there is no partition");
        losses.begin(PARTITION_AT);
        losses.begin(PARTITION_AT + 60_000);
        assert!(
            !losses.record(1, before, one),
            "the older value was written before the partition"
        );
        assert!(!losses.record(1, one, one));
        assert!(losses.record(1, one, other));
        assert!(!losses.record(1, other, one), "the key is already recorded");
        assert!(losses.record(2, other, one));
        assert_eq!(
            (
                losses.end(|point, writer| (point, writer) == (2, WRITER)),
                losses.total()
            ),
            (1, 1)
        );
        assert!(!losses.record(3, one, other), "the partition is over");
        losses.begin(PARTITION_AT);
        assert!(losses.record(1, one, other));
        assert_eq!((losses.end(|_, _| true), losses.total()), (1, 2));
    }
}
