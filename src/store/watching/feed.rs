//! `Feed`: collects the keys with one prefix that any member commits.
//!
//! A feed has one *follower* thread for each member, including this node. The follower long-polls the member's log
//! of commits, and copies the keys into the feed's own log, which all watchers of the prefix on this node share.
//!
//! A feed is *complete* while it follows all members of its placement, and all of them are settled in that
//! placement. If a watcher lists the prefix at such a time, each write is either in the listing or reaches the feed
//! later. The feed adds a gap to its log whenever it may have missed a key, and whenever it becomes complete. A key
//! may have been missed if a member's log overflows, a member restarts, or the placement changes. After a gap, the
//! client lists the prefix and compares versions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use log::debug;

use super::admission::{Admission, over_limit};
use crate::base::refusal::StoreError;
use crate::base::retry::jittered;
use crate::diststore::{CommittedKeys, TStoreSyncClient};
use crate::protocol::placement::{Placement, ProcessId};
use crate::protocol::types::{Client, MAX_WAIT};
use crate::store::cluster::view::View;
use crate::store::storage::Storage;
use crate::store::storage::key_log::{KeyLog, Place};
use crate::sys::{Instant, Mutex, shares, thread};

/// The pause after a follower's first failed call. It doubles with each further failure, up to the maximum.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Shared between threads.
pub(super) struct Feed {
    view: Arc<View>,
    storage: Arc<Storage>,
    admission: Arc<Admission>,
    prefix: Vec<u8>,
    pub log: KeyLog,
    /// The lock is never held during a call.
    sources: Mutex<Sources>,
}

#[derive(Default)]
struct Sources {
    /// The placement whose members the feed follows. It is `None` once the feed has been closed.
    placement: Option<Arc<Placement>>,
    /// Each member that has a follower, with the placement in which it was settled according to its last reply.
    /// That is `None` if it was not settled, or if the last call has failed.
    settled_in: BTreeMap<ProcessId, Option<u64>>,
}

impl Feed {
    /// Creates a feed that follows no member yet.
    pub fn new(
        view: &Arc<View>,
        storage: &Arc<Storage>,
        admission: &Arc<Admission>,
        prefix: &[u8],
    ) -> Arc<Feed> {
        Arc::new(Feed {
            view: view.clone(),
            storage: storage.clone(),
            admission: admission.clone(),
            prefix: prefix.to_vec(),
            log: KeyLog::new(),
            sources: Mutex::default(),
        })
    }

    /// Starts a follower for each member of the current placement that has none. The followers of other nodes
    /// exit after their next reply. If a thread cannot be started, the feed stays incomplete until a later call.
    pub fn follow_members(self: &Arc<Self>) {
        let mut sources = self.sources.lock();
        let placement = self.view.routing().current().clone();
        for member in placement.members() {
            if sources.settled_in.contains_key(member) {
                continue;
            }
            let Some(permit) = shares().followers.take() else {
                break;
            };
            let (feed, followed) = (self.clone(), member.clone());
            let thread = thread::Builder::new().name("follower".into());
            if thread
                .spawn(permit.during(move || feed.follow(&followed)))
                .is_ok()
            {
                sources.settled_in.insert(member.clone(), None);
            }
        }
        let before = sources.placement.replace(placement.clone());
        // The members may all have reported the new placement already, and the feed is then complete now.
        if before.is_some_and(|before| before.id() != placement.id()) {
            self.log.add_gap();
        }
    }

    /// Makes all followers exit after their next reply.
    pub fn close(&self) {
        self.sources.lock().placement = None;
    }

    /// Returns true if no write that commits from now on can be missed without a gap in the log.
    pub fn is_complete(&self) -> bool {
        let sources = self.sources.lock();
        let Some(placement) = &sources.placement else {
            return false;
        };
        let is_followed = |member| sources.settled_in.get(member) == Some(&Some(placement.id()));
        // A node that is leaving asks for no listing, because that call could delay its exit.
        placement.contains(self.view.routing().me()) && placement.members().all(is_followed)
    }

    /// Runs the follower thread of `member`.
    fn follow(&self, member: &ProcessId) {
        let (mut place, mut pause) = (Place::default(), FIRST_PAUSE);
        while self.keeps_following(member) {
            match self.poll(member, place) {
                Ok(reply) => {
                    place = Place {
                        log: reply.log,
                        position: reply.position,
                    };
                    pause = FIRST_PAUSE;
                    self.log.add_keys(reply.keys);
                    let settled_in = reply.settled_in.map(|id| id as u64);
                    let has_changed = self.record(member, settled_in);
                    if reply.has_gap || has_changed {
                        self.log.add_gap();
                    }
                }
                Err(why) => {
                    debug!("cannot follow the commits of {}: {why}", member.location);
                    self.record(member, None);
                    self.view.rest(jittered(pause));
                    pause = (pause * 2).min(MAX_PAUSE);
                }
            }
        }
    }

    /// Returns true if the follower of `member` is still needed, and otherwise removes it from the sources.
    fn keeps_following(&self, member: &ProcessId) -> bool {
        let mut sources = self.sources.lock();
        let placement = sources.placement.as_ref();
        let is_member = placement.is_some_and(|placement| placement.contains(member));
        let is_needed = is_member && self.admission.check_open().is_ok();
        if !is_needed {
            sources.settled_in.remove(member);
        }
        is_needed
    }

    /// Records the placement in which `member` is settled. Returns true if that is news.
    fn record(&self, member: &ProcessId, settled_in: Option<u64>) -> bool {
        let mut sources = self.sources.lock();
        sources.settled_in.insert(member.clone(), settled_in) != Some(settled_in)
    }

    fn poll(&self, member: &ProcessId, place: Place) -> Result<CommittedKeys, String> {
        if member.location == *self.view.node.location() {
            let (view, storage) = (&self.view, &self.storage);
            return Ok(own_commits(
                view,
                storage,
                &self.admission,
                &self.prefix,
                place,
            )?);
        }
        let wait = |node: &mut Client| {
            node.wait_for_commits(self.prefix.clone(), place.log, place.position)
        };
        let reply = self.admission.long_polls.call(&member.location, wait);
        reply.map_err(|e| e.to_string())
    }
}

/// Returns the keys with `prefix` that this node has committed since `place`. Waits for them if there are none.
pub(super) fn own_commits(
    view: &View,
    storage: &Storage,
    admission: &Admission,
    prefix: &[u8],
    place: Place,
) -> Result<CommittedKeys, StoreError> {
    let max_logs = admission.max_logs();
    let Some(log) = storage.hints.log_of(prefix, max_logs) else {
        return Err(over_limit(max_logs, "prefixes that the cluster watches"));
    };
    admission.check_open()?;
    let news = log.read(place, Instant::now() + MAX_WAIT);
    let routing = view.routing();
    let is_settled = routing.is_serving() && routing.is_settled() && view.is_current(&routing);
    Ok(CommittedKeys {
        keys: news.keys,
        log: news.next.log,
        position: news.next.position,
        has_gap: news.has_gap,
        settled_in: is_settled.then(|| routing.current().id() as i64),
    })
}
