//! The threads of a store, and what each asks of the parts until the store stops.

use std::sync::Arc;
use std::time::Duration;

use log::{debug, warn};

use super::cluster::watchdog::watch_calls;
use super::legacy::{Checker, SYNC_INTERVAL};
use super::moving::status_exchange::POLL_INTERVAL;
use super::moving::sweeper::LastSweep;
use super::placement::NodeId;
use super::replication::stalled_writes::finish_stalled_writes;
use super::store::Store;
use super::table::Cursor;
use crate::error::Error;
use crate::sys::{Mutex, thread};

/// The pause of the mover when everything is settled.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);

/// The pause between two parts of the search for expired values, each of which takes some milliseconds.
const EXPIRY_PAUSE: Duration = Duration::from_millis(500);

/// What a thread of a store does until the store stops.
type Run = fn(&Store);

const THREADS: [(&str, Run); 8] = [
    ("status", |store| store.exchange.run()),
    ("mover", move_keys),
    ("stalled writes", |store| {
        finish_stalled_writes(&store.view, &store.storage, &store.coordinator)
    }),
    ("expiry", expire_values),
    ("legacy", keep_legacy_nodes_in_step),
    ("watchdog", |store| {
        watch_calls(&store.view, &store.peers, &store.storage)
    }),
    ("consensus", |store| store.consensus.run()),
    ("confirmations", |store| store.confirmations.run()),
];

/// The running threads. The lock is held to add or to take them.
#[derive(Default)]
pub(super) struct Threads(Mutex<Vec<thread::JoinHandle<()>>>);

impl Threads {
    /// Starts all. The store fails if one cannot be started.
    pub fn start(&self, store: &Arc<Store>) {
        for (name, run) in THREADS {
            let shared = store.clone();
            let thread = thread::Builder::new().name(name.into());
            match thread.spawn(move || run(&shared)) {
                Ok(thread) => self.0.lock().push(thread),
                Err(e) => store.view.fail(Error::Io(e)),
            }
        }
    }

    /// Waits for their end. The store has stopped.
    pub fn join(&self) {
        let threads = std::mem::take(&mut *self.0.lock());
        for thread in threads {
            if thread.join().is_err() {
                warn!("a thread of the store has panicked");
            }
        }
    }
}

/// Takes the steps of a rebalance that need the disk or other nodes, and sweeps when all is settled.
fn move_keys(store: &Store) {
    let view = &store.view;
    let (mut last_sweep, mut told) = (LastSweep::default(), Vec::new());
    while !view.is_stopped() {
        let changes = view.changes();
        store.guard.tell_missing(&mut told);
        store.guard.remember_members(&view.routing());
        if store.restart.recover_step() {
            continue;
        }
        let rebalance = view.rebalance();
        let (pulls, is_settled) = (rebalance.pulls(), rebalance.is_settled());
        drop(rebalance);
        if is_settled {
            store.puller.log_received();
            store.restart.save_use();
            // A node without a directory, which copied from others with one.
            store.dedup.confirm_recovered_writes();
            if !store.sweeper.sweep_if_due(&mut last_sweep) {
                view.wait_for_change(changes, IDLE_INTERVAL);
            }
        } else if pulls.is_empty() {
            view.wait_for_change(changes, POLL_INTERVAL);
        } else {
            let sources: Vec<NodeId> = pulls.into_iter().map(|(source, _)| source).collect();
            store.puller.pull_from(&sources);
        }
    }
}

/// Deletes expired values that nobody reads. Also asks whether full disks have room again.
fn expire_values(store: &Store) {
    let mut cursor = Cursor::default();
    while !store.view.is_stopped() {
        let next = store.expiry.expire_part(&cursor);
        let next = next.inspect_err(|why| debug!("{why}"));
        cursor = next.ok().flatten().unwrap_or_default();
        store.coordinator.full_disks.refresh(&store.peers);
        store.view.rest(EXPIRY_PAUSE);
    }
}

fn keep_legacy_nodes_in_step(store: &Store) {
    let (mut checker, mut executed) = (Checker::default(), None);
    while !store.view.is_stopped() {
        let changes = store.view.changes();
        store.legacy.update_doubts();
        store.restart.bootstrap_among_legacy_nodes();
        executed = store.oneway.execute_waiting_puts(executed);
        store.legacy.sync(&mut checker);
        store.view.wait_for_change(changes, SYNC_INTERVAL);
    }
}
