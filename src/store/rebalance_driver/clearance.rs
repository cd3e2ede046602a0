//! `Clearance`: how a node finds out that nobody can need its tombstones any more.
//!
//! A tombstone is needed for as long as an older entry of its key exists anywhere. To rule that out, a node makes
//! two calls to every member, including itself:
//!
//! ```text
//! node                                        each member
//!   |---------- finish_writes ------------------>|  waits until the writes that it has begun are committed
//!   |<--------- sequence number, time -----------|
//!   |---------- clear_tombstones(all numbers) -->|  rejects those writes from now on, and syncs its disk
//!   |<--------- yes -----------------------------|
//! ```
//!
//! If all members agree, the tombstones that the node held before the first call are *cleared*. It may drop them at
//! any later time, whatever happens to the cluster meanwhile.
//!
//! # Why that is safe
//!
//! | an older entry could be | but |
//! |---|---|
//! | in the table of a replica | The deletion is committed and all members are settled, so every replica has had it. |
//! | on the disk of a replica | Every member has synced its disk since. |
//! | at a former replica | A member agrees only if it has swept out all keys of which it is not a replica. |
//! | in a delayed message | Every member rejects the writes below the numbers, and writes from former members. |
//! | about to be replayed | A member agrees only if it has no pending write of a former member. |
//! | with a member that is away | That member [vets](super::vetting) its values before it shares them. |
//! | at a legacy node | The sweeper keeps cleared tombstones for an hour if such a node may return. |
//!
//! A tombstone also makes the key's next version higher than its last one. It is therefore cleared only if the clocks
//! of all members have passed its version.
//!
//! No step relies on how long a message or a thread can be delayed.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use log::debug;

use crate::base::parallel::parallel_map;
use crate::diststore::{FinishedWrites, TStoreSyncClient};
use crate::protocol::placement::ProcessId;
use crate::protocol::types::Client;
use crate::protocol::wire::{invalid, refused};
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::legacy::Retention;
use crate::store::rebalance::{AttemptId, Routing};
use crate::store::replication::receiver::ReplicaReceiver;
use crate::store::storage::Storage;
use crate::sys::{Instant, Mutex};

/// How long a member waits for its writes. It is well below the caller's timeout.
const FINISH_TIMEOUT: Duration = Duration::from_millis(500);

/// The maximum number of members that are called at the same time.
const PARALLEL: usize = 8;

/// Counts the events that can leave this node with keys of which it is not a replica.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct LeftoverCauses {
    rebalances: AttemptId,
    writes: u64,
}

/// Both sides of the two calls. Threads share one instance.
pub(crate) struct Clearance {
    view: Arc<View>,
    peers: Arc<Peers>,
    storage: Arc<Storage>,
    receiver: Arc<ReplicaReceiver>,
    pub retention: Retention,
    /// The causes from before the last sweep that removed all leftover keys. The lock is held only briefly.
    swept: Mutex<Option<LeftoverCauses>>,
}

impl Clearance {
    pub fn new(
        view: &Arc<View>,
        peers: &Arc<Peers>,
        storage: &Arc<Storage>,
        receiver: &Arc<ReplicaReceiver>,
    ) -> Arc<Clearance> {
        Arc::new(Clearance {
            view: view.clone(),
            peers: peers.clone(),
            storage: storage.clone(),
            receiver: receiver.clone(),
            retention: Retention::default(),
            swept: Mutex::default(),
        })
    }

    /// Asks all members to clear this node's tombstones. If they do, it returns the earliest of their cluster times.
    pub(super) fn request(&self) -> Option<i64> {
        let id = self.view.routing().current().id() as i64;
        let routing = self.check_members(id).ok()?;
        let replies = self.ask_all(
            &routing,
            || self.finish_writes(id),
            |member| member.finish_writes(id),
        )?;
        let finished: Vec<i64> = replies
            .iter()
            .map(|reply| reply.finished.unwrap_or(0))
            .collect();
        self.ask_all(
            &routing,
            || self.clear_tombstones(id, &finished),
            |member| member.clear_tombstones(id, finished.clone()),
        )?;
        replies.iter().map(|reply| reply.time.unwrap_or(0)).min()
    }

    /// Returns true if this node knows of nothing that would prevent a clearance.
    pub(super) fn is_likely(&self, routing: &Routing) -> bool {
        self.check_members(routing.current().id() as i64).is_ok()
    }

