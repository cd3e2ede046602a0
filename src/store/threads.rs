//! The background threads of a store, and the loops that they run until the store stops.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use log::warn;

use super::cluster::watchdog::watch_calls;
use super::legacy::{Checker, SYNC_INTERVAL};
use super::rebalance_driver::status_exchange::POLL_INTERVAL;
use super::rebalance_driver::sweeper::LastSweep;
use super::replication::stalled_writes::resend_stalled_writes;
use super::storage::gauge::gauge;
use super::storage::memory::MemoryLog;
use super::store::Store;
use super::traffic::Traffic;
use super::writing::expiry::ExpiryScan;
use crate::base::error::Error;
use crate::diststore::TStoreSyncClient;
use crate::protocol::placement::ProcessId;
use crate::sys::{Instant, Mutex, thread};

/// How long the mover thread waits for a change when the cluster is settled.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);

/// How often the eviction thread checks this node's memory, and asks full replicas whether they have room again.
const ROOM_INTERVAL: Duration = Duration::from_millis(500);

/// The same while writes wait for a replica that is making room.
const BUSY_ROOM_INTERVAL: Duration = Duration::from_millis(20);

/// The main function of a background thread. It returns when the store stops.
type Run = fn(&Store);

const THREADS: [(&str, Run); 10] = [
    ("status", |store| store.exchange.run()),
    ("mover", move_keys),
    ("stalled writes", |store| {
        resend_stalled_writes(&store.view, &store.storage, &store.coordinator)
    }),
    ("commit notices", |store| {
        store.coordinator.notices.run(&store.view, &store.peers)
    }),
    ("expiry", expire_values),
    ("eviction", make_room),
    ("legacy", keep_legacy_nodes_in_step),
    ("watchdog", |store| {
        watch_calls(&store.view, &store.peers, &store.storage)
    }),
    ("consensus", |store| store.consensus.run()),
    ("identity", |store| {
        if let Some(claim) = store.restart.claim() {
            let (view, stats_of) = (&store.view, |at: &_| {
                store.peers.ask(at, |peer| peer.stats(false)).ok()
            });
            let watched = claim.watch_members(&view.node, &view.stopped, stats_of);
            watched.unwrap_or_else(|e| view.leave_because(e));
        }
    }),
];

const SAMPLER: (&str, Run) = ("traffic", |store| {
    let (view, storage) = (&store.view, &store.storage);
    store
        .traffic
        .run(&view.node, &view.stopped, (&storage.memory, &storage.table))
});

const GAUGE: (&str, Run) = ("memory", measure_memory);

/// The handles of the running threads. The lock is only held to add a handle or to take them all.
#[derive(Default)]
pub(super) struct Threads(Mutex<Vec<thread::JoinHandle<()>>>);

impl Threads {
    /// Starts all background threads. If a thread cannot be started or panics, the store fails.
    pub fn start(&self, store: &Arc<Store>) {
        let sampler = Traffic::is_sampled(store.view.node.endpoint()).then_some(SAMPLER);
        let gauge = store.storage.memory.container().and(Some(GAUGE));
        for (name, run) in THREADS.into_iter().chain(sampler).chain(gauge) {
            let shared = store.clone();
            let thread = thread::Builder::new().name(name.into());
            let run_or_fail = move || {
                if catch_unwind(AssertUnwindSafe(|| run(&shared))).is_err() {
                    shared.view.fail(Error::Data(format!(
                        "the store's {name} thread has panicked"
                    )));
                }
            };
            match thread.spawn(run_or_fail) {
                Ok(thread) => self.0.lock().push(thread),
                Err(e) => store.view.fail(Error::Io(e)),
            }
        }
    }

    /// Waits for all threads to exit. The store must already have been stopped.
    pub fn join(&self) {
        let threads = std::mem::take(&mut *self.0.lock());
        for thread in threads {
            if thread.join().is_err() {
                warn!("a background thread of the store has panicked");
            }
        }
    }
}

