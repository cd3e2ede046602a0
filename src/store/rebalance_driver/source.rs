//! `PageSource`: sends pages of this node's keys to a node that pulls them.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::diststore as wire;
use crate::protocol::placement::Key;
use crate::protocol::scan::pages::{PAGE, SMALL_PAGE};
use crate::protocol::stripes::STRIPES;
use crate::store::cluster::throttle::Throttle;
use crate::store::cluster::view::View;
use crate::store::large_values::Term;
use crate::store::rebalance::Pull;
use crate::store::replica_reads::Lookup;
use crate::store::storage::Storage;
use crate::store::table::{BUCKETS, bucket_at};
use crate::sys::Instant;

/// The sending side of a key transfer. Threads share one instance.
pub(crate) struct PageSource {
    view: Arc<View>,
    storage: Arc<Storage>,
    throttle: Arc<Throttle>,
    lookup: Arc<Lookup>,
    /// The number of keys sent to other nodes.
    pub sent: AtomicU64,
}

impl PageSource {
    pub fn new(
        view: &Arc<View>,
        storage: &Arc<Storage>,
        throttle: &Arc<Throttle>,
        lookup: &Arc<Lookup>,
    ) -> PageSource {
        PageSource {
            view: view.clone(),
            storage: storage.clone(),
            throttle: throttle.clone(),
            lookup: lookup.clone(),
            sent: AtomicU64::default(),
        }
    }

    /// Returns the next page of the keys that the puller needs, or None if this node is not ready to send it.
    pub fn page_for(&self, pull: &Pull) -> Option<wire::Page> {
        let routing = self.view.routing().clone();
        let (filter, shared) = {
            let rebalance = self.view.rebalance();
            let shared = rebalance.shared_keys(&pull.puller);
            (rebalance.transfer_filter(pull)?, shared)
        };
        let is_shared = |key: Key<'_>| shared.as_ref().is_some_and(|keys| keys.include(key));
        let (mut same, mut end) = (Vec::new(), STRIPES * BUCKETS);
        if let Some(theirs) = &pull.range_digests {
            let buckets = pull.cursor.bucket()..theirs.end;
            let own = self.storage.table.digests(buckets, is_shared);
            same = own.matching(theirs);
            // Keys beyond the compared buckets would all be sent, although the puller may have them.
            end = own.end;
        }
        let has_same = |key: Key<'_>| same.binary_search(&bucket_at(key.point)).is_ok();
        let includes = |key: Key<'_>| filter.includes(key) && !(has_same(key) && is_shared(key));
        let may_include = |points| filter.may_include_points(points);
        let is_busy = self.throttle.is_busy(Instant::now());
        let max_bytes = if is_busy { SMALL_PAGE } else { PAGE };
        let mut page = self.storage.table.page_until_bucket(
            &pull.cursor,
            max_bytes,
            end,
            may_include,
            includes,
        );
        // If this node was isolated before or during the scan, the other members may have continued without
        // it, and the page may be stale. The page must not contain pending writes either, because the puller
        // would treat them as committed although they may still be rolled back.
        if !self.view.is_current(&routing) || !self.lookup.are_committed(&page.pending) {
            return None;
        }
        for (key, entry) in &page.entries {
            if let Some(value) = &entry.value {
                self.lookup.large_values.lend(key, value, Term::Copy);
            }
        }
        self.throttle.record_page(&page);
        self.sent.fetch_add(page.entries.len() as u64, Relaxed);
        page.same = same;
        Some(wire::Page {
            busy: Some(is_busy),
            ..page.into()
        })
    }
}
