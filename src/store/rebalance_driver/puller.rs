//! `Puller`: copies the keys of which this node has become a replica from the nodes that hold them.
//!
//! A node may already have many of the keys, from its data directory or from before a network partition. It
//! then sends digests of its keys with each request, and the source skips the buckets whose digests match.
//! The digests of one request cover as many buckets as it takes to fill them, so the number of requests depends
//! on the amount of data: one for about 8,000 keys, and one for each page of changed keys.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use log::{debug, info};

use crate::base::error::Error;
use crate::base::parallel::parallel_map;
use crate::base::plural::counted;
use crate::diststore::TStoreSyncClient;
use crate::protocol::placement::{Key, ProcessId};
use crate::protocol::scan::pages::yield_to_clients;
use crate::protocol::stripes::STRIPES;
use crate::protocol::transactions::has_links;
use crate::store::cluster::peers::Peers;
use crate::store::cluster::throttle::Throttle;
use crate::store::cluster::view::View;
use crate::store::dedup::deduplicator::Deduplicator;
use crate::store::durable::committer::Receipt;
use crate::store::large_values::{LargeValues, Missing, PATIENCE};
use crate::store::peer_wire::from_page;
use crate::store::rebalance::Pull;
use crate::store::storage::Storage;
use crate::store::storage::recovered::Digested;
use crate::store::table::{BUCKETS, DIGESTED_ROWS, Page};
use crate::sys::{Instant, processor_time};

/// The pause before a page is requested again after the disk had no space for it.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(2);

/// The maximum number of sources that are called at the same time.
const PARALLEL: usize = 8;

/// The minimum size of the local data, in bytes, for which digests are compared. Less data is simply copied
/// again, which takes no more calls.
const MIN_COMPARED: usize = 32 * 1024;

/// The receiving side of a key transfer. Threads share one instance.
pub(crate) struct Puller {
    view: Arc<View>,
    peers: Arc<Peers>,
    storage: Arc<Storage>,
    throttle: Arc<Throttle>,
    dedup: Arc<Deduplicator>,
    large_values: Arc<LargeValues>,
    /// The number of keys received in the current rebalance.
    pub received: AtomicU64,
    /// Whether the source of the last page reported that it is busy serving clients.
    source_is_busy: AtomicBool,
    /// A delay before each page, in milliseconds. Tests set it so that they can observe a rebalance in
    /// progress.
    #[cfg(feature = "testing")]
    pub page_delay: AtomicU64,
}

impl Puller {
    pub fn new(
        view: &Arc<View>,
        peers: &Arc<Peers>,
        storage: &Arc<Storage>,
        throttle: &Arc<Throttle>,
        dedup: &Arc<Deduplicator>,
        large_values: &Arc<LargeValues>,
    ) -> Puller {
        Puller {
            view: view.clone(),
            peers: peers.clone(),
            storage: storage.clone(),
            throttle: throttle.clone(),
            dedup: dedup.clone(),
            large_values: large_values.clone(),
            received: AtomicU64::default(),
            source_is_busy: AtomicBool::default(),
            #[cfg(feature = "testing")]
            page_delay: AtomicU64::default(),
        }
    }

    /// Copies keys from each source until that source has sent everything or is not ready.
    ///
    /// The sources are normally called in parallel. While the nodes are busy serving clients, pages are
    /// copied one at a time, with a pause after each page.
    pub fn pull_from(&self, sources: &[ProcessId]) {
        let slowly = self.should_pull_slowly();
        let parallel = if slowly { 1 } else { PARALLEL };
        parallel_map(sources, parallel, |source| {
            let mut before = processor_time();
            // If the load changes, this call returns, and the caller starts again at the appropriate speed.
            while self.should_pull_slowly() == slowly && self.pull_page(source) {
                if slowly {
                    yield_to_clients(before);
                    before = processor_time();
                }
            }
        });
    }

    /// Logs how many keys were received in the rebalance that has just ended, and resets the count.
    pub fn log_received(&self) {
        let received = self.received.swap(0, Relaxed);
        if received > 0 {
            info!("rebalance: received {}", counted(received, "key"));
        }
    }

    /// Returns true if this node or the source of the last page is busy serving clients.
    fn should_pull_slowly(&self) -> bool {
        self.source_is_busy.load(Relaxed) || self.throttle.is_busy(Instant::now())
    }

