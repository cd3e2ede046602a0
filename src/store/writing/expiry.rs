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

use std::time::Duration;

use log::debug;

use crate::store::copies::key_writes::{Condition, WriteRequest};
use crate::store::placement::Key;
use crate::store::rebalance::ReadRoute;
use crate::store::store::Store;
use crate::store::table::{Cursor, Row, SCAN_LIMIT, STRIPES};
use crate::store::types::Refusal;
use crate::store::versions::{Entry, Value};
use crate::sys::Instant;

/// The pause between two parts of the walk, each of which takes some milliseconds.
const PAUSE: Duration = Duration::from_millis(500);

impl Store {
    /// The value of a request as its primary writes it: with the network's time of its expiry.
    pub(crate) fn value_of(&self, request: &WriteRequest) -> Option<Value> {
        let time = request
            .ttl()
            .map(|ttl| self.node.time().saturating_add(ttl));
        Some(request.value.clone()?.until(time))
    }

    /// An entry as a client gets it: with the date of its expiry.
    pub(crate) fn dated(&self, mut entry: Entry) -> Entry {
        let date = entry.expires_at().map(|time| self.node.date_of(time));
        if date != entry.expires_at() {
            entry.value = entry.value.map(|value| value.until(date));
        }
        entry
    }

    /// The expirer's thread, until the store stops. It also asks whether full disks have room again.
    pub(crate) fn expire_loop(&self) {
        let mut cursor = Cursor::default();
        while !self.is_stopped() {
            let next = self.expire_part(&cursor);
            let next = next.inspect_err(|why| debug!("{why}"));
            cursor = next.ok().flatten().unwrap_or_default();
            self.full_owners.refresh(&self.peers);
            self.rest(PAUSE);
        }
    }

    /// Deletes the expired values among the next rows of the table, as many as a scan reads, if
    /// they are read at this node. Returns where to continue.
    ///
    /// # Errors
    /// As for [`expire`](Store::expire).
    pub(crate) fn expire_part(&self, cursor: &Cursor) -> Result<Option<Cursor>, Refusal> {
        if !self.table.has_expiring() {
            return Ok(None);
        }
        let (now, mut scanned, mut expired) = (self.node.time(), 0, Vec::new());
        let visit = |row: &Row<'_>| {
            scanned += 1;
            if row.expires_at().is_some_and(|time| time <= now) {
                expired.push(row.key().bytes.to_vec());
            }
            scanned < SCAN_LIMIT
        };
        let next = self.table.walk(cursor, STRIPES, |_| true, visit);
        expired.retain(|key| self.read_route(Key::new(key)) == ReadRoute::Local);
        self.expire(expired.iter().map(Vec::as_slice), Store::deadline())?;
        Ok(next)
    }

    /// Deletes the values of these keys whose time has come by the clocks of their primaries.
    ///
    /// # Errors
    /// Not all could be deleted until the deadline.
    pub(crate) fn expire<'a>(
        &self,
        keys: impl Iterator<Item = &'a [u8]>,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        let mut keys: Vec<&[u8]> = keys.collect();
        while !keys.is_empty() {
            let request = |key: &&[u8]| WriteRequest {
                // It has no value, or an expired one.
                condition: Some(Condition::Version(0)),
                ..self.request((key.to_vec(), None), deadline)
            };
            let deleted = self.write_requests(keys.iter().map(request).collect())?;
            let mut deleted = deleted.into_iter();
            // Others may have written one at the same time.
            keys.retain(|_| deleted.next().is_none_or(|result| result.is_err()));
            if !keys.is_empty() && !self.pause_until(deadline) {
                return Err("an expired value could not be deleted in time".into());
            }
        }
        Ok(())
    }
}
