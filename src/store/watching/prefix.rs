//! `PrefixWaits`: answers the watchers of prefixes, from one [`Feed`] for each prefix.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::admission::{Admission, over_limit};
use super::feed::Feed;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::ChangedKeys;
use crate::protocol::databases::is_listed;
use crate::store::cluster::view::View;
use crate::store::storage::Storage;
use crate::store::storage::key_log::Place;
use crate::sys::{Instant, Mutex};

/// How long a feed or a log of commits is kept after its last long poll began. A watcher that stays away for
/// longer has to list its prefix again.
const LIFETIME: Duration = Duration::from_secs(30);

/// Shared between threads.
pub(super) struct PrefixWaits {
    view: Arc<View>,
    storage: Arc<Storage>,
    admission: Arc<Admission>,
    /// The feeds by their prefixes. The lock is never held during a call or a wait.
    feeds: Mutex<BTreeMap<Vec<u8>, Arc<Feed>>>,
}

impl PrefixWaits {
    pub fn new(
        view: &Arc<View>,
        storage: &Arc<Storage>,
        admission: &Arc<Admission>,
    ) -> Arc<PrefixWaits> {
        Arc::new(PrefixWaits {
            view: view.clone(),
            storage: storage.clone(),
            admission: admission.clone(),
            feeds: Mutex::default(),
        })
    }

    /// Returns the keys that may have changed since `cursor`. If there are none, waits for them until `until`.
    pub fn wait(
        &self,
        prefix: &[u8],
        cursor: &[u8],
        until: Instant,
    ) -> Result<ChangedKeys, StoreError> {
        let mut place = Place::decode(cursor)?;
        // A node outside the placement would never have a complete feed, or it is about to exit.
        let routing = self.view.routing().clone();
        if !routing.is_serving() || !routing.current().contains(routing.me()) {
            let reason = "this node is joining or leaving its cluster; try another node";
            return Err(RefusalKind::Unavailable.because(reason));
        }
        let feed = self.feed_of(prefix)?;
        loop {
            self.admission.check_open()?;
            let mut news = feed.log.read(place, until);
            news.keys.retain(|key| is_listed(key, prefix));
            place = news.next;
            // A listing is of no use while the feed may still miss keys, and it would block during a rebalance.
            // The watcher skips this gap, because the feed adds another one when it becomes complete.
            let must_list = news.has_gap && feed.is_complete();
            if must_list || !news.keys.is_empty() || Instant::now() >= until {
                let date = self.view.node.date_of(self.view.node.time());
                return Ok(ChangedKeys::new(news.keys, place.encode(), must_list, date));
            }
        }
    }

    /// Makes all feeds follow the members of the current placement.
    pub fn follow_members(&self) {
        self.all().iter().for_each(Feed::follow_members);
    }

    /// Wakes all watchers, so that they notice that the node is shutting down.
    pub fn interrupt_all(&self) {
        self.all().iter().for_each(|feed| feed.log.add_gap());
    }

    /// Drops the feeds and the logs of commits that nobody reads any more.
    ///
    /// Also drops the feeds for which a grown cluster leaves no threads. They would never be complete, so their
    /// watchers must be refused instead of waiting in vain.
    pub fn drop_idle(&self) {
        let mut room = self.admission.max_feeds_by_threads();
        self.feeds.lock().retain(|_, feed| {
            let is_kept = feed.log.idle_time() < LIFETIME && room > 0;
            if is_kept {
                room -= 1;
            } else {
                feed.close();
            }
            is_kept
        });
        self.storage.hints.drop_idle_logs(LIFETIME);
    }

    fn all(&self) -> Vec<Arc<Feed>> {
        self.feeds.lock().values().cloned().collect()
    }

    fn feed_of(&self, prefix: &[u8]) -> Result<Arc<Feed>, StoreError> {
        let mut feeds = self.feeds.lock();
        if let Some(feed) = feeds.get(prefix) {
            // Under the lock, this keeps `drop_idle` from closing the feed before the caller has read it.
            feed.log.mark_used();
            return Ok(feed.clone());
        }
        let max = self
            .admission
            .max_per_peer()
            .min(self.admission.max_feeds_by_threads());
        if feeds.len() >= max {
            return Err(over_limit(max, "watched prefixes"));
        }
        let feed = Feed::new(&self.view, &self.storage, &self.admission, prefix);
        feeds.insert(prefix.to_vec(), feed.clone());
        drop(feeds);
        feed.follow_members();
        Ok(feed)
    }
}
