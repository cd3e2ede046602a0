//! `Puller`: copies the keys that this node has come to own from the nodes that hold them.
//!
//! A node that has keys already, from its disk or from a split, sends digests of them. What the source has
//! too need not travel.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use log::{debug, info};

use crate::diststore::TStoreSyncClient;
use crate::parallel::parallel_map;
use crate::plural::counted;
use crate::store::cluster::peers::Peers;
use crate::store::cluster::throttle::{Throttle, yield_to_clients};
use crate::store::cluster::view::View;
use crate::store::dedup::deduplicator::Deduplicator;
use crate::store::durable::committer::Receipt;
use crate::store::partitions::losses::PartitionLosses;
use crate::store::placement::{Key, NodeId};
use crate::store::rebalance::Pull;
use crate::store::storage::Storage;
use crate::store::table::bucket_of;
use crate::store::wire::from_page;
use crate::sys::{Instant, processor_time};

/// The pause before a page is copied again for which the disk had no room.
const FULL_DISK_PAUSE: Duration = Duration::from_secs(2);

/// Sources that are called at the same time.
const PARALLEL: usize = 8;

/// Fewer bytes than these are copied without a comparison, which takes a call for each stripe.
const MIN_COMPARED: usize = 32 * 1024;

/// The receiving side of a move. Shared by threads.
pub(crate) struct Puller {
    view: Arc<View>,
    peers: Arc<Peers>,
    storage: Arc<Storage>,
    throttle: Arc<Throttle>,
    losses: Arc<PartitionLosses>,
    dedup: Arc<Deduplicator>,
    /// Keys received in the current rebalance.
    pub received: AtomicU64,
    /// The source of the last page reported that its clients keep it busy.
    source_is_busy: AtomicBool,
    /// Tests wait this long before each page, in milliseconds, to see a rebalance in progress.
    #[cfg(feature = "testing")]
    pub page_delay: AtomicU64,
}

impl Puller {
    pub fn new(
        view: &Arc<View>,
        peers: &Arc<Peers>,
        storage: &Arc<Storage>,
        throttle: &Arc<Throttle>,
        losses: &Arc<PartitionLosses>,
        dedup: &Arc<Deduplicator>,
    ) -> Puller {
        Puller {
            view: view.clone(),
            peers: peers.clone(),
            storage: storage.clone(),
            throttle: throttle.clone(),
            losses: losses.clone(),
            dedup: dedup.clone(),
            received: AtomicU64::default(),
            source_is_busy: AtomicBool::default(),
            #[cfg(feature = "testing")]
            page_delay: AtomicU64::default(),
        }
    }

    /// Copies from each source until it has sent all or is not ready: from all in parallel, or
    /// page by page while clients keep nodes busy.
    pub fn pull_from(&self, sources: &[NodeId]) {
        let slowly = self.should_pull_slowly();
        let parallel = if slowly { 1 } else { PARALLEL };
        parallel_map(sources, parallel, |source| {
            let mut before = processor_time();
            while self.should_pull_slowly() == slowly && self.pull_page(source) {
                if slowly {
                    yield_to_clients(before);
                    before = processor_time();
                }
            }
        });
    }

    /// The rebalance is over.
    pub fn log_received(&self) {
        let received = self.received.swap(0, Relaxed);
        if received > 0 {
            info!("rebalance: received {}", counted(received, "key"));
        }
    }

    /// Do clients keep this node or a source busy?
    fn should_pull_slowly(&self) -> bool {
        self.source_is_busy.load(Relaxed) || self.throttle.is_busy(Instant::now())
    }

    /// Copies one page. Is there another one to copy now?
    fn pull_page(&self, source: &NodeId) -> bool {
        let (attempt_id, pull) = {
            let rebalance = self.view.rebalance();
            let mut pulls = rebalance.pulls().into_iter();
            (
                rebalance.attempt_id(),
                pulls.find(|(node, _)| node == source),
            )
        };
        let Some((_, mut pull)) = pull.filter(|_| !self.view.is_stopped()) else {
            return false;
        };
        self.add_digests(source, &mut pull);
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
            Ok(page) if !self.storage.has_room_for(&page) => {
                self.view.rest(FULL_DISK_PAUSE);
                false
            }
            Ok(page) => {
                self.received.fetch_add(page.entries.len() as u64, Relaxed);
                self.take_same(source, pull.cursor.stripe, &page.same);
                let mut last = Receipt::default();
                for (key, entry) in page.entries {
                    let key = Key::new(&key);
                    debug!("received {key}");
                    self.losses.compare(&self.storage.table, key, &entry);
                    self.dedup.on_missed(key, entry.version);
                    last = self.storage.keep(key, entry).max(last);
                }
                let is_last = page.next.is_none();
                if !self.storage.disk().wait(last)
                    || (is_last && !self.dedup.pull_writes(source, &pull))
                {
                    return false;
                }
                self.view.rebalance().pulled(attempt_id, source, page.next);
                true
            }
            Err(e) => {
                debug!("{} sends nothing yet: {e}", source.location);
                self.view.pause();
                false
            }
        }
    }

    /// Adds the digests of what this node has, if it has anything, to a pull from `source`.
    fn add_digests(&self, source: &NodeId, pull: &mut Pull) {
        let recovered = self.storage.recovered.load_full();
        let (offers_all, shared) = {
            let rebalance = self.view.rebalance();
            (rebalance.offers_all(), rebalance.shared_keys(source))
        };
        let held = recovered.or_else(|| offers_all.then(|| self.storage.table.clone()));
        let held = held.filter(|held| held.bytes() >= MIN_COMPARED);
        if let (Some(held), Some(shared)) = (held, shared) {
            pull.digests = held.digests(pull.cursor.stripe, |key| shared.include(key));
        }
    }

    /// The source has the same as this node in these buckets: what was recovered in them counts.
    fn take_same(&self, source: &NodeId, stripe: usize, same: &[usize]) {
        let recovered = self.storage.recovered.load_full();
        let shared = self.view.rebalance().shared_keys(source);
        if let (Some(recovered), Some(shared), false) = (recovered, shared, same.is_empty()) {
            let is_same =
                |key: Key<'_>| same.contains(&bucket_of(key.point)) && shared.include(key);
            for (key, entry) in recovered.rows_of(stripe, is_same) {
                // It is on disk already.
                self.storage.table.apply(Key::new(&key), entry);
            }
        }
    }
}
