//! Builds the pages of a scan from a table and a snapshot.

use std::collections::BTreeMap;

use crate::base::batches::fitting;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::{KeyRange, ListedKey};
use crate::node::Node;
use crate::protocol::collections::to_flat;
use crate::protocol::databases::is_listed;
use crate::protocol::placement::Key;
use crate::protocol::scan::pages::{OVERHEAD, PAGE};
use crate::protocol::stripes::{Cursor, stripe_of};
use crate::store::storage::snapshots::Snapshots;
use crate::store::table::{Listed, Page, Row, SortedPage, Span, Table};

type Kept = BTreeMap<Vec<u8>, Listed>;

/// Replaces the entries of a page by those that a snapshot has kept for its keys. It also gets the pending writes.
pub(crate) trait Restore:
    FnOnce(Kept, &mut Vec<(Vec<u8>, Listed)>, &mut Vec<(Vec<u8>, i64)>) -> Result<(), String>
{
}

impl<F: FnOnce(Kept, &mut Vec<(Vec<u8>, Listed)>, &mut Vec<(Vec<u8>, i64)>) -> Result<(), String>>
    Restore for F
{
}

pub(crate) fn page_limit(limit: i32) -> Result<usize, StoreError> {
    match usize::try_from(limit) {
        Ok(max_keys @ 1..) => Ok(max_keys),
        _ => Err(RefusalKind::Invalid
            .because(format!("the page limit is {limit}; it must be at least 1"))),
    }
}

/// Returns the selected rows of a scan of `prefix`, from a cursor up to a stripe.
pub(crate) fn page_within(
    table: &Table,
    (cursor, end): (&Cursor, usize),
    prefix: &[u8],
    select: impl Fn(&Row<'_>) -> Option<usize>,
) -> Page<Listed> {
    let mut page = table.page_by(cursor, PAGE, end, |_| true, &select);
    // The cursor names the last key that was visited, and the caller may have no right to keys outside the prefix.
    // Such a page therefore goes on to its next key, or to the end of the stripe.
    while let Some(next) = &page.next
        && next
            .after
            .as_ref()
            .is_some_and(|key| !is_scanned(key, prefix))
    {
        let rest = table.page_by(next, 1, next.stripe + 1, |_| true, &select);
        page.entries.extend(rest.entries);
        page.pending.extend(rest.pending);
        page.next = rest.next;
    }
    page
}

/// Turns a page that begins at `cursor` into that page of a snapshot. The page may then end earlier.
pub(crate) fn turn_back(
    (snapshots, snapshot): (&Snapshots, i64),
    page: &mut Page<Listed>,
    cursor: &Cursor,
    is_wanted: impl Fn(&[u8]) -> bool,
    restore: impl Restore,
) -> Result<(), String> {
    let is_within = |next: &Option<Cursor>, key: Key<'_>| {
        next.as_ref()
            .is_none_or(|next| (stripe_of(key), Some(key)) <= next.place())
    };
    // The table has been read first, and an entry is kept before it leaves the table.
    let (mut kept, mut bytes) = (BTreeMap::new(), 0);
    snapshots.visit(snapshot, cursor, |key, entry| {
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
    restore(kept, entries, &mut page.pending)?;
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

/// Works like [`turn_back`] for a page of `span` in byte order, with up to `max_keys` keys.
pub(crate) fn turn_back_sorted(
    (snapshots, snapshot): (&Snapshots, i64),
    page: &mut SortedPage,
    (span, max_keys): (Span<'_>, usize),
    restore: impl Restore,
) -> Result<(), String> {
    let is_within =
        |next: &Option<Vec<u8>>, key: &[u8]| next.as_deref().is_none_or(|next| key < next);
    let (mut kept, mut bytes) = (BTreeMap::new(), 0);
    let first = span.first.max(span.prefix);
    snapshots.visit_sorted(snapshot, first, |key, entry| {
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
    restore(kept, &mut page.entries, &mut page.pending)?;
    page.entries.sort_by(|(one, _), (other, _)| one.cmp(other));
    let count = fitting_into_page(&page.entries).min(max_keys);
    if let Some((key, _)) = page.entries.drain(count..).next() {
        page.next = Some(key);
    }
    Ok(())
}

/// Encodes the entries of a page, with their values if there is a limit for flat ones. A failure is not a refusal,
/// because asking again would not help.
pub(crate) fn listed(
    node: &Node,
    entries: Vec<(Vec<u8>, Listed)>,
    range: &KeyRange,
    max_flat: Option<usize>,
) -> Result<Vec<ListedKey>, String> {
    let (with_values, max_flat) = (max_flat.is_some(), max_flat.unwrap_or(0));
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
            expires_at: entry.expires_at.map(|time| node.date_of(time)),
            value: value.map(|value| value.to_vec()),
        });
    }
    Ok(listed)
}

/// Returns true if a scan of `prefix` covers the key. A scan without a prefix is how dumps read all databases.
pub(crate) fn is_scanned(key: &[u8], prefix: &[u8]) -> bool {
    prefix.is_empty() || is_listed(key, prefix)
}

/// Returns how many of the entries fit into a page. The kept entries can be as large again as a page of the table.
fn fitting_into_page(entries: &[(Vec<u8>, Listed)]) -> usize {
    let sizes = entries
        .iter()
        .map(|(key, entry)| key.len() + entry.value_len + OVERHEAD);
    fitting(sizes, PAGE)
}

pub(crate) fn span_of(range: &KeyRange) -> Span<'_> {
    Span {
        prefix: range.prefix.as_deref().unwrap_or_default(),
        first: range.first.as_deref().unwrap_or_default(),
        limit: range.limit.as_deref(),
    }
}
