//! Expiry: deletes the values whose time to live has passed.
//!
//! A value carries its expiry time, in cluster time, to every replica. Reaching that time does not by itself
//! remove the value. Clocks drift, so a value could otherwise be missing at one primary and reappear at the
//! next primary after a failover.
//!
//! Instead, an expired value is removed by a replicated deletion, which the primary executes only if the value
//! has expired on the primary's own clock. A read that finds an expired value requests that deletion and then
//! reads again. A background thread requests the deletion of the expired values that nobody reads.
//!
//! The deletion is not a client's write. Its version is just above the version of the expired value, so it never
//! replaces a renewal or a new value from the other side of a network partition.
//!
//! The background thread scans the table a page at a time, so there is no index of expiry times. A value with a
//! time to live needs only eight extra bytes, and other values need none.

use std::sync::Arc;
use std::time::Duration;

use log::debug;

use super::writer::Writer;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::placement::Key;
use crate::protocol::request::{Condition, WriteRequest};
use crate::protocol::scan::pages::PAGE;
use crate::protocol::stripes::{Cursor, STRIPES};
use crate::protocol::types::call_deadline;
use crate::store::cluster::view::View;
use crate::store::rebalance::ReadRoute;
use crate::store::storage::Storage;
use crate::store::table::Row;
use crate::sys::Instant;

/// The pause between two pages of the scan, unless many values have expired.
const PAUSE: Duration = Duration::from_millis(500);

/// The number of expired values that the scan deletes together. Clients' writes wait for at most one such batch.
const BATCH: usize = 1_024;

/// Deletes expired values. It is shared between threads.
pub(crate) struct Expiry {
    view: Arc<View>,
    storage: Arc<Storage>,
    writer: Arc<Writer>,
}

impl Expiry {
    pub fn new(view: &Arc<View>, storage: &Arc<Storage>, writer: &Arc<Writer>) -> Arc<Expiry> {
        Arc::new(Expiry {
            view: view.clone(),
            storage: storage.clone(),
            writer: writer.clone(),
        })
    }

    /// Deletes the expired values in the page of the table at `cursor`, and moves `cursor` to the next page. Returns
    /// how long to pause before that page.
    pub fn expire_page(&self, cursor: &mut Cursor) -> Duration {
        if !self.storage.table.has_expiring() {
            return PAUSE;
        }
        let (table, now, began) = (&self.storage.table, self.view.node.time(), Instant::now());
        // Only the keys are used, so an expired row counts as zero bytes towards the page's size limit.
        let select = |row: &Row<'_>| row.expires_at().filter(|time| *time <= now).map(|_| 0);
        let page = table.page_by(cursor, PAGE, STRIPES, |_| true, select);
        // The scan goes on even if a deletion fails. Otherwise one key could keep all later keys from expiring.
        *cursor = page.next.unwrap_or_default();
        // Every replica finds the same expired values. To avoid duplicate deletions, only the replica that
        // answers the reads of a key requests its deletion.
        let is_local = |key: &&[u8]| self.view.read_route(Key::new(key)) == ReadRoute::Local;
        let expired = page.entries.iter().map(|(key, _)| key.as_slice());
        let expired: Vec<&[u8]> = expired.filter(is_local).collect();
        for batch in expired.chunks(BATCH) {
            if let Err(why) = self.expire(batch.iter().copied(), call_deadline()) {
                debug!("could not delete expired values: {why}");
                return PAUSE;
            }
        }
        // While many values have expired, the scan takes up to half of a processor.
        if expired.len() < BATCH {
            PAUSE
        } else {
            PAUSE.min(began.elapsed())
        }
    }

    /// Deletes the value of each key, provided that the value has expired on the clock of the key's primary.
    ///
    /// # Errors
    /// Fails if this node does not accept writes, or if some deletion has not succeeded by `deadline`.
    pub fn expire<'a>(
        &self,
        keys: impl Iterator<Item = &'a [u8]>,
        deadline: Instant,
    ) -> Result<(), StoreError> {
        let mut keys: Vec<&[u8]> = keys.collect();
        while !keys.is_empty() {
            let request = |key: &&[u8]| WriteRequest {
                // This condition is met only if the key has no value or an expired value. It protects a
                // new value that a client has written since the caller read the key.
                condition: Some(Condition::Version(0)),
                deadline,
                ..self.writer.request((key.to_vec(), None))
            };
            let results = self
                .writer
                .write_requests(keys.iter().map(request).collect())?;
            // A deletion can fail because another node wrote the key at the same time, so failed deletions
            // are repeated. An unmet condition is not a failure.
            let mut failed = Vec::new();
            for (key, result) in keys.into_iter().zip(results) {
                if result.is_err() {
                    failed.push(key);
                }
            }
            keys = failed;
            if !keys.is_empty() && !self.view.pause_until(deadline) {
                return Err(RefusalKind::Unavailable
                    .because("an expired value could not be deleted in time; try again later"));
            }
        }
        Ok(())
    }
}
