//! Replays: how the replicas complete a write whose primary has died.
//!
//! The dead primary may have reached only some replicas, and a replica cannot know whether the write was
//! acknowledged. Each replica that holds the pending write therefore sends it to all other replicas and then
//! commits it. The Hermes protocol uses the same technique (Katsarakis et al., "Hermes: a Fast,
//! Fault-Tolerant and Linearizable Replication Protocol", ASPLOS 2020, section 3).
//!
//! A replay is *superseded* if some replica has a newer entry, such as the rollback of the replayed write.
//! The replayed write must then never become readable.
//!
//! The next primary may write the key without having seen the replayed write, and die too. Its write *skips* the
//! replayed one, and can still be on its way to a replica. An acknowledgement of the replay therefore counts only if
//! the replica was already rejecting every process that is gone. When a further process dies, the replay starts again.

use std::collections::BTreeSet;

use super::execution::Execution;
use super::key_writes::KeyWrites;
use crate::protocol::placement::ProcessId;
use crate::store::cluster::view::View;
use crate::store::dedup::deduplicator::Deduplicator;
use crate::store::rebalance::Routing;
use crate::store::storage::Storage;
use crate::store::storage::pending_writes::Orphan;

/// Limits the keys that the thread for stalled writes has in progress. At the limit, new replays have to
/// wait.
const MAX_REPLAYS: usize = 10_000;

/// Adds a replay to `executions` for each pending write on this node whose coordinator is gone.
pub(super) fn start_replays(view: &View, storage: &Storage, executions: &mut Vec<Execution>) {
    let routing = view.routing();
    // Mutation: `!routing.may_have_deleted_values()` → `true` fails `not_replayed_after`.
    // Mutation: `routing.may_replay()` → `false` fails `for_good_or_not`.
    let may_replay = routing.may_replay() && !routing.may_have_deleted_values();
    for coordinator in storage.pending.coordinators() {
        if !may_replay || !routing.is_gone(&coordinator) {
            continue;
        }
        // A write stays on the pending list until its replay ends. Without this set, the loop below would
        // start a second replay of the same write.
        let in_progress = replays_in_progress(executions, &coordinator);
        let pending_writes = storage.pending.of(&coordinator).all();
        for (sequence, pending) in pending_writes {
            if in_progress.contains(&sequence) || executions.len() >= MAX_REPLAYS {
                continue;
            }
            match pending.orphaned(storage.table.look_up(pending.key())) {
                Orphan::Replay(entry) => {
                    let (ticket, _) = view.take_ticket();
                    let writes = KeyWrites::replay(pending, entry, ticket);
                    executions.push(Execution::replay(writes, coordinator.clone(), sequence));
                }
                // Do not replay this write yet. A later write of the key is pending too, and the two writes
                // may still be rolled back together.
                Orphan::Wait => (),
                // The table holds no pending entry of the key, so there is nothing left to replay.
                Orphan::Forget => {
                    let mut list = storage.pending.of(&coordinator);
                    list.remove(sequence, pending.version);
                }
            }
        }
        // This removes the coordinator's list only if the list is empty.
        storage.pending.forget(&coordinator);
    }
}

/// Waits for the `replicate` calls of the processes that are gone. Returns the remaining members, including this node.
/// Only they can still add writes to this node's table.
pub(super) fn finish_calls_of_gone_peers(view: &View, storage: &Storage) -> Vec<ProcessId> {
    let routing = view.routing().clone();
    for coordinator in storage.pending.coordinators() {
        if routing.is_gone(&coordinator) {
            // A call holds this lock from its last check of the sender until its writes are in the table.
            drop(storage.pending.of(&coordinator));
        }
    }
    routing.active_members().cloned().collect()
}

/// Returns true for a replay that must start again: a peer has gone since it began, or it holds up a rebalance.
pub(super) fn is_outdated_replay(execution: &Execution, routing: &Routing) -> bool {
    let ticket = execution.writes.ticket();
    execution.replay_of.is_some()
        // Mutation: `routing.has_lost_peer_since(ticket)` → `false` fails `until_every_replica_rejects`.
        && (routing.is_later_than(ticket) || routing.has_lost_peer_since(ticket))
}

/// Starts the outdated replays again. The rebalance then need not wait for them, which matters because a replica may
/// need seconds to copy a large value.
pub(super) fn restart_outdated_replays(view: &View, executions: &mut [Execution]) {
    for replay in executions {
        if is_outdated_replay(replay, &view.routing()) {
            let (ticket, _) = view.take_ticket();
            view.return_tickets([replay.writes.replay_again(ticket, None)]);
        }
    }
}

/// Returns the sequence numbers of the writes of `coordinator` that are already being replayed.
fn replays_in_progress(executions: &[Execution], coordinator: &ProcessId) -> BTreeSet<i64> {
    executions
        .iter()
        .filter_map(|execution| execution.replay_of.as_ref())
        .filter(|(node, _)| node == coordinator)
        .map(|(_, sequence)| *sequence)
        .collect()
}

/// Handles a replay that is superseded, which means that some replica has a newer entry. All replicas must
/// have replied to it. Returns the replay if it must be sent again, and None if it has ended.
pub(super) fn on_superseded(
    view: &View,
    storage: &Storage,
    dedup: &Deduplicator,
    mut replay: Execution,
    routing: &Routing,
) -> Option<Execution> {
    // Keep replaying while some replicas have the replayed write but not the newer entry. If the replay ended
    // here, they would mark the outdated write as committed and serve it to readers.
    if replay.writes.is_kept(routing) {
        let held = storage.table.look_up(replay.writes.key());
        let committed = held.filter(|held| held.is_committed).map(|held| held.entry);
        let (ticket, _) = view.take_ticket();
        let spare_ticket = replay.writes.replay_again(ticket, committed);
        view.return_tickets([spare_ticket]);
        return Some(replay);
    }
    // A replica of the key will receive the newer entry, so it leaves the write pending and may replay it
    // again. A node that is not a replica would wait for that entry forever, so it ends the write now.
    if !routing.is_owner(routing.me(), replay.writes.key()) {
        // This node will never learn whether the write took effect, so it must drop the cached result.
        dedup.leave_to_replicas(replay.writes.key());
        end_replay(storage, &replay);
    }
    view.return_tickets([replay.writes.finish()]);
    None
}

/// Marks a replayed write as committed in this node's table, and removes it from the pending writes of its
/// original coordinator.
pub(super) fn end_replay(storage: &Storage, execution: &Execution) {
    if let Some((coordinator, sequence)) = &execution.replay_of {
        // Both calls name the version, so that they do not affect a newer entry that has arrived meanwhile.
        let version = execution.writes.version();
        storage
            .table
            .mark_committed(execution.writes.key(), version);
        let mut list = storage.pending.of(coordinator);
        list.remove(*sequence, version);
    }
}
