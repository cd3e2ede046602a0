//! `Monitor`: a background thread that interrupts long polls when the members change or the node shuts down.
//!
//! With this thread, a long poll needs no timer of its own to notice such events, and so it costs no processor
//! time while it waits. The first watcher starts the thread.

use std::sync::Arc;
use std::time::Duration;

use super::admission::Admission;
use super::prefix::PrefixWaits;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::store::cluster::situation::Situation;
use crate::store::cluster::view::View;
use crate::store::storage::Storage;
use crate::sys::{Instant, Mutex, thread};

/// The pause between two checks. A change to the rebalance ends it early, but the end of a lease does not.
const INTERVAL: Duration = Duration::from_millis(50);

/// How often idle feeds are dropped, and followers that could not be started are started again.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(2);

/// Shared between threads.
pub(super) struct Monitor {
    view: Arc<View>,
    storage: Arc<Storage>,
    admission: Arc<Admission>,
    prefixes: Arc<PrefixWaits>,
    /// The lock is held while the thread is started.
    is_running: Mutex<bool>,
}

impl Monitor {
    pub fn new(
        view: &Arc<View>,
        storage: &Arc<Storage>,
        admission: &Arc<Admission>,
        prefixes: &Arc<PrefixWaits>,
    ) -> Arc<Monitor> {
        Arc::new(Monitor {
            view: view.clone(),
            storage: storage.clone(),
            admission: admission.clone(),
            prefixes: prefixes.clone(),
            is_running: Mutex::default(),
        })
    }

    /// Starts the thread unless it is running. Every change after this call interrupts the long polls.
    pub fn start(self: &Arc<Self>) -> Result<(), StoreError> {
        let mut is_running = self.is_running.lock();
        if !*is_running {
            let (monitor, situation) = (self.clone(), Situation::of(&self.view));
            let thread = thread::Builder::new().name("watches".into());
            if let Err(e) = thread.spawn(move || monitor.run(situation)) {
                let reason = format!("cannot start a thread for watches: {e}");
                return Err(RefusalKind::Unavailable.because(reason));
            }
            *is_running = true;
        }
        Ok(())
    }

    fn run(&self, mut situation: Situation) {
        let mut upkeep_at = Instant::now();
        while !self.is_shutting_down() {
            let changes = self.view.changes();
            let latest = Situation::of(&self.view);
            if latest != situation {
                situation = latest;
                self.prefixes.follow_members();
                self.interrupt();
            }
            if upkeep_at.elapsed() >= UPKEEP_INTERVAL {
                upkeep_at = Instant::now();
                self.prefixes.drop_idle();
                self.prefixes.follow_members();
            }
            self.view.wait_for_change(changes, INTERVAL);
        }
        // The server waits for its calls before it stops. This repeats, because a call may have passed its
        // last check and not yet have begun to wait.
        self.admission.close();
        loop {
            self.interrupt();
            self.prefixes.interrupt_all();
            if self.view.is_stopped() && self.admission.waiting_calls() == 0 {
                return;
            }
            thread::sleep(INTERVAL);
        }
    }

    fn interrupt(&self) {
        self.storage.hints.interrupt_all();
        self.admission.interrupt_long_polls();
    }

    /// Returns true once the node has stopped. A node that is still handing its keys over serves their reads,
    /// and so it must keep their watchers too.
    fn is_shutting_down(&self) -> bool {
        let node = &self.view.node;
        let is_leaving = node.endpoint().shutdown().is_requested();
        self.view.is_stopped() || (is_leaving && node.is_stopped())
    }
}
