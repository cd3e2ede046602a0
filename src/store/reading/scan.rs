//! `Scanner`: returns this node's share of a listing or a dump, page by page.
//!
//! A node's share consists of the keys for which it is the primary. `network_scan` combines the shares.

use std::sync::Arc;

use crate::diststore::{KeyRange, ListedKey, ScannedKeys};
use crate::store::cluster::throttle::Throttle;
use crate::store::cluster::view::View;
use crate::store::lookup::Lookup;
use crate::store::partitions::guard::PartitionGuard;
use crate::store::placement::Key;
use crate::store::rebalance::Routing;
use crate::store::storage::Storage;
use crate::store::table::{Cursor, PAGE, Row, STRIPES};
use crate::store::wire::refused;
use crate::store::writing::expiry::Expiry;
use crate::sys::Instant;

/// The number of bytes that a listed key takes in a page in addition to the key and the value.
pub(crate) const OVERHEAD: usize = 40;

/// Answers `scan` calls. Shared between threads.
pub(crate) struct Scanner {
    view: Arc<View>,
    storage: Arc<Storage>,
    throttle: Arc<Throttle>,
    guard: Arc<PartitionGuard>,
    lookup: Arc<Lookup>,
    expiry: Arc<Expiry>,
}

impl Scanner {
    pub fn new(
        view: &Arc<View>,
        storage: &Arc<Storage>,
        throttle: &Arc<Throttle>,
        guard: &Arc<PartitionGuard>,
        lookup: &Arc<Lookup>,
        expiry: &Arc<Expiry>,
    ) -> Scanner {
        Scanner {
            view: view.clone(),
            storage: storage.clone(),
            throttle: throttle.clone(),
            guard: guard.clone(),
            lookup: lookup.clone(),
            expiry: expiry.clone(),
        }
    }

    /// Returns a page of the keys in `range` for which this node is the primary in the given placement. The page
    /// starts at `cursor`, and includes the values if `with_values` is true.
    ///
    /// # Errors
    /// Fails if this node is not settled in that placement, if some of the keys have pending writes, if expired
    /// values cannot be deleted in time, or if keys may be on the other side of a network partition.
    pub fn scan(
        &self,
        placement_id: u64,
        cursor: &Cursor,
        range: &KeyRange,
        with_values: bool,
    ) -> thrift::Result<ScannedKeys> {
        let routing = self.settled_in(placement_id)?;
        // As in a fetch, expired values are deleted first, so that the page does not list them.
        self.expiry.expire_part(cursor)?;
        let (current, me) = (routing.current(), routing.me());
        let prefix = range.prefix.as_deref().unwrap_or_default();
        let first = range.first.as_deref().unwrap_or_default();
        let is_wanted = |key: Key<'_>| {
            let is_before_end = range.limit.as_deref().is_none_or(|end| key.bytes < end);
            let is_in_range = key.bytes.starts_with(prefix) && key.bytes >= first && is_before_end;
            is_in_range && current.is_primary(me, key)
        };
        // Returns the size of a row in the page, or None if the row is left out.
        let select = |row: &Row<'_>| {
            // A pending deletion may still be rolled back. It is selected so that the scan notices it below,
            // instead of omitting a key that keeps its value.
            let may_have_value = !row.is_tombstone || !row.is_finished();
            if !may_have_value || !is_wanted(row.key()) {
                return None;
            }
            let mut size = row.key().bytes.len() + OVERHEAD;
            if with_values && let Some(value) = row.value() {
                size += value.len();
            }
            Some(size)
        };
        let is_busy = self.throttle.is_busy(Instant::now());
        // While clients keep this node busy, a call scans only one stripe. That takes about a millisecond if the
        // table has a million keys.
        let end = if is_busy { cursor.stripe + 1 } else { STRIPES };
        let table = &self.storage.table;
        let page = table.page_by(cursor, PAGE, end, |_| true, select);
        // A node drops keys only after its placement has changed. If it is still settled in the same placement,
        // no key can have been dropped while the page was read.
        self.settled_in(placement_id)?;
        if !page.unfinished.is_empty() {
            // Whether these keys have a value is known only when their writes have ended. This node waits for
            // the writes before it refuses, so that the caller's next attempt can succeed.
            self.lookup.are_committed(&page.unfinished);
            return Err(refused("some of the keys have pending writes; try again"));
        }
        let listed = page.entries.into_iter().map(|(key, entry)| ListedKey {
            key,
            bytes: entry.value_len() as i64,
            version: entry.version,
            expires_at: entry.expires_at().map(|time| self.view.node.date_of(time)),
            value: match entry.value {
                Some(value) if with_values => Some(value.to_vec()),
                _ => None,
            },
        });
        let next_page = page.next.as_ref().map(Into::into);
        Ok(ScannedKeys::new(listed.collect(), next_page, is_busy))
    }

    /// Checks that this node may answer a scan in the given placement, and returns the routing snapshot.
    ///
    /// # Errors
    /// Fails if this node is not settled in that placement, or if keys may be on the other side of a network
    /// partition.
    fn settled_in(&self, placement_id: u64) -> thrift::Result<Arc<Routing>> {
        let routing = self.view.routing().clone();
        // During a rebalance, a new primary may not have copied its keys yet, and the scan would miss them.
        let is_settled = routing.is_settled() && routing.is_serving();
        let is_same = routing.current().id() == placement_id;
        if !is_settled || !is_same || !self.view.is_current(&routing) {
            return Err(refused(
                "this node cannot be scanned, because it is rebalancing, is not serving, or knows different \
                 members than the caller; try again when the cluster has settled",
            ));
        }
        // A listing that omits a key reports that key as missing, so it needs the same check as a read. The error
        // is sent as an application exception, at which callers give up. They would keep retrying a `Refused`.
        self.guard.check_missing().map_err(String::from)?;
        Ok(routing)
    }
}