/// Runs the mover thread. During a rebalance it saves state, reloads keys from disk and copies keys from
/// other nodes. Once the cluster is settled, it sweeps the table.
fn move_keys(store: &Store) {
    let view = &store.view;
    let (mut last_sweep, mut logged_wait) = (LastSweep::default(), None);
    while view.wait_until_in_service() {
        // The counter is read first, so that a change during this iteration ends the wait below at once.
        let changes = view.changes();
        // If this process crashes while it joins or rejoins, the next one can tell the members that it has exited.
        // Mutation: `view.rebalance().record.has_unsaved_members()` → `false` fails `dies_while_it_rejoins`.
        let has_unsaved_members = view.rebalance().record.has_unsaved_members();
        if has_unsaved_members {
            view.save_lineage();
        }
        store.restart.save_trust();
        store.guard.log_wait(&mut logged_wait);
        if store.restart.recover_step() || store.vetting.step() {
            continue;
        }
        let rebalance = view.rebalance();
        let (pulls, is_settled) = (rebalance.pulls(), rebalance.is_settled());
        let has_imported_keys = rebalance.record.lineage.has_imported_keys;
        drop(rebalance);
        if is_settled || view.routing().lacks_founder() {
            store.members.report_moves();
        }
        if is_settled {
            store.puller.log_received();
            store.restart.save_use();
            view.save_lineage();
            // A node without a data directory needs this too, because it may have copied recovered write
            // results from nodes that have one.
            store.dedup.confirm_recovered_writes();
            let pause = store.sweeper.sweep_if_due(&mut last_sweep);
            view.wait_for_change(changes, pause.min(IDLE_INTERVAL));
        } else if pulls.is_empty() {
            view.wait_for_change(changes, POLL_INTERVAL);
        } else {
            // After a restart, the directory offers imported keys only if its lineage mentions them.
            if has_imported_keys && !view.save_lineage() {
                return;
            }
            let sources: Vec<ProcessId> = pulls.into_iter().map(|(source, _)| source).collect();
            store.puller.pull_from(&sources);
        }
    }
}

/// Runs the expiry thread, which deletes expired values even if no client reads them. It also frees the results of
/// old writes, cleans up after transactions, and does the background work for large values.
fn expire_values(store: &Store) {
    let mut scan = ExpiryScan::default();
    while store.view.wait_until_in_service() {
        let pause = store.expiry.expire_page(&mut scan);
        store.cleaner.clean();
        store.storage.snapshots.tidy();
        store.dedup.recent.drop_expired(store.view.clock_ms());
        store.dedup.sums.drop_old(store.view.clock_ms());
        store.large_values.tidy(pause);
    }
}

/// Runs the eviction thread. It also checks whether full replicas have room again, and logs when this node's memory
/// is full.
fn make_room(store: &Store) {
    let full_replicas = &store.coordinator.full_replicas;
    let mut failing_since = None;
    let (mut memory_log, mut refreshed) = (MemoryLog::default(), Instant::now());
    while store.view.wait_until_in_service() {
        let changes = store.view.changes();
        let pause = store.evictor.make_room(&mut failing_since);
        memory_log.update(store.storage.full_memory());
        let interval = if full_replicas.is_any_making_room() {
            BUSY_ROOM_INTERVAL
        } else {
            ROOM_INTERVAL
        };
        if refreshed.elapsed() >= interval {
            full_replicas.refresh(&store.peers);
            refreshed = Instant::now();
        }
        store
            .view
            .wait_for_change(changes, pause.unwrap_or(interval));
    }
}

/// Runs the memory thread, which adapts the memory limits to the room in the node's container.
fn measure_memory(store: &Store) {
    let storage = &store.storage;
    gauge(
        &store.view.stopped,
        (&storage.memory, &storage.table),
        &store.work_memory,
    );
}

/// Runs the legacy thread, which keeps legacy nodes up to date and executes the one-way puts that are
/// waiting.
fn keep_legacy_nodes_in_step(store: &Store) {
    let (mut checker, mut executed) = (Checker::default(), None);
    while store.view.wait_until_in_service() {
        let changes = store.view.changes();
        store.legacy.update_doubts();
        store.restart.bootstrap_among_legacy_nodes();
        executed = store.oneway.execute_waiting_puts(executed);
        store.legacy.sync(&mut checker);
        store.view.wait_for_change(changes, SYNC_INTERVAL);
    }
}
