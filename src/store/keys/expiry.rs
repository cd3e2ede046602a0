//! Finds the expired values that nobody reads, so that their memory is freed.
//!
//! A member only reports what it finds. The leader judges each key again, by its frame's time and its tail.

use std::time::Duration;

use super::request::Request;
use crate::protocol::ranges::Ranges;
use crate::store::log::{Language, Log};
use crate::store::table::{Cursor, Row, STRIPES};
use crate::sys::Instant;

/// The most bytes of keys in one request.
const BATCH_BYTES: usize = 64 << 10;

/// A sweep pauses for at least this long after a page in which it has found nothing.
const PAUSE: Duration = Duration::from_millis(100);

/// It also pauses for this multiple of the time that the page has taken, which limits its share of a processor.
const REST_FACTOR: u32 = 20;

/// Sweeps the table again and again until the log stops. Each range is swept by the first of its holders.
/// `tidy` is called before each round.
pub(crate) fn sweep(log: &Log, tidy: impl Fn()) {
    let (local, mut cursor, mut pause) = (&log.local, Cursor::default(), PAUSE);
    while !log.stopped.wait_for(pause) {
        pause = PAUSE;
        tidy();
        let Some(epoch) = local.epoch().filter(|_| local.table.has_expiring()) else {
            continue;
        };
        // A node that is short of memory cannot wait for the others.
        let is_tight = local.memory.is_tight(local.table.usage());
        let earlier =
            epoch
                .layout
                .shares
                .iter()
                .take(if is_tight { 0 } else { epoch.seat.unwrap_or(0) });
        let own = &epoch.held - &Ranges::from_iter(earlier.map(|share| &share.held));
        if own.is_empty() {
            continue;
        }
        let (began, now) = (Instant::now(), local.clock());
        let select = |row: &Row<'_>| {
            let is_due = row.expires_at()? <= now && own.contains(row.key().point);
            is_due.then(|| row.key().bytes.len() + 1)
        };
        let page = local
            .table
            .page_by(&cursor, BATCH_BYTES, STRIPES, |_| true, select);
        let (time, has_more) = (began.elapsed(), page.next.is_some());
        cursor = page.next.unwrap_or_default();
        let keys = Vec::from_iter(page.entries.into_iter().map(|(key, _)| key.into()));
        // After a failure, the next sweep finds the same keys.
        let has_deleted = !keys.is_empty()
            && log
                .call(Language::Upkeep, Request::Expire(keys).body())
                .is_ok();
        pause = if has_deleted && (has_more || is_tight) {
            time
        } else {
            PAUSE.max(time * REST_FACTOR)
        };
    }
}
