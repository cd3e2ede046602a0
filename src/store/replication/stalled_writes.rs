//! The background thread for stalled writes, which are the writes that some replica has not acknowledged
//! promptly.
//!
//! The thread resends each write until all live replicas have it, and tries to roll the write back once its
//! deadline has passed. It also runs the [replays](super::replay), which complete the writes of dead
//! primaries.

use std::time::Duration;

use super::coordinator::Coordinator;
use super::execution::Execution;
use super::replay::{finish_calls_of_gone_peers, restart_outdated_replays, start_replays};
use crate::base::refusal::{NOT_IN_TIME, RefusalKind};
use crate::store::cluster::view::View;
use crate::store::rebalance::Routing;
use crate::store::storage::Storage;
use crate::sys::Instant;

/// How long the thread sleeps when it has no work. A stalled write or a change to the rebalance wakes it
/// earlier.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Resends stalled writes and completes (replays) the writes of dead primaries, until the store stops.
pub(crate) fn resend_stalled_writes(view: &View, storage: &Storage, coordinator: &Coordinator) {
    let mut executions: Vec<Execution> = Vec::new();
    while view.wait_until_in_service() {
        // The counter is read before looking for work. If a write stalls after that, the counter changes
        // and the wait below returns at once.
        let changes = view.changes();
        executions.append(&mut coordinator.take_stalled());
        start_replays(view, storage, &mut executions);
        if executions.is_empty() {
            view.wait_for_change(changes, IDLE_INTERVAL);
            continue;
        }
        restart_outdated_replays(view, &mut executions);
        // This node is a replica too, and checks its own table before it commits a replay.
        finish_calls_of_gone_peers(view, storage);
        coordinator.replicate_round(&mut executions, 0);
        // A round can end long after a deadline, when the client has already checked that its write had no effect.
        let mut rollbacks = roll_back_overdue(&mut executions, &view.routing(), Instant::now());
        // A key may have both a replay and new writes here, and the commit of one can supersede the other. There are no
        // replies to fill in, because the callers retry and find their results in the result cache.
        for execution in std::mem::take(&mut executions) {
            let mut alone = vec![execution];
            coordinator.commit_replicated(&mut alone, &mut []);
            executions.append(&mut alone);
        }
        executions.append(&mut rollbacks);
        // Pause even if no work is left, to avoid a busy loop. A replay that ended because a replica has a
        // newer entry can leave its write pending, and the next pass would start that replay again at once.
        view.pause();
    }
}

/// Starts the rollback of each write whose deadline has passed, provided that a rollback is safe. Removes and returns
/// these writes, because a rollback must not commit until a round has brought it to this node's disk.
fn roll_back_overdue(
    executions: &mut Vec<Execution>,
    routing: &Routing,
    now: Instant,
) -> Vec<Execution> {
    let reason = RefusalKind::Unavailable.because(format!(
        "the replicas of the key {NOT_IN_TIME}; the write was rolled back"
    ));
    let rolls_back = |execution: &mut Execution| {
        // Mutation: `deadline <= now` → `false` fails `was_given_up`.
        execution.deadline.is_some_and(|deadline| deadline <= now)
            && execution.writes.give_up(reason.clone(), routing)
    };
    executions.extract_if(.., rolls_back).collect()
}
