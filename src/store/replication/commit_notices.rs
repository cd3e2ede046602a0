//! `CommitNotices`: reports commits to the replicas that get no further `replicate` call.
//!
//! A replica cannot answer the reads of a key until it knows that the key's last write is committed. Under load, the
//! next `replicate` call says so. When the writes pause, a background thread makes a `mark_committed` call instead.
//!
//! A notice is sent only once. If it is lost, the replica learns of the commit from the first read that it forwards.

use std::collections::BTreeMap;
use std::time::Duration;

use log::debug;

use crate::base::error::Error;
use crate::base::location::Location;
use crate::diststore::TStoreSyncClient;
use crate::protocol::placement::ProcessId;
use crate::protocol::types::SplitStoreClient;
use crate::rpc::fanout::call_all;
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::sys::{Condvar, Instant, Mutex};

/// How long a replica must have had no write before it gets a notice. The time doubles while the writes go on, because
/// a busy node in a large cluster would otherwise send almost as many notices as batches.
const MIN_QUIET: Duration = Duration::from_millis(2);
const MAX_QUIET: Duration = Duration::from_millis(32);

/// How long the thread waits at a time for a write that has stalled.
const STALL_TIMEOUT: Duration = Duration::from_millis(100);

/// Shared between threads.
#[derive(Default)]
pub(crate) struct CommitNotices {
    /// The lock is never held during a call.
    queue: Mutex<Queue>,
    has_replicas: Condvar,
}

#[derive(Default)]
struct Queue {
    /// The replicas that have pending writes from this node.
    replicas: BTreeMap<ProcessId, LastWrite>,
    is_stopped: bool,
}

struct LastWrite {
    sequence: i64,
    sent: Instant,
}

impl CommitNotices {
    /// Records that `replica` has answered a message with writes up to this sequence number.
    pub(super) fn on_answer(&self, replica: &ProcessId, sequence: i64, sent: Instant) {
        let mut queue = self.queue.lock();
        if let Some(last) = queue.replicas.get_mut(replica) {
            last.sequence = last.sequence.max(sequence);
            last.sent = sent;
        } else {
            queue
                .replicas
                .insert(replica.clone(), LastWrite { sequence, sent });
            self.has_replicas.notify_one();
        }
    }

    /// Sends the notices until [`stop`](CommitNotices::stop) is called.
    pub fn run(&self, view: &View, peers: &Peers) {
        let (mut first_pending, mut quiet) = (0, MIN_QUIET);
        let mut last_round = Instant::now();
        while self.wait_for_replicas() && view.wait_until_in_service() {
            quiet = if last_round.elapsed() > 2 * MIN_QUIET {
                MIN_QUIET
            } else {
                MAX_QUIET.min(2 * quiet)
            };
            let sequence = view.routing().sequence().clone();
            sequence.wait_until_committed(first_pending, Instant::now() + STALL_TIMEOUT);
            view.rest(quiet);
            first_pending = sequence.first_pending();
            let replicas = self.take_due(view, first_pending, quiet);
            send_notices(peers, &replicas, sequence.coordinator(), first_pending);
            last_round = Instant::now();
        }
    }

    pub fn stop(&self) {
        self.queue.lock().is_stopped = true;
        self.has_replicas.notify_one();
    }

    /// Blocks until some replica has a pending write. Returns false if the thread must exit.
    fn wait_for_replicas(&self) -> bool {
        let mut queue = self.queue.lock();
        self.has_replicas.wait_while(&mut queue, |queue| {
            queue.replicas.is_empty() && !queue.is_stopped
        });
        !queue.is_stopped
    }

    /// Removes the quiet replicas whose writes are all committed, and returns those that can take a notice.
    fn take_due(&self, view: &View, first_pending: i64, quiet: Duration) -> Vec<Location> {
        let (routing, mut due) = (view.routing(), Vec::new());
        self.queue.lock().replicas.retain(|replica, last| {
            let is_due = last.sequence < first_pending && last.sent.elapsed() >= quiet;
            // A replica that is gone may have missed the rollback of its pending write.
            if is_due && !routing.is_gone(replica) {
                due.push(replica.location.clone());
            }
            !is_due
        });
        due
    }
}

fn send_notices(peers: &Peers, replicas: &[Location], coordinator: &ProcessId, first_pending: i64) {
    let send = |client: &mut SplitStoreClient, _| {
        client.send(|sender| sender.mark_committed(coordinator.into(), first_pending))
    };
    let receive = |client: &mut SplitStoreClient, _| {
        client.receive(|receiver| receiver.mark_committed(Default::default(), 0))
    };
    let done = |_, reply: Result<(), Error>| {
        if let Err(e) = reply {
            debug!("could not report commits: {e}");
        }
    };
    call_all(&peers.owners, replicas, send, receive, done);
}
