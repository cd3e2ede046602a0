//! Returns this node's share of a listing or a dump, page by page.
//!
//! A node's share consists of the keys for which it is the first replica of a settled layout. A snapshot begins with a
//! frame, after which each member keeps the entries that later frames replace. No write has to wait for it.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Keys;
use super::request::Request;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::{KeyRange, ListedKey, ScannedKeys, SnapshotStep, SortedKeys};
use crate::node::Node;
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::placement::{Key, Placement};
use crate::protocol::ranges::Ranges;
use crate::protocol::scan::network_scan::Network;
use crate::protocol::scan::pages::{OVERHEAD, PAGE};
use crate::protocol::stripes::{Cursor, STRIPES};
use crate::protocol::transactions::is_record;
use crate::protocol::types::{Client, call_deadline};
use crate::protocol::wire::refused;
use crate::store::client_reads::lister::Cluster;
use crate::store::client_reads::pages::{self, is_scanned, span_of};
use crate::store::holders::closed;
use crate::store::local::Epoch;
use crate::store::log::Language;
use crate::store::storage::snapshots::Snapshots;
use crate::store::table::{Listed, Page, Row, Span, Table};

type Entries = Vec<(Vec<u8>, Listed)>;

/// Returns the size of a row in a page, or None if the row is hidden.
fn size_of(row: &Row<'_>, with_values: bool) -> Option<usize> {
    let value_len = if with_values { row.value_len() } else { 0 };
    (!is_record(row.key().bytes)).then(|| row.key().bytes.len() + value_len + OVERHEAD)
}

impl Keys {
    /// Returns a page of this node's share of `range` in the order of the ring.
    ///
    /// # Errors
    /// Fails unless this node is settled in the placement.
    pub fn scan(
        &self,
        placement_id: u64,
        cursor: &Cursor,
        range: &KeyRange,
        with_values: bool,
    ) -> thrift::Result<ScannedKeys> {
        let (epoch, span) = (self.settled_in(placement_id)?, span_of(range));
        let mut page = self.page(cursor, range, with_values, |key| {
            epoch.placement.is_primary(&epoch.me, key)
        });
        match range.snapshot {
            Some(id) => {
                let is_wanted = |key: &[u8]| span.contains(key) && is_scanned(key, span.prefix);
                let restore = |kept, entries: &mut _, _: &mut _| self.restore(kept, entries);
                pages::turn_back(
                    (&self.0.local.snapshots, id),
                    &mut page,
                    cursor,
                    is_wanted,
                    restore,
                )?;
            }
            None => self.drop_expired(&mut page.entries)?,
        }
        self.check_lease(&epoch)?;
        let listed = self.listed(page.entries, range, with_values, MAX_VALUE)?;
        Ok(ScannedKeys::new(
            listed,
            page.next.as_ref().map(Into::into),
            false,
        ))
    }

    /// Returns a page of all keys in this node's table, whatever its state. They may be stale. A value of more than
    /// `max_flat` bytes is returned as a link.
    pub fn scan_local(
        &self,
        cursor: &Cursor,
        range: &KeyRange,
        with_values: bool,
        max_flat: usize,
    ) -> Result<ScannedKeys, String> {
        let (mut page, now) = (
            self.page(cursor, range, with_values, |_| true),
            self.0.local.clock(),
        );
        let local = &self.0.local;
        if !local.epoch().is_some_and(|it| local.has_lease(&it)) || local.check_serving().is_err() {
            self.add_tail(&mut page, cursor, span_of(range))?;
        }
        page.entries.retain(|(_, entry)| !entry.has_expired(now));
        let listed = self.listed(page.entries, range, with_values, max_flat)?;
        Ok(ScannedKeys::new(
            listed,
            page.next.as_ref().map(Into::into),
            false,
        ))
    }

    /// Shows a page as the frames of the tail would leave it. They may have been acknowledged elsewhere, and a node
    /// that does not serve may never learn that.
    fn add_tail(
        &self,
        page: &mut Page<Listed>,
        cursor: &Cursor,
        span: Span<'_>,
    ) -> Result<(), String> {
        let (tail, after, changes) = (self.0.end().tail, Table::default(), Snapshots::default());
        let keys = || tail.iter().flat_map(|frame| frame.keys());
        for key in keys() {
            if let Some(entry) = self.0.local.table.peek(key) {
                after.apply(key, entry);
            }
        }
        for frame in &tail {
            page.entries.retain(|(key, _)| !frame.flushed.has_key(key));
            frame.apply(&after, &Ranges::NONE);
        }
        changes.begin(0, usize::MAX);
        keys().for_each(|key| changes.on_write(key, after.peek(key).as_ref()));
        let is_wanted = |key: &[u8]| span.contains(key) && is_scanned(key, span.prefix);
        let restore = |kept, entries: &mut _, _: &mut _| self.restore(kept, entries);
        pages::turn_back((&changes, 0), page, cursor, is_wanted, restore)
    }

