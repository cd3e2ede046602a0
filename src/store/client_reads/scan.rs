//! `Scanner`: returns this node's share of a listing or a dump, page by page.
//!
//! A node's share consists of the keys for which it is the primary. `network_scan` combines the shares in
//! the order of their points, and `sorted_scan` combines them in the order of their keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::local;
use crate::base::batches::fitting;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::{
    KeyCount, KeyRange, ListedKey, RingKeys, ScannedKeys, SnapshotStep, SortedKeys,
};
use crate::protocol::collections::to_flat;
use crate::protocol::databases::is_listed;
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::scan::pages::OVERHEAD;
use crate::protocol::scan::pages::{PAGE, SMALL_PAGE};
use crate::protocol::stripes::{Cursor, STRIPES, stripe_of};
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
use crate::store::table::{Listed, Page, Row, SortedPage, Span};
use crate::store::writing::expiry::Expiry;
use crate::sys::Instant;

/// The bytes that a snapshot may keep in addition to the size of the table, because it must also remember new keys.
const SPARE_ROOM: usize = 256 << 20;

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
        let table = &self.storage.table;
        let mut page = table.page_by(cursor, PAGE, end, |_| true, select);
        // The cursor names the last key that was visited, and the caller may have no right to keys outside the prefix.
        // Such a page therefore goes on to its next key, or to the end of the stripe.
        while let Some(next) = &page.next
            && next.after.as_ref().is_some_and(|key| !is_covered(key))
        {
            let rest = table.page_by(next, 1, next.stripe + 1, |_| true, select);
            page.entries.extend(rest.entries);
            page.pending.extend(rest.pending);
            page.next = rest.next;
        }
        match range.snapshot {
            Some(id) => {
                let is_wanted = |key: &[u8]| span.contains(key) && is_covered(key);
                self.turn_back(&mut page, id, cursor, is_wanted)?;
            }
            None => self.make_visible(&mut page.entries, &mut page.pending)?,
        }
        self.check_page(placement_id, &page.pending)?;
        let listed = self.listed(page.entries, range, with_values, MAX_VALUE)?;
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
        let listed = self.listed(page.entries, range, with_values, max_flat)?;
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
        let Ok(max_keys @ 1..) = usize::try_from(limit) else {
            let reason = format!("the page limit is {limit}; it must be at least 1");
            return Err(RefusalKind::Invalid.because(reason).into());
        };
        let routing = self.settled_in(placement_id)?;
        let is_busy = self.throttle.is_busy(Instant::now());
        let max_bytes = if is_busy { SMALL_PAGE } else { PAGE };
        let select = |row: &Row<'_>| size_if_primary(&routing, row, with_values);
        let table = &self.storage.table;
        let mut page = table.sorted_page(span_of(range), (max_keys, max_bytes), select);
        match range.snapshot {
            Some(id) => self.turn_back_sorted(&mut page, id, span_of(range), max_keys)?,
            None => self.make_visible(&mut page.entries, &mut page.pending)?,
        }
        self.check_page(placement_id, &page.pending)?;
        let listed = self.listed(page.entries, range, with_values, MAX_VALUE)?;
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
            let room = (self.storage.limits.memory / 4).min(table.bytes() + SPARE_ROOM);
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

    /// Turns a page that begins at `cursor` into that page of a snapshot. The page may then end earlier.
    fn turn_back(
        &self,
        page: &mut Page<Listed>,
        snapshot: i64,
        cursor: &Cursor,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<(), String> {
        let is_within = |next: &Option<Cursor>, key: Key<'_>| {
            next.as_ref()
                .is_none_or(|next| (stripe_of(key), Some(key)) <= next.place())
        };
        // The table has been read first, and an entry is kept before it leaves the table.
        let (mut kept, mut bytes) = (BTreeMap::new(), 0);
        self.storage
            .snapshots
            .visit(snapshot, cursor, |key, entry| {
                if !is_within(&page.next, key) {
                    return false;
                }
                if is_wanted(key.bytes) {
                    kept.insert(key.bytes.to_vec(), Listed::from(entry.clone()));
                    bytes += key.bytes.len() + entry.size() + OVERHEAD;
                    if bytes >= PAGE {
                        let (stripe, after) = (stripe_of(key), Some(key.bytes.to_vec()));
                        page.next = Some(Cursor { stripe, after });
                    }
                }
                true
            })?;
        // The table returns its entries in ring order. Sorting hashes every key, so do it only if kept ones are added.
        let (entries, has_kept) = (&mut page.entries, !kept.is_empty());
        entries.truncate(entries.partition_point(|(key, _)| is_within(&page.next, Key::new(key))));
        self.restore(kept, entries, &mut page.pending)?;
        if has_kept {
            entries.sort_by_cached_key(|(key, _)| (Key::new(key).point, key.clone()));
        }
        let count = fitting_into_page(&page.entries);
        if count < page.entries.len() {
            page.entries.truncate(count);
            let last = &page.entries[count - 1].0;
            let (stripe, after) = (stripe_of(Key::new(last)), Some(last.clone()));
            page.next = Some(Cursor { stripe, after });
        }
        Ok(())
    }

    /// Works like [`turn_back`](Scanner::turn_back) for a page of `span` in byte order, with up to `max_keys` keys.
    fn turn_back_sorted(
        &self,
        page: &mut SortedPage,
        snapshot: i64,
        span: Span<'_>,
        max_keys: usize,
    ) -> Result<(), String> {
        let is_within =
            |next: &Option<Vec<u8>>, key: &[u8]| next.as_deref().is_none_or(|next| key < next);
        let (mut kept, mut bytes) = (BTreeMap::new(), 0);
        let first = span.first.max(span.prefix);
        self.storage
            .snapshots
            .visit_sorted(snapshot, first, |key, entry| {
                if !span.contains(key) || !is_within(&page.next, key) {
                    return false;
                }
                if is_listed(key, span.prefix) {
                    if bytes >= PAGE {
                        page.next = Some(key.to_vec());
                        return false;
                    }
                    kept.insert(key.to_vec(), Listed::from(entry.clone()));
                    bytes += key.len() + entry.size() + OVERHEAD;
                }
                true
            })?;
        page.entries.retain(|(key, _)| is_within(&page.next, key));
        self.restore(kept, &mut page.entries, &mut page.pending)?;
        page.entries.sort_by(|(one, _), (other, _)| one.cmp(other));
        let count = fitting_into_page(&page.entries).min(max_keys);
        if let Some((key, _)) = page.entries.drain(count..).next() {
            page.next = Some(key);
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

    /// Encodes the entries of a page. A failure is not a refusal, because asking again would not help.
    fn listed(
        &self,
        entries: Vec<(Vec<u8>, Listed)>,
        range: &KeyRange,
        with_values: bool,
        max_flat: usize,
    ) -> Result<Vec<ListedKey>, String> {
        let mut listed = Vec::with_capacity(entries.len());
        for (key, entry) in entries {
            let value = match entry.value.filter(|_| with_values) {
                Some(link) if entry.value_len > max_flat && range.accepts_links == Some(true) => {
                    Some(link)
                }
                value => value
                    .map(|value| to_flat(value, max_flat))
                    .transpose()
                    .map_err(|why| format!("cannot list the value of {}: {why}", Key::new(&key)))?,
            };
            listed.push(ListedKey {
                key,
                bytes: entry.value_len as i64,
                version: entry.version,
                expires_at: entry.expires_at.map(|time| self.view.node.date_of(time)),
                value: value.map(|value| value.to_vec()),
            });
        }
        Ok(listed)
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

/// Returns true if a scan of `prefix` covers the key. A scan without a prefix is how dumps read all databases.
fn is_scanned(key: &[u8], prefix: &[u8]) -> bool {
    prefix.is_empty() || is_listed(key, prefix)
}

/// Returns how many of the entries fit into a page. The kept entries can be as large again as a page of the table.
fn fitting_into_page(entries: &[(Vec<u8>, Listed)]) -> usize {
    let sizes = entries
        .iter()
        .map(|(key, entry)| key.len() + entry.value_len + OVERHEAD);
    fitting(sizes, PAGE)
}

fn span_of(range: &KeyRange) -> Span<'_> {
    Span {
        prefix: range.prefix.as_deref().unwrap_or_default(),
        first: range.first.as_deref().unwrap_or_default(),
        limit: range.limit.as_deref(),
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
