//! Finds the expired values that nobody reads, so that their memory is freed.
//!
//! A member only reports what it finds. The leader judges each key again, by its frame's time and its tail.

use std::time::Duration;

use super::request::Request;
use crate::base::shutdown::Shutdown;
use crate::store::log::{Language, Log};
use crate::store::table::{Cursor, Row, STRIPES};
use crate::sys::Instant;

/// The most bytes of keys in one request.
const BATCH_BYTES: usize = 64 << 10;

/// A sweep pauses for at least this long after a page in which it has found nothing.
const PAUSE: Duration = Duration::from_millis(100);

/// It also pauses for this multiple of the time that the page has taken, which limits its share of a processor.
const REST_FACTOR: u32 = 20;

/// Sweeps the table again and again until `stopped` is requested. Every member has every key, so only the leader does.
pub(crate) fn sweep(log: &Log, stopped: &Shutdown) {
    let (local, mut cursor, mut pause) = (&log.local, Cursor::default(), PAUSE);
    while !stopped.wait_for(pause) {
        pause = PAUSE;
        if !local.table.has_expiring() || !log.is_leader() {
            continue;
        }
        let (began, now) = (Instant::now(), local.date());
        let select = |row: &Row<'_>| (row.expires_at()? <= now).then(|| row.key().bytes.len() + 1);
        let page = local
            .table
            .page_by(&cursor, BATCH_BYTES, STRIPES, |_| true, select);
        let (time, has_more) = (began.elapsed(), page.next.is_some());
        cursor = page.next.unwrap_or_default();
        let keys = Vec::from_iter(page.entries.into_iter().map(|(key, _)| key.into()));
        // After a failure, the next sweep finds the same keys.
        let has_deleted = !keys.is_empty()
            && log
                .call(Language::Keys, Request::Expire(keys).body())
                .is_ok();
        pause = if has_deleted && has_more {
            time
        } else {
            PAUSE.max(time * REST_FACTOR)
        };
    }
}
