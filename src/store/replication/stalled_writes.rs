//! The thread for writes that an owner holds up. They go on until all owners have them, or are undone at
//! their deadlines. It also sends the [replays](super::replay).

use std::time::Duration;

use super::coordinator::Coordinator;
use super::execution::Execution;
use super::replay::start_replays;
use crate::refusal::{NOT_IN_TIME, RefusalKind};
use crate::store::cluster::view::View;
use crate::store::rebalance::Routing;
use crate::store::storage::Storage;
use crate::sys::Instant;

/// The pause when nothing is unfinished, unless something comes before.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the store stops.
pub(crate) fn finish_stalled_writes(view: &View, storage: &Storage, coordinator: &Coordinator) {
    let mut open: Vec<Execution> = Vec::new();
    while !view.is_stopped() {
        let changes = view.changes();
        open.append(&mut coordinator.take_stalled());
        start_replays(view, storage, &mut open);
        if open.is_empty() {
            view.wait_for_change(changes, IDLE_INTERVAL);
            continue;
        }
        give_up_the_late(&mut open, &view.routing(), Instant::now());
        coordinator.replicate_round(&mut open);
        coordinator.finish_done(&mut open, &mut []);
        // Also when nothing is left: a replay that was superseded may begin again.
        view.pause();
    }
}

fn give_up_the_late(open: &mut [Execution], routing: &Routing, now: Instant) {
    for execution in open {
        if execution.deadline.is_some_and(|deadline| deadline <= now) {
            let why = format!("the replicas of the key {NOT_IN_TIME}; the write was rolled back");
            execution
                .writes
                .give_up(RefusalKind::Unavailable.because(why), routing);
        }
    }
}
