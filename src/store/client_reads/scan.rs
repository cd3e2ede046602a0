//! `Scanner`: returns this node's share of a listing or a dump, page by page.
//!
//! A node's share consists of the keys for which it is the primary. `network_scan` combines the shares in
//! the order of their points, and `sorted_scan` combines them in the order of their keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::local;
use super::pages::{self, is_scanned, span_of};
use crate::base::refusal::StoreError;
use crate::diststore::{KeyCount, KeyRange, RingKeys, ScannedKeys, SnapshotStep, SortedKeys};
use crate::protocol::databases::is_listed;
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::scan::pages::OVERHEAD;
use crate::protocol::scan::pages::{PAGE, SMALL_PAGE};
use crate::protocol::stripes::{Cursor, STRIPES};
use crate::protocol::transactions::{Intent, is_record};
use crate::protocol::types::call_deadline;
use crate::protocol::versions::Value;
use crate::protocol::wire::refused;
use crate::store::cluster::throttle::Throttle;
use crate::store::cluster::view::View;
use crate::store::intents::resolver::{Held, Resolver};
use crate::store::partitions::guard::PartitionGuard;
use crate::store::rebalance::{Reason, Routing};
use crate::store::replica_reads::{Lookup, Purpose};
use crate::store::storage::Storage;
use crate::store::storage::snapshots::Snapshots;
use crate::store::table::{Listed, Row};
use crate::store::writing::expiry::Expiry;
use crate::sys::Instant;

/// The pause before a snapshot looks for intents again.
const INTENT_PAUSE: Duration = Duration::from_millis(1);

/// The most intents of a page that are resolved together.
const INTENTS_AT_ONCE: usize = 64;

/// Answers the calls that scan or count keys. Shared between threads.
pub(crate) struct Scanner {
    view: Arc<View>,
    storage: Arc<Storage>,
    throttle: Arc<Throttle>,
    guard: Arc<PartitionGuard>,
    lookup: Arc<Lookup>,
    expiry: Arc<Expiry>,
    resolver: Arc<Resolver>,
}

impl Scanner {
    pub fn new(
        view: &Arc<View>,
        storage: &Arc<Storage>,
        throttle: &Arc<Throttle>,
        guard: &Arc<PartitionGuard>,
        lookup: &Arc<Lookup>,
        expiry: &Arc<Expiry>,
        resolver: &Arc<Resolver>,
    ) -> Scanner {
        Scanner {
            view: view.clone(),
            storage: storage.clone(),
            throttle: throttle.clone(),
            guard: guard.clone(),
            lookup: lookup.clone(),
            expiry: expiry.clone(),
            resolver: resolver.clone(),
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
        let is_busy = self.throttle.is_busy(Instant::now());
        // While clients keep this node busy, a call scans only one stripe. That takes about a millisecond if the
        // table has a million keys.
        let end = if is_busy { cursor.stripe + 1 } else { STRIPES };
        let span = span_of(range);
        let is_covered = |key: &[u8]| is_scanned(key, span.prefix);
        let select = |row: &Row<'_>| {
            // A pending deletion may still be rolled back. It is selected so that the scan notices it below,
            // instead of omitting a key that keeps its value.
            if !row.may_have_value() || !span.contains(row.key().bytes) {
                return None;
            }
            if !is_covered(row.key().bytes) {
                return None;
            }
            size_if_primary(&routing, row, with_values)
        };
        let mut page = pages::page_within(&self.storage.table, (cursor, end), span.prefix, select);
        match range.snapshot {
            Some(id) => {
                let is_wanted = |key: &[u8]| span.contains(key) && is_covered(key);
                let restore =
                    |kept, entries: &mut _, pending: &mut _| self.restore(kept, entries, pending);
                pages::turn_back(
                    (&self.storage.snapshots, id),
                    &mut page,
                    cursor,
                    is_wanted,
                    restore,
                )?;
            }
            None => self.make_visible(&mut page.entries, &mut page.pending)?,
        }
        self.check_page(placement_id, &page.pending)?;
        let listed = pages::listed(
            &self.view.node,
            page.entries,
            range,
            with_values.then_some(MAX_VALUE),
        )?;
        let next_page = page.next.as_ref().map(Into::into);
        Ok(ScannedKeys::new(listed, next_page, is_busy))
    }