    /// Copies one page from `source`. Returns true if the page was applied, so that the caller can request
    /// the next page at once.
    fn pull_page(&self, source: &ProcessId) -> bool {
        // The attempt id and the cursor are read under one lock, so that they belong to the same attempt.
        let (attempt_id, pull) = {
            let rebalance = self.view.rebalance();
            let mut pulls = rebalance.pulls().into_iter();
            (
                rebalance.attempt_id(),
                pulls.find(|(node, _)| node == source),
            )
        };
        let Some((_, mut pull)) = pull else {
            return false;
        };
        if self.view.is_stopped() {
            return false;
        }
        let digested = self.add_digests(source, &mut pull);
        #[cfg(feature = "testing")]
        crate::sys::thread::sleep(Duration::from_millis(self.page_delay.load(Relaxed)));
        let page = self
            .peers
            .pull(source, |client| client.pull((&pull).into()));
        let page = page.map_err(|e| e.to_string());
        if let Ok(page) = &page {
            let is_busy = page.busy.unwrap_or(false);
            self.source_is_busy.store(is_busy, Relaxed);
        }
        match page.and_then(from_page) {
            // The cursor does not advance, so the same page is requested again when there may be space.
            Ok(page) if !self.storage.has_room_for(&page) => {
                self.view.rest(FULL_DISK_PAUSE);
                false
            }
            Ok(mut page) => {
                if !self.add_contents(&mut page, source, attempt_id) {
                    self.view.pause();
                    return false;
                }
                self.throttle.record_page(&page);
                self.received.fetch_add(page.entries.len() as u64, Relaxed);
                if !self.restore_matching_buckets(digested, &omitted_buckets(&pull, &page)) {
                    return false;
                }
                if !self
                    .view
                    .rebalance()
                    .attempt
                    .begin_storing(attempt_id, source)
                {
                    return false;
                }
                let mut last_receipt = Receipt::default();
                for (key, entry) in page.entries {
                    let key = Key::new(&key);
                    debug!("received {key}");
                    self.dedup.on_missed(key, entry.version);
                    last_receipt = self.storage.keep(key, entry).max(last_receipt);
                }
                self.view.rebalance().attempt.end_storing(source);
                // The page must be on disk before it counts as copied. Once this node is synced, the former
                // replicas may drop the keys, and a power failure would then lose them.
                if !self.storage.disk().wait(last_receipt) {
                    return false;
                }
                // The results of recent writes must move with their keys. Otherwise this node would execute
                // a client's retry a second time.
                let is_last_page = page.next.is_none();
                pull.range_digests = None;
                if is_last_page && !self.dedup.pull_writes(source, &pull) {
                    return false;
                }
                self.view.rebalance().pulled(attempt_id, source, page.next);
                true
            }
            Err(e) => {
                debug!("could not copy keys from {} yet: {e}", source.location);
                self.view.pause();
                false
            }
        }
    }

    /// Waits until the large values of a page have been copied. Returns false if that fails, or if the attempt ends.
    fn add_contents(&self, page: &mut Page, source: &ProcessId, attempt_id: u64) -> bool {
        let is_wanted =
            || self.view.rebalance().attempt_id() == attempt_id && !self.view.is_stopped();
        for (key, entry) in page
            .entries
            .iter_mut()
            .filter(|(_, entry)| has_links(entry))
        {
            let key = Key::new(key);
            loop {
                // A write may have brought a later version, which replaces this one in the same way as any other value.
                if let Some(held) = self
                    .storage
                    .table
                    .look_up(key)
                    .filter(|it| it.entry.version > entry.version && it.is_committed)
                {
                    self.dedup.on_missed(key, entry.version);
                    *entry = held.entry;
                    break;
                }
                let deadline = Instant::now() + PATIENCE;
                match self
                    .large_values
                    .complete_entry(key, entry, Some(&source.location), deadline)
                {
                    Ok(()) => break,
                    Err(Missing::OnItsWay) if is_wanted() => self.view.pause(),
                    Err(_) => return false,
                }
            }
        }
        true
    }

    /// Adds digests of the keys that this node already has to `pull`, if there are enough to be worth
    /// comparing. Returns the recovered entries among them.
    fn add_digests(&self, source: &ProcessId, pull: &mut Pull) -> Digested {
        let recovered = self.storage.recovered.load_full();
        let (offers_all, shared) = {
            let rebalance = self.view.rebalance();
            (rebalance.offers_all, rebalance.shared_keys(source))
        };
        // Only a node that has restarted from its disk or has rejoined can have many of the keys.
        let table = &self.storage.table;
        let bytes = match &recovered {
            Some(recovered) => recovered.totals.bytes.max(table.bytes()),
            None if offers_all => table.bytes(),
            None => 0,
        };
        let Some(shared) = shared else {
            return Digested::default();
        };
        if bytes < MIN_COMPARED {
            return Digested::default();
        }
        let buckets = pull.cursor.bucket()..STRIPES * BUCKETS;
        let is_shared = |point| shared.include(Key { bytes: b"", point });
        let (digests, digested) = match recovered {
            Some(recovered) => recovered.digests(table, buckets, DIGESTED_ROWS, is_shared),
            None => (
                table.digests_within(buckets, DIGESTED_ROWS, |key| is_shared(key.point)),
                Digested::default(),
            ),
        };
        pull.range_digests = Some(digests);
        digested
    }

    /// Loads the recovered entries of the buckets in `same` into the table. The source has not sent these
    /// buckets because their digests matched, so the keys would otherwise be missing. Returns false if the disk
    /// cannot be read, in which case the store shuts down.
    fn restore_matching_buckets(&self, digested: Digested, same: &BTreeSet<usize>) -> bool {
        let Some(recovered) = self.storage.recovered.load_full() else {
            return true;
        };
        let restored = recovered.restore_digested(&self.storage, digested, same);
        if let Err(e) = &restored {
            self.view
                .fail(Error::Data(format!("cannot load the data directory: {e}")));
        }
        restored.is_ok()
    }
}

/// Returns the buckets that the source left out of `page`, counted from the start of the table.
fn omitted_buckets(pull: &Pull, page: &Page) -> BTreeSet<usize> {
    let Some(sent) = &pull.range_digests else {
        return BTreeSet::new();
    };
    let mut omitted: BTreeSet<usize> = page.same.iter().copied().collect();
    // A faulty source could name a bucket that was not compared, or one that does not exist.
    omitted.retain(|bucket| sent.buckets.contains_key(bucket));
    omitted
}
