//! Scanning this node's table for who reads all keys of the network (`network_scan`).

use std::sync::Arc;

use crate::diststore::{KeyRange, ListedKey, ScannedKeys};
use crate::store::placement::Key;
use crate::store::rebalance::Routing;
use crate::store::store::Store;
use crate::store::table::{Cursor, PAGE, Row, SCAN_LIMIT, STRIPES};
use crate::store::wire::refused;
use crate::sys::Instant;

/// The bytes of a key in a page beyond its own.
pub(crate) const OVERHEAD: usize = 40;

impl Store {
    /// A page of the keys of that range whose primary this node is in that placement, with their
    /// values or without.
    ///
    /// # Errors
    /// This node is not settled in that placement; writes of some of the keys are not finished; keys
    /// may be on the other side of a split.
    pub(crate) fn scan(
        &self,
        placement_id: u64,
        cursor: &Cursor,
        range: &KeyRange,
        with_values: bool,
    ) -> thrift::Result<ScannedKeys> {
        let routing = self.settled_in(placement_id)?;
        self.expire_part(cursor).map_err(refused)?;
        let (current, me) = (routing.current(), routing.me());
        let prefix = range.prefix.as_deref().unwrap_or_default();
        let first = range.first.as_deref().unwrap_or_default();
        let is_wanted = |key: Key<'_>| {
            let is_before_end = range.limit.as_deref().is_none_or(|end| key.bytes < end);
            let is_in_range = key.bytes.starts_with(prefix) && key.bytes >= first && is_before_end;
            is_in_range && current.is_primary(me, key)
        };
        let (mut held, mut unfinished) = (Vec::new(), Vec::new());
        let (mut bytes, mut scanned) = (0, 0);
        let visit = |row: &Row<'_>| {
            let key = row.key();
            if !row.is_finished() && is_wanted(key) {
                unfinished.push((key.bytes.to_vec(), row.version));
            } else if !row.is_tombstone && is_wanted(key) {
                let entry = row.entry();
                bytes +=
                    key.bytes.len() + OVERHEAD + if with_values { entry.value_len() } else { 0 };
                held.push((key.bytes.to_vec(), entry));
            }
            scanned += 1;
            bytes < PAGE && scanned < SCAN_LIMIT
        };
        let is_busy = self.throttle.is_busy(Instant::now());
        // While clients keep the node busy, one stripe: a millisecond for a million keys.
        let end = if is_busy { cursor.stripe + 1 } else { STRIPES };
        let next = self.table.walk(cursor, end, |_| true, visit);
        // Keys are dropped only after the placement has changed.
        self.settled_in(placement_id)?;
        if !unfinished.is_empty() {
            // Whether they have a value is known when they are finished.
            self.are_finished(&unfinished);
            return Err(refused(
                "writes of some of the keys are not finished: ask again",
            ));
        }
        let listed = held.into_iter().map(|(key, entry)| ListedKey {
            key,
            bytes: entry.value_len() as i64,
            version: entry.version,
            expires_at: entry.expires_at().map(|time| self.node.date_of(time)),
            value: entry
                .value
                .filter(|_| with_values)
                .map(|value| value.to_vec()),
        });
        let next_page = next.as_ref().map(Into::into);
        Ok(ScannedKeys::new(listed.collect(), next_page, is_busy))
    }

    /// The routing while this node may be scanned in that placement.
    ///
    /// # Errors
    /// It is not settled in it, or keys may be on the other side of a split.
    fn settled_in(&self, placement_id: u64) -> thrift::Result<Arc<Routing>> {
        let routing = self.routing().clone();
        let is_settled = routing.is_settled() && routing.is_serving();
        let is_same = routing.current().id() == placement_id;
        if !is_settled || !is_same || !self.is_current(&routing) {
            return Err(refused("this node is not settled in that placement"));
        }
        self.check_missing()?;
        Ok(routing)
    }
}
