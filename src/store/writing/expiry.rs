//! Expiry: how values go whose time has come.
//!
//! A value carries the network's time of its expiry, wherever it is copied. That time alone does not
//! take it away: clocks drift, and a value must not be gone at one primary and back at the next.
//! It is gone when it was deleted, by a write that the primary makes only if the time has come by
//! its own clock. Who reads an expired value has it deleted first, and reads again. A thread does
//! the same for values that nobody reads.
//!
//! The thread walks through the table in short parts. So a value that expires costs nothing but
//! the eight bytes of its time, and any other value nothing at all.

use std::sync::Arc;

use super::writer::Writer;
use crate::refusal::{RefusalKind, StoreError};
use crate::store::cluster::view::View;
use crate::store::placement::Key;
use crate::store::rebalance::ReadRoute;
use crate::store::request::{Condition, WriteRequest};
use crate::store::storage::Storage;
use crate::store::table::{Cursor, PAGE, Row, STRIPES};
use crate::store::types::call_deadline;
use crate::sys::Instant;

/// Deletes values whose time has come. Shared by threads.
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

    /// Deletes the expired values among the next rows of the table, as many as a scan reads, if
    /// they are read at this node. Returns where to continue.
    ///
    /// # Errors
    /// As for [`expire`](Expiry::expire).
    pub fn expire_part(&self, cursor: &Cursor) -> Result<Option<Cursor>, StoreError> {
        if !self.storage.table.has_expiring() {
            return Ok(None);
        }
        let (table, now) = (&self.storage.table, self.view.node.time());
        let select = |row: &Row<'_>| row.expires_at().filter(|time| *time <= now).map(|_| 0);
        let page = table.page_by(cursor, PAGE, STRIPES, |_| true, select);
        let is_local = |key: &&[u8]| self.view.read_route(Key::new(key)) == ReadRoute::Local;
        let expired = page.entries.iter().map(|(key, _)| key.as_slice());
        self.expire(expired.filter(is_local), call_deadline())?;
        Ok(page.next)
    }

    /// Deletes the values of these keys whose time has come by the clocks of their primaries.
    ///
    /// # Errors
    /// Not all could be deleted until the deadline.
    pub fn expire<'a>(
        &self,
        keys: impl Iterator<Item = &'a [u8]>,
        deadline: Instant,
    ) -> Result<(), StoreError> {
        let mut keys: Vec<&[u8]> = keys.collect();
        while !keys.is_empty() {
            let request = |key: &&[u8]| WriteRequest {
                // It has no value, or an expired one.
                condition: Some(Condition::Version(0)),
                deadline,
                ..self.writer.request((key.to_vec(), None))
            };
            let deleted = self
                .writer
                .write_requests(keys.iter().map(request).collect())?;
            let mut deleted = deleted.into_iter();
            // Others may have written one at the same time.
            keys.retain(|_| deleted.next().is_none_or(|result| result.is_err()));
            if !keys.is_empty() && !self.view.pause_until(deadline) {
                return Err(RefusalKind::Unavailable
                    .because("an expired value could not be deleted in time"));
            }
        }
        Ok(())
    }
}
