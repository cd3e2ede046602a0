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
//! replaces a renewal or a new value that a lost member brings back.
//!
//! The background thread scans the table a page at a time, so there is no index of expiry times. A value with a
//! time to live needs only eight extra bytes, and other values need none.

use std::sync::Arc;
use std::time::Duration;

use log::debug;

use super::writer::Writer;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::request::{Condition, WriteRequest};
use crate::protocol::scan::pages::PAGE;
use crate::protocol::stripes::STRIPES;
use crate::protocol::types::call_deadline;
use crate::store::cluster::view::View;
use crate::store::rebalance::ReadRoute;
use crate::store::storage::Storage;
use crate::store::storage::memory::{Relief, TRICKLE_DIVISOR};
use crate::store::table::{BRIEF_LIFE, Table};
use crate::sys::Instant;

/// The pause between two pages of the scan, unless many values have expired.
const PAUSE: Duration = Duration::from_millis(500);

/// The number of expired values that the scan deletes together. Clients' writes wait for at most one such batch.
const BATCH: usize = 1_024;

/// The maximum number of values in one page of the scan.
const PAGE_VALUES: usize = 50_000;

/// The position of the scan in the table.
#[derive(Default)]
pub(crate) struct ExpiryScan {
    stripe: usize,
    next_key: KeyBytes,
}

#[derive(Default)]
struct Page {
    /// The keys of the expired values.
    keys: Vec<Vec<u8>>,
    key_bytes: usize,
    expired_bytes: usize,
    values: usize,
    value_bytes: usize,
}

impl ExpiryScan {
    /// Scans the next page for the values that have expired at the cluster time `now`.
    fn next_page(&mut self, table: &Table, now: i64) -> Page {
        let mut page = Page::default();
        for _ in 0..STRIPES {
            let stopped_at = table.visit_values(self.stripe, &self.next_key, |row, _| {
                if page.values == PAGE_VALUES || page.key_bytes >= PAGE {
                    return false;
                }
                page.values += 1;
                page.value_bytes += row.size();
                if row.expires_at().is_some_and(|time| time <= now) {
                    page.keys.push(row.key().bytes.to_vec());
                    page.key_bytes += row.key().bytes.len();
                    page.expired_bytes += row.size();
                }
                true
            });
            if let Some(key) = stopped_at {
                self.next_key = key;
                break;
            }
            self.stripe = (self.stripe + 1) % STRIPES;
            self.next_key.clear();
        }
        page
    }
}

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

    /// Deletes the expired values in the next page of the scan. Returns how long to pause before the page after that.
    pub fn expire_page(&self, scan: &mut ExpiryScan) -> Duration {
        if !self.storage.table.has_expiring() {
            return PAUSE;
        }
        let (table, now, began) = (&self.storage.table, self.view.node.time(), Instant::now());
        // The scan goes on even if a deletion fails. Otherwise one key could keep all later keys from expiring.
        let page = scan.next_page(table, now);
        let is_behind = page.expired_bytes > page.value_bytes / TRICKLE_DIVISOR;
        if is_behind && !self.view.node.has_legacy() {
            self.storage.memory.promise(Relief::Expiry, BRIEF_LIFE);
        }
        // Every replica finds the same expired values. To avoid duplicate deletions, only the first replica
        // of a key requests its deletion.
        let is_local = |key: &&[u8]| self.view.read_route(Key::new(key)) == ReadRoute::Local;
        let expired: Vec<&[u8]> = page
            .keys
            .iter()
            .map(Vec::as_slice)
            .filter(is_local)
            .collect();
        for batch in expired.chunks(BATCH) {
            if let Err(why) = self.expire(batch.iter().copied(), call_deadline()) {
                debug!("could not delete expired values: {why}");
                return PAUSE;
            }
        }
        if is_behind && !expired.is_empty() && self.storage.memory.is_tight(table.usage()) {
            Duration::ZERO
        } else if expired.len() >= BATCH || page.key_bytes >= PAGE {
            // While many values have expired, the scan takes up to half of a processor.
            PAUSE.min(began.elapsed())
        } else {
            PAUSE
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
                ..self.writer.request(key, None)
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