    /// Works like [`scan`](Keys::scan), but returns the first keys in byte order, at most `limit` of them.
    pub fn scan_sorted(
        &self,
        placement_id: u64,
        range: &KeyRange,
        limit: i32,
        with_values: bool,
    ) -> thrift::Result<SortedKeys> {
        let max_keys = pages::page_limit(limit)?;
        let (epoch, local, span) = (
            self.settled_in(placement_id)?,
            &self.0.local,
            span_of(range),
        );
        let select = |row: &Row<'_>| {
            size_of(row, with_values).filter(|_| epoch.placement.is_primary(&epoch.me, row.key()))
        };
        let mut page = local.table.sorted_page(span, (max_keys, PAGE), select);
        match range.snapshot {
            Some(id) => {
                let restore = |kept, entries: &mut _, _: &mut _| self.restore(kept, entries);
                pages::turn_back_sorted(
                    (&local.snapshots, id),
                    &mut page,
                    (span, max_keys),
                    restore,
                )?;
            }
            None => self.drop_expired(&mut page.entries)?,
        }
        self.check_lease(&epoch)?;
        let listed = self.listed(page.entries, range, with_values, MAX_VALUE)?;
        Ok(SortedKeys::new(listed, page.next, false))
    }

    /// Takes one step of a snapshot. The first member that is asked to hold begins it at all members.
    pub fn take_snapshot(
        &self,
        placement_id: u64,
        id: i64,
        step: SnapshotStep,
    ) -> thrift::Result<()> {
        let snapshots = &self.0.local.snapshots;
        if step != SnapshotStep::HOLD && step != SnapshotStep::KEEP {
            snapshots.end(id);
            return Ok(());
        }
        self.settled_in(placement_id)?;
        if step == SnapshotStep::HOLD && !snapshots.has(id) {
            self.0.call(Language::Keys, Request::Snapshot(id).body())?;
        }
        if !snapshots.has(id) {
            return Err(refused(
                "this node is busy with other snapshots; try again later",
            ));
        }
        Ok(())
    }

    fn page(
        &self,
        cursor: &Cursor,
        range: &KeyRange,
        with_values: bool,
        is_own: impl Fn(Key<'_>) -> bool,
    ) -> Page<Listed> {
        let span = span_of(range);
        let is_wanted = |key: Key<'_>| {
            span.contains(key.bytes) && is_scanned(key.bytes, span.prefix) && is_own(key)
        };
        let select = |row: &Row<'_>| size_of(row, with_values).filter(|_| is_wanted(row.key()));
        pages::page_within(&self.0.local.table, (cursor, STRIPES), span.prefix, select)
    }

    /// Returns the epoch, once the table has the frames that have been in the tail.
    fn settled_in(&self, placement_id: u64) -> thrift::Result<Arc<Epoch>> {
        let local = &self.0.local;
        local.check_serving()?;
        let epoch = local.epoch();
        // Callers give up at an application exception, whereas they would keep retrying a refusal.
        if epoch.as_ref().is_some_and(|it| !it.closed.is_empty()) {
            return Err(String::from(closed()).into());
        }
        let is_settled = |it: &Arc<Epoch>| {
            it.seat.is_some() && it.layout.is_settled() && it.placement.id() == placement_id
        };
        let epoch = epoch.filter(is_settled).ok_or_else(unsettled)?;
        local.wait_until_applied(local.read().arrived, call_deadline())?;
        Ok(epoch)
    }

    fn check_lease(&self, epoch: &Epoch) -> Result<(), StoreError> {
        self.0.local.has_lease(epoch).ok_or_else(unsettled)
    }

    fn restore(
        &self,
        kept: BTreeMap<Vec<u8>, Listed>,
        entries: &mut Entries,
    ) -> Result<(), String> {
        entries.retain(|(key, _)| !kept.contains_key(key));
        entries.extend(kept.into_iter().filter(|(_, entry)| entry.value.is_some()));
        let now = self.0.local.clock();
        entries.retain(|(_, entry)| !entry.has_expired(now));
        Ok(())
    }

    /// Lets the leader judge the values that have expired by this node's clock.
    fn drop_expired(&self, entries: &mut Entries) -> Result<(), StoreError> {
        let (local, now) = (&self.0.local, self.0.local.clock());
        let expired = entries.iter().filter(|(_, entry)| entry.has_expired(now));
        let expired = Vec::from_iter(expired.map(|(key, _)| key.clone().into()));
        if !expired.is_empty() {
            let reply = self.0.call(Language::Keys, Request::Expire(expired).body());
            reply.map_err(|e| RefusalKind::Unavailable.because(e.to_string()))?;
        }
        entries.retain_mut(|(key, entry)| {
            // The key may have been renewed just in time.
            !entry.has_expired(now)
                || local
                    .table
                    .read(Key::new(key))
                    .map(|it| *entry = it.into())
                    .is_some()
        });
        Ok(())
    }

    fn listed(
        &self,
        entries: Entries,
        range: &KeyRange,
        with_values: bool,
        max_flat: usize,
    ) -> Result<Vec<ListedKey>, String> {
        let values = entries.iter().filter_map(|(_, entry)| entry.value.as_ref());
        values
            .filter(|it| it.size() > max_flat)
            .for_each(|link| self.0.holders.answers.lend(link));
        pages::listed(
            &self.0.local.node,
            entries,
            range,
            with_values.then_some(max_flat),
        )
    }
}

impl Cluster for Keys {
    fn admit_call(&self) -> Result<(), StoreError> {
        self.0.local.check_serving()
    }

    fn node(&self) -> &Node {
        &self.0.local.node
    }
}

impl Network for Keys {
    fn placement(&self) -> Placement {
        self.0
            .local
            .epoch()
            .map_or_else(|| Placement::new([]), |it| Placement::clone(&it.placement))
    }

    fn reaches_members(&self) -> bool {
        self.0.local.check_serving().is_ok()
    }

    fn call<T>(
        &self,
        member: &Location,
        body: impl Fn(&mut Client) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        self.0.holders.calls.call(member, body)
    }
}

fn unsettled() -> StoreError {
    RefusalKind::Unavailable.because(
        "this node cannot be scanned, because it is rebalancing, is not serving, or knows different members than the \
         caller; try again when the cluster has settled",
    )
}