    /// Works like [`scan`](Scanner::scan), but returns the keys that this node [holds](local), whatever its state.
    /// A value of more than `max_flat` bytes is returned as a link, and is passed to `lend` first.
    ///
    /// # Errors
    /// Fails if the data directory cannot be read.
    pub fn scan_local(
        &self,
        cursor: &Cursor,
        range: &KeyRange,
        with_values: bool,
        max_flat: usize,
        lend: impl Fn(&[u8], &Value),
    ) -> Result<ScannedKeys, String> {
        let span = span_of(range);
        let is_wanted = |key: &[u8]| span.contains(key) && is_scanned(key, span.prefix);
        let page = local::page(&self.storage, cursor, is_wanted, self.view.node.time())
            .map_err(|e| format!("cannot read the data directory: {e}"))?;
        for (key, entry) in &page.entries {
            if let Some(value) = &entry.value
                && entry.value_len > max_flat
            {
                lend(key, value);
            }
        }
        let listed = pages::listed(
            &self.view.node,
            page.entries,
            range,
            with_values.then_some(max_flat),
        )?;
        let next_page = page.next.as_ref().map(Into::into);
        Ok(ScannedKeys::new(listed, next_page, false))
    }

    /// Works like [`scan`](Scanner::scan), but returns the first keys of `range` in byte order, at most `limit`
    /// of them.
    ///
    /// # Errors
    /// Fails in the same cases as `scan`, and if `limit` is not positive.
    pub fn scan_sorted(
        &self,
        placement_id: u64,
        range: &KeyRange,
        limit: i32,
        with_values: bool,
    ) -> thrift::Result<SortedKeys> {
        let max_keys = pages::page_limit(limit)?;
        let routing = self.settled_in(placement_id)?;
        let is_busy = self.throttle.is_busy(Instant::now());
        let max_bytes = if is_busy { SMALL_PAGE } else { PAGE };
        let select = |row: &Row<'_>| size_if_primary(&routing, row, with_values);
        let table = &self.storage.table;
        let mut page = table.sorted_page(span_of(range), (max_keys, max_bytes), select);
        match range.snapshot {
            Some(id) => {
                let restore =
                    |kept, entries: &mut _, pending: &mut _| self.restore(kept, entries, pending);
                pages::turn_back_sorted(
                    (&self.storage.snapshots, id),
                    &mut page,
                    (span_of(range), max_keys),
                    restore,
                )?;
            }
            None => self.make_visible(&mut page.entries, &mut page.pending)?,
        }
        self.check_page(placement_id, &page.pending)?;
        let listed = pages::listed(
            &self.view.node,
            page.entries,
            range,
            with_values.then_some(MAX_VALUE),
        )?;
        Ok(SortedKeys::new(listed, page.next, is_busy))
    }

