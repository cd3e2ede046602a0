//! `PartitionGuard`: refuses the client calls that are unsafe while other members are absent.
//!
//! - The guard refuses every call while this node is out of service, or has outdated keys that no peer can update.
//! - With `--on-split stop`, it refuses every call if this node cannot reach a majority.
//! - It also refuses every call while the cluster is restarting from disk and waiting for members to start.
//! - It refuses the calls for [hidden keys](super::hidden_keys), which absent members may hold.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use log::warn;

use super::hidden_keys::HiddenKeys;
use crate::base::location::Location;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::placement::ProcessId;
use crate::store::cluster::throttle::Throttle;
use crate::store::cluster::view::View;
use crate::store::consensus::waits_for;
use crate::sys::Instant;

/// The reason that a node without a quorum gives when it refuses a call.
const NO_QUORUM: &str = "this node cannot reach a majority of the members and has stopped serving \
                         (--on-split stop); try a node on the other side of the network partition";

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
    /// Fails if this node is out of service or lacks a quorum, or if too many members are missing to restore
    /// the cluster from disk.
    pub fn admit_call(&self) -> Result<(), StoreError> {
        self.throttle.record_call();
        self.check_serving()
    }

    /// Returns true if [`admit_call`](PartitionGuard::admit_call) succeeds without waiting for missing members.
    pub fn admits_call_at_once(&self) -> bool {
        self.view.routing().missing().is_empty() && self.admit_call().is_ok()
    }

    /// Works like [`admit_call`](PartitionGuard::admit_call), but does not count the call. It is for the calls
    /// that idle clients repeat, which must not slow down a rebalance.
    pub fn check_serving(&self) -> Result<(), StoreError> {
        if self.view.node.is_out_of_service() {
            let fault = self.view.node.fault().unwrap_or_default();
            let reason = format!("this node is out of service, because {fault}; try another node");
            return Err(RefusalKind::Unavailable.because(reason));
        }
        if let Some(reason) = self.outdated_reason() {
            return Err(RefusalKind::Unavailable.because(reason));
        }
        // The quorum check only spares the client a wait that would end in a refusal. Safety does not
        // depend on it, because each read and write checks `View::is_current` itself.
        let awaited = self.view.awaited_for_quorum();
        if !awaited.is_empty() {
            let reason = format!("{NO_QUORUM}; {}", waits_for(&awaited));
            return Err(RefusalKind::Unavailable.because(reason));
        }
        self.check_restore()
    }

    /// Explains why this node does not serve, if it has missed writes that no running member has.
    pub fn outdated_reason(&self) -> Option<String> {
        let routing = self.view.routing();
        if routing.lost_sources().is_empty() {
            return None;
        }
        let members: Vec<&str> = routing.lost_sources().iter().map(Location::name).collect();
        Some(format!(
            "{} has missed writes while it was out of service, and no running member has them. To recover \
             them, start {} from their data directories. To serve the outdated keys instead, declare these \
             members gone (storestatus --declare-gone). To lose all keys, restart the node without its data",
            routing.me().location,
            members.join(", ")
        ))
    }

    /// Logs the members that must start before the cluster can be restored from disk. `reported` is the list
    /// that was logged last. The members are logged again only if the list has changed.
    pub fn log_missing_members(&self, reported: &mut Vec<ProcessId>) {
        let routing = self.view.routing();
        if routing.missing() != reported.as_slice() && Instant::now() >= self.search_deadline() {
            *reported = routing.missing().to_vec();
            if !reported.is_empty() {
                warn!("{}", missing_members_message(reported));
            }
        }
    }

    /// Checks that the cluster is running or has enough members to be restored from disk. If members are
    /// missing, waits for them until the search deadline (a few seconds after the restart).
    ///
    /// # Errors
    /// Fails if too many members are still missing at that deadline.
    fn check_restore(&self) -> Result<(), StoreError> {
        loop {
            let missing = self.view.routing().missing().to_vec();
            if missing.is_empty() {
                return Ok(());
            }
            // Just after a restart, the members may be running and may simply not have answered yet.
            if !self.view.pause_until(self.search_deadline()) {
                return Err(RefusalKind::Unavailable.because(missing_members_message(&missing)));
            }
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

/// Returns the message that explains why the cluster serves no clients while these members are missing.
fn missing_members_message(missing: &[ProcessId]) -> String {
    let nodes = missing.iter().map(|node| node.location.to_string());
    format!(
        "the cluster is restarting from its data directories and is waiting for more members; start {} \
         (if they cannot be started, see --force-bootstrap)",
        nodes.collect::<Vec<_>>().join(", ")
    )
}
