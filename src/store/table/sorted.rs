//! Reads a table in the order of its keys, at a cost that depends on the page and not on the table.
//!
//! Each stripe has its own index by key, so that writes of different stripes share no lock. A page is a merge of
//! all stripes, which is done in rounds. A round reads a few rows from each stripe. The smallest key that it has
//! left unread in any stripe is its *horizon*. All keys before the horizon have been seen, so the round returns
//! them, and the next round starts at the horizon. Every key is thus returned by exactly one round.

use super::pages::{Listed, scan_limit};
use super::row::Row;
use super::stripe::Stripe;
use super::{LOCKED_SCAN, Table};
use crate::protocol::databases::{AFTER_MARKER, MARKER};
use crate::protocol::stripes::STRIPES;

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
    pub entries: Vec<(Vec<u8>, Listed)>,
    /// The keys and versions of the entries that are still pending.
    pub pending: Vec<(Vec<u8>, i64)>,
    /// The first key that the page does not cover, or `None` if it covers the rest of the span.
    pub next: Option<Vec<u8>>,
}

/// A row that a round has selected.
struct Selected {
    key: Vec<u8>,
    listed: Listed,
    is_committed: bool,
    /// The number of bytes that the row adds to the page.
    size: usize,
}

/// The rows that one round has selected, in the order of their keys.
#[derive(Default)]
struct Round {
    rows: Vec<Selected>,
    /// The total size of `rows`.
    bytes: usize,
    horizon: Option<Vec<u8>>,
    scanned: usize,
}

impl Round {
    /// Sorts the rows, moves the horizon to where they reach `max_bytes`, and drops the rows beyond the horizon.
    fn cut(&mut self, max_bytes: usize) {
        // The first stripes were read before the horizon had moved to its present place.
        if let Some(horizon) = &self.horizon {
            self.rows.retain(|row| row.key < *horizon);
        }
        self.rows
            .sort_unstable_by(|one, other| one.key.cmp(&other.key));
        let mut kept = 0;
        self.bytes = 0;
        while kept < self.rows.len() && self.bytes < max_bytes {
            self.bytes += self.rows[kept].size;
            kept += 1;
        }
        if let Some(first_dropped) = self.rows.drain(kept..).next() {
            self.horizon = Some(first_dropped.key);
        }
    }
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
            let round = self.round(Span { first, ..span }, (per_stripe, max_bytes), &select);
            for row in round.rows {
                if is_full(&page, bytes) {
                    page.next = Some(row.key);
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

    /// Reads up to `per_stripe` rows from each stripe, and returns about `max_bytes` of them at most.
    /// `span.first` must not be smaller than `span.prefix`.
    fn round(
        &self,
        span: Span<'_>,
        (per_stripe, max_bytes): (usize, usize),
        select: impl Fn(&Row<'_>) -> Option<usize>,
    ) -> Round {
        let mut round = Round::default();
        for number in 0..STRIPES {
            let (stripe, bytes_before) = (self.stripe(number), round.bytes);
            for (nth, row) in listed_rows(&stripe, span).enumerate() {
                let key = row.key().bytes;
                if !span.contains(key) || round.horizon.as_deref().is_some_and(|end| key >= end) {
                    break;
                }
                if nth == per_stripe || round.bytes - bytes_before >= max_bytes {
                    round.horizon = Some(key.to_vec());
                    break;
                }
                round.scanned += 1;
                if let Some(size) = select(&row) {
                    round.bytes += size;
                    round.rows.push(Selected {
                        key: key.to_vec(),
                        listed: Listed::of(&row, size),
                        is_committed: row.is_committed(),
                        size,
                    });
                }
            }
            drop(stripe);
            // The rows are copies, so a few long rows from each stripe would take the memory of hundreds of pages.
            if round.bytes / 2 > max_bytes {
                round.cut(max_bytes);
            }
        }
        round.cut(max_bytes);
        round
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
        if !row.is_committed {
            self.pending.push((row.key.clone(), row.listed.version));
        }
        self.entries.push((row.key, row.listed));
    }
}