    /// Works like [`scan`](Scanner::scan), but returns up to `max_keys` keys of `prefix` from `first` on.
    pub fn scan_from(
        &self,
        placement_id: u64,
        first: Key<'_>,
        prefix: &[u8],
        max_keys: usize,
    ) -> thrift::Result<RingKeys> {
        let routing = self.settled_in(placement_id)?;
        let select = |row: &Row<'_>| {
            if !row.may_have_value() || !is_listed(row.key().bytes, prefix) {
                return None;
            }
            size_if_primary(&routing, row, false)
        };
        let (mut page, next) = self
            .storage
            .table
            .page_from(first, (max_keys, PAGE), select);
        self.make_visible(&mut page.entries, &mut page.pending)?;
        self.check_page(placement_id, &page.pending)?;
        let keys = page.entries.into_iter().map(|(key, _)| key);
        Ok(RingKeys::new(keys.collect(), next))
    }

    /// Counts the keys that a [`scan`](Scanner::scan) would return, by database.
    pub fn count_keys(&self, placement_id: u64) -> thrift::Result<Vec<KeyCount>> {
        let routing = self.settled_in(placement_id)?;
        let counts = self.storage.table.census(routing.current(), routing.me());
        self.check_page(placement_id, &[])?;
        Ok(counts
            .map(|count| KeyCount::new(count.keys, count.expiring, count.average_expiry()))
            .into())
    }

    /// Takes one step of the snapshot `id`, as `storage::snapshots` describes.
    pub fn take_snapshot(
        &self,
        placement_id: u64,
        id: i64,
        step: SnapshotStep,
    ) -> thrift::Result<()> {
        let (snapshots, table) = (&self.storage.snapshots, &self.storage.table);
        if step != SnapshotStep::HOLD && step != SnapshotStep::KEEP {
            snapshots.end(id);
            return Ok(());
        }
        let routing = self.settled_in(placement_id)?;
        if step == SnapshotStep::KEEP {
            let room = Snapshots::room(self.storage.limits.memory, table.bytes());
            return Ok(snapshots.keep(id, room)?);
        }
        let until = snapshots.hold(id)?;
        let may_commit = |key: &KeyBytes| {
            let key = Key::new(key);
            routing.primary(key) == Some(routing.me())
                && Held::of(key, table.read(key).as_ref()).is_some()
        };
        let mut is_quiet = routing.sequence().finish_begun(until).is_some();
        while is_quiet && table.internal.keys().iter().any(may_commit) {
            self.view.rest(INTENT_PAUSE);
            is_quiet = Instant::now() < until;
        }
        if !is_quiet {
            return Err(refused(
                "a write or a transaction at this node has not ended in time",
            ));
        }
        Ok(())
    }

    /// Replaces the `entries` of a page by those that a snapshot has `kept` for its keys, in no particular order.
    fn restore(
        &self,
        kept: BTreeMap<Vec<u8>, Listed>,
        entries: &mut Vec<(Vec<u8>, Listed)>,
        pending: &mut Vec<(Vec<u8>, i64)>,
    ) -> Result<(), String> {
        entries.retain(|(key, _)| !kept.contains_key(key));
        pending.retain(|(key, _)| !kept.contains_key(key));
        // An intent that no kept entry precedes belongs to an aborted round.
        self.resolve_intents(entries)?;
        entries.extend(kept.into_iter().filter(|(_, entry)| entry.value.is_some()));
        let now = self.view.node.time();
        entries.retain(|(_, entry)| !entry.has_expired(now));
        Ok(())
    }

    /// Turns the `entries` of a page into those that a fetch would return. `pending` lists the page's pending writes.
    fn make_visible(
        &self,
        entries: &mut Vec<(Vec<u8>, Listed)>,
        pending: &mut Vec<(Vec<u8>, i64)>,
    ) -> Result<(), StoreError> {
        self.resolve_intents(entries)?;
        self.drop_expired(entries, pending)
    }

    fn resolve_intents(&self, entries: &mut Vec<(Vec<u8>, Listed)>) -> Result<(), StoreError> {
        let (deadline, mut absent) = (call_deadline(), BTreeSet::new());
        let mut intents = Vec::from_iter(entries.iter_mut().filter(|(_, entry)| entry.is_intent));
        // The page has not counted all these values towards its size.
        for some in intents.chunks_mut(INTENTS_AT_ONCE) {
            let keys = Vec::from_iter(some.iter().map(|(key, _)| Key::new(key)));
            let mut found = self.lookup.read_latest(&keys, deadline, Purpose::Value)?;
            self.resolver
                .resolve(&keys, &mut found, Purpose::Value, deadline)?;
            for ((key, listed), entry) in some.iter_mut().zip(found) {
                match entry {
                    Some(entry) if !entry.is_tombstone() => *listed = entry.into(),
                    _ => _ = absent.insert(key.clone()),
                }
            }
        }
        entries.retain(|(key, _)| !absent.contains(key));
        Ok(())
    }

    /// Deletes the expired values among the `entries` of a page, as a fetch would, and removes them from the page.
    /// `pending` lists the page's pending writes.
    fn drop_expired(
        &self,
        entries: &mut Vec<(Vec<u8>, Listed)>,
        pending: &mut Vec<(Vec<u8>, i64)>,
    ) -> Result<(), StoreError> {
        let now = self.view.node.time();
        let expired = entries.iter().filter(|(_, entry)| entry.has_expired(now));
        let expired = expired.map(|(key, _)| key.as_slice());
        self.expiry.expire(expired, call_deadline())?;
        entries.retain_mut(|(key, entry)| {
            if !entry.has_expired(now) {
                return true;
            }
            // The key may have been renewed just in time, and must then be listed.
            let Some(held) = self.storage.table.look_up(Key::new(key)) else {
                return false;
            };
            if !held.is_committed || Intent::of(Some(&held.entry)).is_some() {
                pending.push((key.clone(), held.entry.version));
            }
            *entry = held.entry.into();
            entry.value.is_some()
        });
        Ok(())
    }

    /// Checks that a page that has just been read may be sent. `pending` lists its pending writes.
    fn check_page(&self, placement_id: u64, pending: &[(Vec<u8>, i64)]) -> thrift::Result<()> {
        // A node drops keys only after its placement has changed. If it is still settled in the same placement,
        // no key can have been dropped while the page was read.
        self.settled_in(placement_id)?;
        // Mutation: `!pending.is_empty()` → `false` fails `a_listing_shows`.
        if !pending.is_empty() {
            // Whether these keys have a value is known only when their writes have ended. This node waits for
            // the writes before it refuses, so that the caller's next attempt can succeed.
            self.lookup.are_committed(pending);
            return Err(refused("some of the keys have pending writes; try again"));
        }
        Ok(())
    }

    /// Checks that this node may answer a scan in the given placement, and returns the routing snapshot.
    ///
    /// # Errors
    /// Fails if this node is not settled in that placement, or if all replicas of some keys are out of reach.
    fn settled_in(&self, placement_id: u64) -> thrift::Result<Arc<Routing>> {
        let routing = self.view.routing().clone();
        // The store does not settle without the missing keys. Callers give up at an application exception, whereas
        // they would keep retrying a `Refused`.
        if let Some(wait) = routing.wait.as_ref().filter(|it| it.reason == Reason::Keys) {
            return Err(wait.to_string().into());
        }
        // During a rebalance, a new primary may not have copied its keys yet, and the scan would miss them.
        // Mutation: `routing.is_settled()` → `true` fails `still_lacks`.
        let is_settled = routing.is_settled() && routing.is_serving();
        let is_same = routing.current().id() == placement_id;
        if !is_settled || !is_same || !self.view.is_current(&routing) {
            return Err(refused(
                "this node cannot be scanned, because it is rebalancing, is not serving, or knows different \
                 members than the caller; try again when the cluster has settled",
            ));
        }
        // A listing that omits a key reports that key as missing, so it needs the same check as a read.
        self.guard.hidden.check_all_keys().map_err(String::from)?;
        Ok(routing)
    }
}

/// Returns the size of a row in a page, or `None` if this node is not the primary of its key or the key is hidden.
fn size_if_primary(routing: &Routing, row: &Row<'_>, with_values: bool) -> Option<usize> {
    if !routing.current().is_primary(routing.me(), row.key()) || is_record(row.key().bytes) {
        return None;
    }
    let value_len = if with_values { row.value_len() } else { 0 };
    Some(row.key().bytes.len() + value_len + OVERHEAD)
}
