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
//! That thread scans the table a page at a time, so there is no index of expiry times. A value with a time to
//! live needs only eight extra bytes, and other values need none.

use std::sync::Arc;

use super::writer::Writer;
use crate::refusal::{RefusalKind, StoreError};
use crate::store::cluster::view::View;
use crate::store::placement::Key;
use crate::store::rebalance::ReadRoute;
use crate::store::request::{Condition, WriteRequest};
use crate::store::storage::Storage;
use crate::store::table::{Cursor, PAGE, Row};
use crate::store::types::call_deadline;
use crate::sys::Instant;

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

    /// Scans one page of the table, from `cursor` up to the stripe `end`, and deletes the expired values in it.
    /// Returns the cursor of the next page, or None if there is nothing more to scan.
    ///
    /// # Errors
    /// Fails if [`expire`](Expiry::expire) fails.
    pub fn expire_part(&self, cursor: &Cursor, end: usize) -> Result<Option<Cursor>, StoreError> {
        if !self.storage.table.has_expiring() {
            return Ok(None);
        }
        let (table, now) = (&self.storage.table, self.view.node.time());
        // Only the keys are used, so an expired row counts as zero bytes towards the page's size limit.
        let select = |row: &Row<'_>| row.expires_at().filter(|time| *time <= now).map(|_| 0);
        let page = table.page_by(cursor, PAGE, end, |_| true, select);
        // Every replica finds the same expired values. To avoid duplicate deletions, only the replica that
        // answers the reads of a key requests its deletion.
        let is_local = |key: &&[u8]| self.view.read_route(Key::new(key)) == ReadRoute::Local;
        let expired = page.entries.iter().map(|(key, _)| key.as_slice());
        self.expire(expired.filter(is_local), call_deadline())?;
        Ok(page.next)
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
