//! Replays: what becomes of a write whose primary has died.
//!
//! The primary may have reached some owners and not others. Each owner that has an unfinished copy sends
//! it to all owners itself. Afterwards it can be read. This is how Hermes does it (Katsarakis et al.,
//! "Hermes: a Fast, Fault-Tolerant and Linearizable Replication Protocol", ASPLOS 2020, section 3).
//!
//! A replay is *superseded* if an owner has a newer entry, for example the undo of that write. Then the
//! copy must never be read.

use std::collections::BTreeSet;

use super::execution::Execution;
use super::key_writes::KeyWrites;
use crate::store::cluster::view::View;
use crate::store::dedup::deduplicator::Deduplicator;
use crate::store::placement::NodeId;
use crate::store::rebalance::Routing;
use crate::store::storage::Storage;
use crate::store::storage::pending_writes::Orphan;

/// The most copies that are replayed at the same time.
const MAX_REPLAYS: usize = 10_000;

/// Adds the unfinished copies whose coordinator is gone.
pub(super) fn start_replays(view: &View, storage: &Storage, open: &mut Vec<Execution>) {
    let routing = view.routing();
    let may_replay = routing.may_replay();
    let gone: Vec<NodeId> = storage.unfinished.coordinators();
    let gone = gone.into_iter().filter(|node| routing.is_gone(node));
    for coordinator in gone.filter(|_| may_replay) {
        let in_progress = open.iter().filter_map(|open| open.replay_of.as_ref());
        let in_progress: BTreeSet<i64> = in_progress
            .filter(|(node, _)| *node == coordinator)
            .map(|(_, sequence)| *sequence)
            .collect();
        let copies = storage.unfinished.of(&coordinator).all();
        for (sequence, copy) in copies {
            if in_progress.contains(&sequence) || open.len() >= MAX_REPLAYS {
                continue;
            }
            match copy.orphaned(storage.table.look_up(copy.key())) {
                Orphan::Replay(entry) => {
                    let ticket = view.take_tickets(Routing::begin_replay);
                    let writes = KeyWrites::replay(copy, entry, ticket);
                    open.push(Execution::replay(writes, coordinator.clone(), sequence));
                }
                Orphan::Wait => (),
                Orphan::Forget => {
                    let mut copies = storage.unfinished.of(&coordinator);
                    copies.remove(sequence, copy.version);
                }
            }
        }
        storage.unfinished.forget(&coordinator);
    }
}

/// All owners have replied to a superseded replay. Returns it if it must be sent again, because some of
/// them keep its copy and lack the newer entry.
pub(super) fn on_superseded(
    view: &View,
    storage: &Storage,
    dedup: &Deduplicator,
    mut replay: Execution,
    routing: &Routing,
) -> Option<Execution> {
    if replay.writes.is_kept(routing) {
        let held = storage.table.look_up(replay.writes.key());
        let finished = held.filter(|held| held.is_finished).map(|held| held.entry);
        let ticket = view.take_tickets(Routing::begin_replay);
        view.return_ticket(replay.writes.replay_again(ticket, finished));
        return Some(replay);
    }
    // An owner gets what is newer too, and may replay the copy until then.
    if !routing.is_owner(routing.me(), replay.writes.key()) {
        dedup.leave_to_owners(replay.writes.key());
        end_replay(storage, &replay);
    }
    view.return_ticket(replay.writes.finish());
    None
}

/// The copy that was replayed is finished here.
pub(super) fn end_replay(storage: &Storage, execution: &Execution) {
    if let Some((coordinator, sequence)) = &execution.replay_of {
        let version = execution.writes.version();
        storage.table.finish(execution.writes.key(), version);
        let mut copies = storage.unfinished.of(coordinator);
        copies.remove(*sequence, version);
    }
}
