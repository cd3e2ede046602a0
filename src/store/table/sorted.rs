//! Reads a table in the order of its keys, at a cost that depends on the page and not on the table.
//!
//! Each stripe has its own index by key, so that writes of different stripes share no lock. A page is a merge of
//! all stripes, which is done in rounds. A round reads a few rows from each stripe. The smallest key that it has
//! left unread in any stripe is its *horizon*. All keys before the horizon have been seen, so the round returns
//! them, and the next round starts at the horizon. Every key is thus returned by exactly one round.

use super::pages::scan_limit;
use super::row::Row;
use super::stripe::Stripe;
use super::{LOCKED_SCAN, Table};
use crate::protocol::databases::{AFTER_MARKER, MARKER};
use crate::protocol::stripes::STRIPES;
use crate::protocol::versions::{Entry, Value};

/// The number of rows that the first round reads from each stripe. That is enough for a few hundred keys. Each
/// further round reads twice as many, until it reads [`LARGE_ROUND`] rows in all.
const FIRST_PER_STRIPE: usize = 4;

/// Limits the rows that the last round of a page reads in vain.
const LARGE_ROUND: usize = 4_096;

/// The keys that start with `prefix`, from `first` (inclusive) up to `limit` (exclusive).
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Span<'a> {
    pub prefix: &'a [u8],
    pub first: &'a [u8],
    pub limit: Option<&'a [u8]>,
}

impl Span<'_> {
    pub fn contains(&self, key: &[u8]) -> bool {
        let is_before_limit = self.limit.is_none_or(|limit| key < limit);
        key.starts_with(self.prefix) && key >= self.first && is_before_limit
    }
}

/// Entries in the order of their keys.
#[derive(Debug, Default)]
pub(crate) struct SortedPage {
    pub entries: Vec<(Vec<u8>, Entry)>,
    /// The keys and versions of the entries that are still pending.
    pub pending: Vec<(Vec<u8>, i64)>,
    /// The first key that the page does not cover, or `None` if it covers the rest of the span.
    pub next: Option<Vec<u8>>,
}

/// A row that a round has selected.
struct Selected {
    /// The key with its value. Unlike a copy of the key, this is cheap for a long key too.
    pair: Value,
    version: i64,
    is_tombstone: bool,
    is_committed: bool,
    /// The number of bytes that the row adds to the page.
    size: usize,
}

/// The rows that one round has selected, in the order of their keys.
struct Round {
    rows: Vec<Selected>,
    horizon: Option<Vec<u8>>,
    scanned: usize,
}

impl Table {
    /// Returns the first rows in `span` that `select` chooses, among the values and the pending deletions.
    /// `select` returns how many bytes the row adds to the page. It must be quick, because it runs while a stripe
    /// is locked.
    ///
    /// The page ends when it has `max_keys` rows or `max_bytes` bytes, which must both be positive. It also ends
    /// after too many rows have been scanned, so it can be empty without being the last page.
    pub(crate) fn sorted_page(
        &self,
        span: Span<'_>,
        (max_keys, max_bytes): (usize, usize),
        select: impl Fn(&Row<'_>) -> Option<usize>,
    ) -> SortedPage {
        let mut page = SortedPage::default();
        let (mut bytes, mut scanned, mut per_stripe) = (0, 0, FIRST_PER_STRIPE);
        let is_full =
            |page: &SortedPage, bytes| page.entries.len() >= max_keys || bytes >= max_bytes;
        loop {
            let first = page.next.as_deref().unwrap_or(span.first.max(span.prefix));
            let round = self.round(Span { first, ..span }, per_stripe, &select);
            for row in round.rows {
                if is_full(&page, bytes) {
                    page.next = Some(row.pair.key().to_vec());
                    return page;
                }
                bytes += row.size;
                page.push(row);
            }
            page.next = round.horizon;
            scanned += round.scanned;
            if page.next.is_none() || is_full(&page, bytes) || scanned >= scan_limit(max_keys) {
                return page;
            }
            if round.scanned < LARGE_ROUND {
                per_stripe = (2 * per_stripe).min(LOCKED_SCAN);
            }
        }
    }

    /// Reads up to `per_stripe` rows from each stripe. `span.first` must not be smaller than `span.prefix`.
    fn round(
        &self,
        span: Span<'_>,
        per_stripe: usize,
        select: impl Fn(&Row<'_>) -> Option<usize>,
    ) -> Round {
        let (mut rows, mut scanned) = (Vec::new(), 0);
        let mut horizon: Option<Vec<u8>> = None;
        for number in 0..STRIPES {
            let stripe = self.stripe(number);
            for (nth, row) in listed_rows(&stripe, span).enumerate() {
                let key = row.key().bytes;
                if !span.contains(key) || horizon.as_deref().is_some_and(|end| key >= end) {
                    break;
                }
                if nth == per_stripe {
                    horizon = Some(key.to_vec());
                    break;
                }
                scanned += 1;
                if let Some(size) = select(&row) {
                    rows.push(Selected {
                        pair: row.pair(),
                        version: row.version,
                        is_tombstone: row.is_tombstone,
                        is_committed: row.is_committed(),
                        size,
                    });
                }
            }
        }
        // The first stripes were read before the horizon had moved to its final place.
        if let Some(horizon) = horizon.as_deref() {
            rows.retain(|row| row.pair.key() < horizon);
        }
        rows.sort_unstable_by(|one, other| one.pair.key().cmp(other.pair.key()));
        Round {
            rows,
            horizon,
            scanned,
        }
    }
}

/// Returns the rows from the start of `span` on, ordered by key. In database 0, it jumps over the other databases.
fn listed_rows<'a>(stripe: &'a Stripe, span: Span<'a>) -> impl Iterator<Item = Row<'a>> {
    let mut rows = stripe.by_key_from(span.first);
    std::iter::from_fn(move || {
        let row = rows.next()?;
        if span.prefix.starts_with(MARKER) || !row.key().bytes.starts_with(MARKER) {
            return Some(row);
        }
        rows = stripe.by_key_from(AFTER_MARKER);
        rows.next()
    })
}

impl SortedPage {
    fn push(&mut self, row: Selected) {
        let (key, version) = (row.pair.key().to_vec(), row.version);
        if !row.is_committed {
            self.pending.push((key.clone(), version));
        }
        let value = (!row.is_tombstone).then_some(row.pair);
        self.entries.push((key, Entry { version, value }));
    }
}
