//! `Scanner`: this node's share of a listing or a dump, page by page.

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

/// The bytes of a key in a page beyond its own.
pub(crate) const OVERHEAD: usize = 40;

/// Answers `scan`. Shared by threads.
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

    /// A page of the keys of that range whose primary this node is in that placement, with their
    /// values or without.
    ///
    /// # Errors
    /// This node is not settled in that placement; writes of some of the keys are not finished; keys
    /// may be on the other side of a split.
    pub fn scan(
        &self,
        placement_id: u64,
        cursor: &Cursor,
        range: &KeyRange,
        with_values: bool,
    ) -> thrift::Result<ScannedKeys> {
        let routing = self.settled_in(placement_id)?;
        self.expiry.expire_part(cursor)?;
        let (current, me) = (routing.current(), routing.me());
        let prefix = range.prefix.as_deref().unwrap_or_default();
        let first = range.first.as_deref().unwrap_or_default();
        let is_wanted = |key: Key<'_>| {
            let is_before_end = range.limit.as_deref().is_none_or(|end| key.bytes < end);
            let is_in_range = key.bytes.starts_with(prefix) && key.bytes >= first && is_before_end;
            is_in_range && current.is_primary(me, key)
        };
        let select = |row: &Row<'_>| {
            let may_have_value = !row.is_tombstone || !row.is_finished();
            let value = row.value().filter(|_| with_values);
            let size = row.key().bytes.len() + OVERHEAD + value.map_or(0, |value| value.len());
            (may_have_value && is_wanted(row.key())).then_some(size)
        };
        let is_busy = self.throttle.is_busy(Instant::now());
        // While clients keep the node busy, one stripe: a millisecond for a million keys.
        let end = if is_busy { cursor.stripe + 1 } else { STRIPES };
        let table = &self.storage.table;
        let page = table.page_by(cursor, PAGE, end, |_| true, select);
        // Keys are dropped only after the placement has changed.
        self.settled_in(placement_id)?;
        if !page.unfinished.is_empty() {
            // Whether they have a value is known when they are finished.
            self.lookup.are_finished(&page.unfinished);
            return Err(refused(
                "writes of some of the keys are not finished: ask again",
            ));
        }
        let listed = page.entries.into_iter().map(|(key, entry)| ListedKey {
            key,
            bytes: entry.value_len() as i64,
            version: entry.version,
            expires_at: entry.expires_at().map(|time| self.view.node.date_of(time)),
            value: entry
                .value
                .filter(|_| with_values)
                .map(|value| value.to_vec()),
        });
        let next_page = page.next.as_ref().map(Into::into);
        Ok(ScannedKeys::new(listed.collect(), next_page, is_busy))
    }

    /// The routing while this node may be scanned in that placement.
    ///
    /// # Errors
    /// It is not settled in it, or keys may be on the other side of a split.
    fn settled_in(&self, placement_id: u64) -> thrift::Result<Arc<Routing>> {
        let routing = self.view.routing().clone();
        let is_settled = routing.is_settled() && routing.is_serving();
        let is_same = routing.current().id() == placement_id;
        if !is_settled || !is_same || !self.view.is_current(&routing) {
            return Err(refused("this node is not settled in that placement"));
        }
        // Scanning clients retry after `Refused`. That would not help here, so this is sent as an
        // application exception, at which they give up.
        self.guard.check_missing().map_err(String::from)?;
        Ok(routing)
    }
}
