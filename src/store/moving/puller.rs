//! The puller: a thread of a store that copies the keys that this node owns from all sources in
//! parallel, and sweeps the table when everything is settled. And what a source sends.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use log::{debug, info};

use super::status_exchange::POLL_INTERVAL;
use super::sweeper::Sweeper;
use crate::diststore::{self as wire, TStoreSyncClient};
use crate::parallel::parallel_map;
use crate::plural::counted;
use crate::retry::jittered;
use crate::store::cluster::throttle::yield_to_clients;
use crate::store::durable::committer::Ticket;
use crate::store::durable::room::Need;
use crate::store::placement::{Key, NodeId};
use crate::store::rebalance::Pull;
use crate::store::store::Store;
use crate::store::table::{BUCKETS, PAGE, Page, SMALL_PAGE, STRIPES, bucket_of};
use crate::store::wire::from_page;
use crate::sys::{Instant, processor_time};

/// The puller checks for work this often when everything is settled.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);

/// The pause before a source that is not ready is asked again.
pub(crate) const RETRY: Duration = Duration::from_millis(10);

/// Sources that are called at the same time.
const PARALLEL: usize = 8;

impl Store {
    /// The puller's thread, until the store stops.
    pub(crate) fn pull_loop(&self) {
        let (mut sweeper, mut told) = (Sweeper::default(), Vec::new());
        while !self.is_stopped() {
            let changes = self.changes();
            self.tell_missing(&mut told);
            self.note_members(&self.routing());
            if self.recover_step() {
                continue;
            }
            let (pulls, is_settled) = {
                let rebalance = self.rebalance();
                (rebalance.pulls(), rebalance.is_settled())
            };
            if is_settled {
                self.log_received();
                self.note_use();
                // A node without a directory, which copied from others with one.
                self.confirm_recovered_writes();
            }
            if !pulls.is_empty() {
                let sources: Vec<NodeId> = pulls.into_iter().map(|(source, _)| source).collect();
                self.pull_from(&sources);
            } else if !(is_settled && sweeper.sweep_if_due(self)) {
                let interval = match is_settled {
                    true => IDLE_INTERVAL,
                    false => POLL_INTERVAL,
                };
                self.wait_for_change(changes, interval);
            }
        }
    }

    /// The rebalance is over.
    fn log_received(&self) {
        let received = self.received.swap(0, Relaxed);
        if received > 0 {
            info!("rebalance: received {}", counted(received, "key"));
        }
    }

    /// Copies from each source until it has sent all or is not ready: from all in parallel, or
    /// page by page while clients keep nodes busy.
    fn pull_from(&self, sources: &[NodeId]) {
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

    /// Do clients keep this node or a source busy?
    fn should_pull_slowly(&self) -> bool {
        self.source_is_busy.load(Relaxed) || self.throttle.is_busy(Instant::now())
    }

    /// Waits this long before each page that is copied. For tests, which look at a rebalance in
    /// progress.
    #[cfg(feature = "testing")]
    pub fn delay_pages(&self, delay: Duration) {
        self.page_delay.store(delay.as_millis() as u64, Relaxed);
    }

    /// Copies one page. Is there another one to copy now?
    fn pull_page(&self, source: &NodeId) -> bool {
        let (attempt_id, pull) = {
            let rebalance = self.rebalance();
            let mut pulls = rebalance.pulls().into_iter();
            (
                rebalance.attempt_id(),
                pulls.find(|(node, _)| node == source),
            )
        };
        let Some((_, mut pull)) = pull.filter(|_| !self.is_stopped()) else {
            return false;
        };
        self.add_digests(source, &mut pull);
        #[cfg(feature = "testing")]
        crate::sys::thread::sleep(Duration::from_millis(self.page_delay.load(Relaxed)));
        let page = self
            .peers
            .call(&source.location, |client| client.pull((&pull).into()));
        let page = page.map_err(|e| self.on_failed_call(source, &e));
        if let Ok(page) = &page {
            let is_busy = page.busy.unwrap_or(false);
            self.source_is_busy.store(is_busy, Relaxed);
        }
        match page.and_then(from_page) {
            Ok(page) if !self.has_room_for(&page) => {
                self.rest(IDLE_INTERVAL);
                false
            }
            Ok(page) => {
                self.received.fetch_add(page.entries.len() as u64, Relaxed);
                self.take_same(source, pull.cursor.stripe, &page.same);
                let mut last = Ticket::default();
                for (key, entry) in page.entries {
                    let key = Key::new(&key);
                    debug!("received {key}");
                    self.note_loss(key, &entry);
                    last = self.keep(key, entry).max(last);
                }
                let is_last = page.next.is_none();
                if !self.disk.wait(last) || (is_last && !self.pull_writes(source, &pull)) {
                    return false;
                }
                self.rebalance().pulled(attempt_id, source, page.next);
                true
            }
            Err(e) => {
                debug!("{} sends nothing yet: {e}", source.location);
                self.wait_for_change(self.changes(), jittered(RETRY));
                false
            }
        }
    }

    /// Does the disk take what this node lacks of a page?
    fn has_room_for(&self, page: &Page) -> bool {
        if self.disk.full().is_none() {
            return true;
        }
        let entries = page.entries.iter();
        let new =
            entries.filter(|(key, entry)| self.table.version(Key::new(key)) < Some(entry.version));
        let bytes = new.map(|(key, entry)| (key.len() + entry.value_len()) as u64);
        self.disk.check_room(Need::Page(bytes.sum())).is_ok()
    }

    /// The next page of what a puller owns and lacks. None while this node is not ready to send.
    pub(crate) fn page_for(&self, pull: &Pull) -> Option<wire::Page> {
        let routing = self.routing().clone();
        let (filter, shared) = {
            let rebalance = self.rebalance();
            let shared = rebalance.shared_keys(&pull.puller);
            (rebalance.transfer_filter(pull)?, shared)
        };
        // Not while it is isolated: the others may go on without this node.
        let is_current = || self.is_current(&routing);
        let is_shared = |key: Key<'_>| shared.as_ref().is_some_and(|keys| keys.include(key));
        let (mut same, mut end) = (Vec::new(), STRIPES);
        if !pull.digests.is_empty() {
            let own = self.table.digests(pull.cursor.stripe, is_shared);
            same = (0..BUCKETS).collect();
            same.retain(|bucket| pull.digests.get(*bucket) == Some(&own[*bucket]));
            end = pull.cursor.stripe + 1;
        }
        let has_same = |key: Key<'_>| same.binary_search(&bucket_of(key.point)).is_ok();
        let includes = |key: Key<'_>| filter.includes(key) && !(has_same(key) && is_shared(key));
        let may_include = |points| filter.may_include_points(points);
        let is_busy = self.throttle.is_busy(Instant::now());
        let max_bytes = if is_busy { SMALL_PAGE } else { PAGE };
        let page = self
            .table
            .page(&pull.cursor, max_bytes, end, may_include, includes);
        if !is_current() || !self.are_finished(&page.unfinished) {
            return None;
        }
        self.sent.fetch_add(page.entries.len() as u64, Relaxed);
        Some(wire::Page {
            busy: Some(is_busy),
            ..Page { same, ..page }.into()
        })
    }
}
