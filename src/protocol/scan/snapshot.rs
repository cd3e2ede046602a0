//! Takes a snapshot at all members, so that scans read the keys as they were at one instant.
//!
//! The members keep what is overwritten until the snapshot is released. A change of the members ends it.

use std::time::Duration;

use log::debug;

use super::network_scan::Network;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::parallel::parallel_map_for_client;
use crate::base::retry::jittered;
use crate::diststore::{SnapshotStep, TStoreSyncClient};
use crate::protocol::placement::Placement;
use crate::sys::{Instant, random_bits, thread};

/// The most members that are called at the same time. The writes of the first stay held until the last has replied.
const PARALLEL: usize = 64;

/// The first and the longest pause after an attempt that has failed. Most fail only because of another snapshot.
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Takes a snapshot, which holds up the writes of the whole store for a moment. Returns its id.
///
/// # Errors
/// Fails if the cluster does not settle before the deadline.
pub(crate) fn take(network: &impl Network, deadline: Instant) -> Result<i64, Error> {
    let mut pause = FIRST_PAUSE;
    loop {
        let (id, placement) = (random_bits() as i64, network.placement());
        if !network.reaches_members() || placement.is_empty() {
            let reason = "cannot take a snapshot, because this host cannot connect to all members of the store";
            return Err(Error::NoPeer(reason.into()));
        }
        let take_step = |step| at_all_members(network, &placement, id, step);
        // The first step changes nothing, but no writes are held while it connects or finds a member down.
        let steps = [SnapshotStep::DROP, SnapshotStep::HOLD, SnapshotStep::KEEP];
        let Err(error) = steps.into_iter().try_for_each(take_step) else {
            return Ok(id);
        };
        let _ = take_step(SnapshotStep::DROP);
        if error.is_denied() || is_exception(&error) || Instant::now() >= deadline {
            return Err(error);
        }
        debug!("retrying the snapshot: {error}");
        thread::sleep(jittered(pause));
        pause = MAX_PAUSE.min(2 * pause);
    }
}

/// Drops a snapshot. A member that misses this does so by itself after a while.
pub(crate) fn release(network: &impl Network, id: i64) {
    let _ = at_all_members(network, &network.placement(), id, SnapshotStep::DROP);
}

/// Returns true if a member has failed in a way that asking again would not change, as when a snapshot is lost.
pub(crate) fn is_exception(error: &Error) -> bool {
    matches!(error, Error::Remote(..)) && !error.is_refused()
}

fn at_all_members(
    network: &impl Network,
    placement: &Placement,
    id: i64,
    step: SnapshotStep,
) -> Result<(), Error> {
    let members = Vec::from_iter(placement.members().map(|member| &member.location));
    let placement_id = placement.id() as i64;
    let call = |member: &&Location| {
        network.call(member, |node| node.take_snapshot(placement_id, id, step))
    };
    let results = parallel_map_for_client(&members, PARALLEL, call);
    assert_eq!(results.len(), members.len(), "a thread has panicked");
    results.into_iter().collect()
}
