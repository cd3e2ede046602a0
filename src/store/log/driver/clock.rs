//! Does what is due at each tick: it ends overdue waits, sends heartbeats, and watches the disk and the other members.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use log::warn;

use super::{Log, TICK};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::store::local::Disk;
use crate::store::log::message::Message;

/// The ticks between two heartbeats on a link.
const HEARTBEAT_TICKS: usize = 5;

/// A node stops if a sync takes this long.
const DISK_TIMEOUT: Duration = Duration::from_secs(30);

impl Log {
    pub(super) fn keep_time(self: &Arc<Self>) {
        // A pause of the process adds no ticks, and so does not count against the disk.
        let (mut busy_ticks, mut cut_links, mut was_full) = (0, Vec::new(), false);
        for tick in 0.. {
            if let Some(disk) = &self.disk {
                was_full = self.check_space(disk, was_full);
            }
            self.report_room();
            if self.stopped.wait_for(TICK) {
                return;
            }
            let links = self.step(|state| {
                state.core.tick();
                self.send_requests(state);
                Vec::from_iter(state.links.values().cloned())
            });
            self.local.tick();
            self.holders.answers.tick();
            self.reroute(&mut cut_links);
            for laggard in &self.laggards() {
                self.node.request_review(laggard);
                if tick % HEARTBEAT_TICKS == 0 {
                    self.node.report_slow(laggard);
                }
            }
            if tick % HEARTBEAT_TICKS == 0 {
                for link in links {
                    link.push(Message::Heartbeat);
                    link.flush();
                }
            }
            let is_busy = self
                .disk
                .as_ref()
                .is_some_and(|disk| disk.busy_for() > TICK);
            busy_ticks = if is_busy { busy_ticks + 1 } else { 0 };
            if TICK * busy_ticks > DISK_TIMEOUT {
                self.fail(Error::Data(format!(
                    "a sync of the data directory has taken {DISK_TIMEOUT:?}"
                )));
            }
        }
    }

    /// Returns true if the disk is full, and logs a change.
    fn check_space(&self, disk: &Disk, was_full: bool) -> bool {
        disk.measure(&self.local);
        let (full, path) = (disk.full(&self.local), disk.path.display());
        match &full {
            Some(reason) if !was_full => warn!("{reason}"),
            None if was_full => warn!("the disk of {path} has room again, so writes are accepted"),
            _ => (),
        }
        self.node.set_disk_full(full.is_some());
        full.is_some()
    }

    /// Closes each link whose direct route has been cut or restored, so that it is dialed again by the right route.
    /// `known` has the peers that were cut off at the last call.
    fn reroute(&self, known: &mut Vec<Location>) {
        let before = mem::replace(known, self.node.cut_links());
        let state = self.state.lock();
        for (seat, link) in &state.links {
            let peer = state
                .epoch
                .as_ref()
                .expect("a link has an epoch")
                .location(*seat);
            if before.contains(peer) != known.contains(peer) {
                link.close();
            }
        }
    }
}
