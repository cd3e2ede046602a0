//! `Snapshot`: lets scans read all keys as they were at one instant.

use std::time::Duration;

use log::debug;

use super::ring::RingClient;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::parallel::parallel_map_for_client;
use crate::base::retry::jittered;
use crate::diststore::{KeyRange, SnapshotStep, TStoreSyncClient};
use crate::protocol::placement::Placement;
use crate::protocol::scan::network_scan::{Chunk, Network, NetworkScan, SETTLE_TIMEOUT};
use crate::sys::{Instant, random_bits, thread};

/// The most members that are called at the same time. The writes of the first stay held until the last has replied.
const PARALLEL: usize = 64;

/// The pause after an attempt that has failed.
const RETRY: Duration = Duration::from_secs(1);

/// The members keep what has been overwritten until this is dropped.
pub(crate) struct Snapshot<'a> {
    client: &'a RingClient,
    id: i64,
    placement: Placement,
}

impl<'a> Snapshot<'a> {
    /// Takes a snapshot, which holds up the writes of the whole store for a moment.
    ///
    /// # Errors
    /// Fails if the cluster does not settle within two minutes.
    pub fn take(client: &'a RingClient) -> Result<Snapshot<'a>, Error> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            let snapshot = Snapshot {
                client,
                id: random_bits() as i64,
                placement: client.placement(),
            };
            if !client.reaches_members() || snapshot.placement.is_empty() {
                let reason = "cannot take a snapshot, because this host cannot connect to all members of the store";
                return Err(Error::NoPeer(reason.into()));
            }
            // The first step changes nothing, but no writes are held while it connects or finds a member down.
            let steps = [SnapshotStep::DROP, SnapshotStep::HOLD, SnapshotStep::KEEP];
            let error = match steps
                .into_iter()
                .try_for_each(|step| snapshot.at_all_members(step))
            {
                Ok(()) => return Ok(snapshot),
                Err(error) => error,
            };
            drop(snapshot);
            let is_final =
                error.is_denied() || (matches!(error, Error::Remote(..)) && !error.is_refused());
            if is_final || Instant::now() >= deadline {
                return Err(error);
            }
            debug!("retrying the snapshot: {error}");
            thread::sleep(jittered(RETRY));
        }
    }

    /// Passes the pairs whose keys start with `prefix` to `visit`.
    pub fn read(
        &self,
        prefix: &[u8],
        mut visit: impl FnMut(Chunk) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let range = KeyRange {
            snapshot: Some(self.id),
            accepts_links: Some(true),
            prefix: Some(prefix.to_vec()),
            ..KeyRange::default()
        };
        let mut scan = NetworkScan::new(self.client, range, true);
        while let Some(mut chunk) = scan.next_chunk(Instant::now() + SETTLE_TIMEOUT)? {
            chunk
                .keys
                .iter_mut()
                .try_for_each(|listed| self.client.download_listed(listed))?;
            visit(chunk)?;
        }
        Ok(())
    }

    fn at_all_members(&self, step: SnapshotStep) -> Result<(), Error> {
        let members = Vec::from_iter(self.placement.members().map(|member| &member.location));
        let placement_id = self.placement.id() as i64;
        let call = |member: &&Location| {
            self.client.call(member, |node| {
                node.take_snapshot(placement_id, self.id, step)
            })
        };
        let results = parallel_map_for_client(&members, PARALLEL, call);
        assert_eq!(results.len(), members.len(), "a thread has panicked");
        results.into_iter().collect()
    }
}

impl Drop for Snapshot<'_> {
    fn drop(&mut self) {
        // A member that misses this drops the snapshot after a while.
        let _ = self.at_all_members(SnapshotStep::DROP);
    }
}