    /// Returns the replies of all members in the order of the placement, or None if one of them is missing.
    fn ask_all<T: Send>(
        &self,
        routing: &Routing,
        own: impl Fn() -> thrift::Result<T> + Sync,
        call: impl Fn(&mut Client) -> thrift::Result<T> + Sync,
    ) -> Option<Vec<T>> {
        let members: Vec<(usize, &ProcessId)> = routing.current().members().enumerate().collect();
        let replies = parallel_map(&members, PARALLEL, |(index, member)| {
            let reply = if *member == routing.me() {
                own().map_err(|e| e.to_string())
            } else {
                self.peers
                    .ask(&member.location, &call)
                    .map_err(|e| e.to_string())
            };
            let reply =
                reply.inspect_err(|e| debug!("{} does not clear tombstones: {e}", member.location));
            (*index, reply.ok())
        });
        let mut ordered: Vec<Option<T>> = members.iter().map(|_| None).collect();
        for (index, reply) in replies {
            ordered[index] = reply;
        }
        ordered.into_iter().collect()
    }

    /// Answers the first call.
    pub fn finish_writes(&self, placement_id: i64) -> thrift::Result<FinishedWrites> {
        let routing = self.check_members(placement_id)?;
        if self.view.tombstone_holds.load(SeqCst) > 0 {
            return Err(refused("a transaction on this node needs the tombstones"));
        }
        // A replay leaves its write on the pending list until it has ended.
        let mut coordinators = self.storage.pending.coordinators().into_iter();
        if coordinators
            .any(|it| routing.is_gone(&it) && !self.storage.pending.of(&it).all().is_empty())
        {
            return Err(refused(
                "this node is completing the writes of a former member",
            ));
        }
        let time = self.view.node.time();
        // A copy of the directory from before this moment can then be told from the directory itself.
        self.view.rebalance().record.add_clearance(time);
        if !self.view.save_lineage() {
            return Err(refused("the disk of this node has failed"));
        }
        match routing
            .sequence()
            .finish_begun(Instant::now() + FINISH_TIMEOUT)
        {
            Some(finished) => Ok(FinishedWrites::new(finished, time)),
            None => Err(refused("a write of this node is still pending")),
        }
    }

    /// Answers the second call.
    pub fn clear_tombstones(&self, placement_id: i64, finished: &[i64]) -> thrift::Result<()> {
        let routing = self.check_members(placement_id)?;
        let members = routing.current().members();
        if finished.len() != members.len() {
            return Err(invalid(
                "`finished` must have one number for each member".into(),
            ));
        }
        self.receiver
            .close_before(members.zip(finished.iter().copied()));
        // Mutation: `self.may_have_leftovers()` → `false` fails `a_former_replica_that_is_slow`.
        if self.may_have_leftovers() {
            return Err(refused(
                "this node has yet to drop the keys that have moved away",
            ));
        }
        // An old row that reached the disk after its tombstone had gone would stay there.
        if !self
            .receiver
            .wait_until_queued(Instant::now() + FINISH_TIMEOUT)
        {
            return Err(refused("a write has yet to reach the disk of this node"));
        }
        if !self.storage.disk().sync() {
            return Err(refused("the disk of this node has failed"));
        }
        Ok(())
    }

    /// Handles an operator's promise that the missing directories will not return.
    pub fn forget_directories(&self) -> thrift::Result<()> {
        let routing = self.view.routing().clone();
        // The directory of a node that is joining would count as missing.
        if !routing.is_settled() {
            return Err(refused(
                "this node is not settled; try again after `storestatus --wait`",
            ));
        }
        self.retention.end();
        self.view.rebalance().forget_abandoned_gaps();
        Ok(())
    }

    /// If tombstones pile up for a former legacy node, returns for how many more milliseconds they are kept.
    pub fn holdup(&self) -> Option<i64> {
        let (time_left, usage) = (self.retention.time_left(), self.storage.table.usage());
        if time_left.is_zero() || !self.storage.memory.has_many_tombstones(usage) {
            return None;
        }
        Some(time_left.as_millis() as i64)
    }

    /// Returns the routing if this node is settled in the given placement.
    fn check_members(&self, placement_id: i64) -> thrift::Result<Arc<Routing>> {
        let routing = self.view.routing().clone();
        let current = routing.current();
        if !routing.is_settled()
            || current.id() != placement_id as u64
            || !current.contains(routing.me())
            || !self.view.knows_members()
        {
            return Err(refused("this node is not settled in that placement"));
        }
        Ok(routing)
    }

    pub(super) fn leftover_causes(&self) -> LeftoverCauses {
        LeftoverCauses {
            rebalances: self.view.rebalance().attempt_id(),
            // Mutation: `self.receiver.leftovers()` → `0` fails `a_former_replica_that_is_slow`.
            writes: self.receiver.leftovers(),
        }
    }

    /// Records that a sweep has removed all leftover keys of these causes.
    pub(super) fn on_swept(&self, causes: LeftoverCauses) {
        *self.swept.lock() = Some(causes);
    }

    /// Returns true if this node may hold keys of which it is not a replica.
    pub(super) fn may_have_leftovers(&self) -> bool {
        let causes = self.leftover_causes();
        *self.swept.lock() != Some(causes)
    }
}
