//! `PartitionGuard`: refuses the client calls that are unsafe while other members are absent.
//!
//! - The guard refuses every call while this node is out of service, or has to [wait](Wait) for other nodes.
//! - It refuses the calls for [hidden keys](super::hidden_keys), which absent members may hold.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use log::warn;

use super::hidden_keys::HiddenKeys;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::store::cluster::throttle::Throttle;
use crate::store::cluster::view::View;
use crate::store::rebalance::{Reason, Wait};
use crate::sys::Instant;

/// How long a restarted node waits for its former members to answer before it reports them as missing. Until
/// they answer, the node cannot tell whether the cluster is running or has shut down. Requests wait during this
/// time, and are refused afterwards if members are still missing.
const SEARCH_TIME: Duration = Duration::from_secs(3);

/// Decides whether this node may answer a client's call. Shared between threads.
pub(crate) struct PartitionGuard {
    view: Arc<View>,
    throttle: Arc<Throttle>,
    pub hidden: HiddenKeys,
    /// The deadline after which silent members are reported as missing. It is set on first use.
    search_deadline: OnceLock<Instant>,
}

impl PartitionGuard {
    pub fn new(view: &Arc<View>, throttle: &Arc<Throttle>) -> Arc<PartitionGuard> {
        Arc::new(PartitionGuard {
            view: view.clone(),
            hidden: HiddenKeys::new(view),
            throttle: throttle.clone(),
            search_deadline: OnceLock::default(),
        })
    }

    /// Checks that this node may accept a client's call. Also counts the call, so that the throttle knows how
    /// busy the node is. Blocks only in the first seconds after a restart, while the node looks for its
    /// members.
    ///
    /// # Errors
    /// Fails if this node is out of service, or is waiting for other nodes.
    pub fn admit_call(&self) -> Result<(), StoreError> {
        self.throttle.record_call();
        self.check_serving()
    }

    /// Returns true if [`admit_call`](PartitionGuard::admit_call) succeeds without waiting for missing members.
    pub fn admits_call_at_once(&self) -> bool {
        self.wait().is_none() && self.admit_call().is_ok()
    }

    /// Works like [`admit_call`](PartitionGuard::admit_call), but does not count the call. It is for the calls
    /// that idle clients repeat, which must not slow down a rebalance.
    pub fn check_serving(&self) -> Result<(), StoreError> {
        if self.view.node.is_out_of_service() {
            let fault = self.view.node.fault().unwrap_or_default();
            let reason = format!("this node is out of service, because {fault}; try another node");
            return Err(RefusalKind::Unavailable.because(reason));
        }
        // For a missing majority, this only spares the client a wait that would end in a refusal. Each read and write
        // checks `View::is_current` itself.
        while let Some(wait) = self.wait() {
            if !wait.reason.precedes_start() || !self.view.pause_until(self.search_deadline()) {
                return Err(RefusalKind::Unavailable.because(wait.to_string()));
            }
        }
        Ok(())
    }

    /// Returns the wait during which this node refuses all calls, if there is one.
    pub fn wait(&self) -> Option<Wait> {
        let wait = self.view.routing().wait.clone();
        wait.filter(|it| it.reason != Reason::Keys)
    }

    /// Logs what this node is waiting for, unless that is the wait that was `logged` last.
    pub fn log_wait(&self, logged: &mut Option<Wait>) {
        let routing = self.view.routing();
        let wait = routing.wait.as_ref();
        let is_early =
            |it: &Wait| it.reason.precedes_start() && Instant::now() < self.search_deadline();
        if wait == logged.as_ref() || wait.is_some_and(is_early) {
            return;
        }
        *logged = wait.cloned();
        // The consensus logs the loss of its majority itself, and the first vote needs no operator.
        let is_covered = routing.is_agreed() && routing.waits_for(Reason::Majority);
        if let Some(wait) = wait
            && !is_covered
            && wait.reason != Reason::FirstVote
        {
            warn!("{wait}");
        }
    }

    /// Returns the deadline after which members that have not answered are reported as missing. The first
    /// call sets the deadline to `SEARCH_TIME` from now.
    fn search_deadline(&self) -> Instant {
        *self
            .search_deadline
            .get_or_init(|| Instant::now() + SEARCH_TIME)
    }
}
