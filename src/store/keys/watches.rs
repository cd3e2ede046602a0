//! `Watches`: long polls that wait for a change of one key or of any key with a prefix, or for a lock.
//!
//! Every frame leaves hints for the keys that it changes, and a watcher then reads its key in the ordinary way. A node
//! that does not hold all keys asks the leader to add the names of the others to its slices, for as long as it has
//! watchers. Any node can therefore serve any watch. Only the queue of a lock needs one place, which is the key's first
//! holder.

use std::sync::Arc;
use std::time::Duration;

use super::Keys;
use super::request::Request;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore::{ChangedKeys, TStoreSyncClient};
use crate::node::Node;
use crate::protocol::databases::is_listed;
use crate::protocol::features::Feature;
use crate::protocol::placement::Key;
use crate::protocol::types::{in_millis, wait_millis};
use crate::protocol::versions::Entry;
use crate::rpc::caller;
use crate::store::consensus::configuration::ConfigurationId;
use crate::store::local::Local;
use crate::store::log::{Language, NAMES_TIME};
use crate::store::storage::key_log::Place;
use crate::store::watching::admission::{Admission, Permit, over_limit};
use crate::store::watching::deadline_after;
use crate::store::watching::lock_queue::LockQueues;
use crate::sys::{Instant, Mutex};

/// The least time between two reads of a value that should have expired. The leader's clock may be behind.
const EXPIRY_RETRY_MS: i64 = 10;

/// The pause before a waiter turns to the next holder of its lock.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Every method blocks for a few seconds at most. It fails if this node does not serve, or has too many watchers.
pub(crate) struct Watches {
    keys: Keys,
    pub admission: Arc<Admission>,
    queues: LockQueues,
    /// When, and in which epoch, the leader has last been asked for names. The lock is held during that request.
    asked: Mutex<Option<(ConfigurationId, Instant)>>,
}

impl Watches {
    pub fn new(node: &Node, keys: Keys) -> Watches {
        Watches {
            keys,
            admission: Admission::new(node),
            queues: LockQueues::new(),
            asked: Mutex::default(),
        }
    }

    /// Ends all long polls, and refuses further ones.
    pub fn close(&self) {
        self.admission.close();
        self.admission.interrupt_long_polls();
        self.local().hints.interrupt_all();
    }

    /// Reads `key` once its version differs from `version`, or after `timeout` milliseconds.
    pub fn wait_for_change(
        &self,
        key: &[u8],
        version: i64,
        timeout: i32,
    ) -> Result<Option<Entry>, StoreError> {
        let (_permit, until) = (self.admit(key)?, deadline_after(timeout)?);
        // The subscription begins before the first read, so that a write in between leaves a hint.
        let mut hints = self.local().hints.subscribe(key);
        loop {
            self.follow_all_keys()?;
            let entry = self.keys.fetch_one(key)?;
            if entry.as_ref().map_or(0, |it| it.version) != version || Instant::now() >= until {
                return Ok(entry);
            }
            let look_again_at = self
                .expiry_of(entry)
                .map_or(until, |expiry| expiry.min(until));
            hints.wait(look_again_at);
        }
    }

    /// Returns the keys with `prefix` that may have changed since `cursor`.
    pub fn wait_for_prefix(
        &self,
        prefix: &[u8],
        cursor: &[u8],
        timeout: i32,
    ) -> Result<ChangedKeys, StoreError> {
        let (_permit, until) = (self.admit(prefix)?, deadline_after(timeout)?);
        let (mut place, max_logs) = (Place::decode(cursor)?, self.admission.max_logs());
        let log = self.local().hints.log_of(prefix, max_logs);
        let log = log.ok_or_else(|| over_limit(max_logs, "watched prefixes"))?;
        self.follow_all_keys()?;
        loop {
            let mut news = log.read(place, until);
            // A barrier leaves a gap. The listing that follows must not begin before the new leader sends names.
            self.follow_all_keys()?;
            news.keys.retain(|key| is_listed(key, prefix));
            place = news.next;
            if news.has_gap || !news.keys.is_empty() || Instant::now() >= until {
                return Ok(ChangedKeys::new(
                    news.keys,
                    place.encode(),
                    news.has_gap,
                    self.local().date(),
                ));
            }
        }
    }

    /// Returns true once the lock `key` is free and the caller, who has `waited` for so many milliseconds, is next.
    pub fn wait_for_lock(
        &self,
        key: &[u8],
        waited: i64,
        timeout: i32,
        is_forwarded: bool,
    ) -> Result<bool, StoreError> {
        self.keys.require(Feature::Locks)?;
        let (_permit, until) = (self.admit(key)?, deadline_after(timeout)?);
        let _share = caller::address()
            .map(|host| self.admission.admit_waiter(host))
            .transpose()?;
        let epoch = self.local().epoch();
        let holder = epoch
            .as_ref()
            .and_then(|it| Some((it, it.first_holder(Key::new(key))?)));
        let Some((epoch, seat)) =
            holder.filter(|(epoch, seat)| Some(*seat) != epoch.seat && !is_forwarded)
        else {
            return self.queue_for_lock(key, waited, until);
        };
        let (holder, timeout) = (
            epoch.location(seat),
            wait_millis(until.saturating_duration_since(Instant::now())),
        );
        let _permit = self.admission.admit_forwarding(holder)?;
        let wait = |node: &mut crate::protocol::types::Client| {
            node.wait_for_lock(key.to_vec(), waited, timeout, true)
        };
        match self.admission.long_polls.call(holder, wait) {
            Err(e) if e.refusal_kind() == Some(RefusalKind::OverLimit) => {
                Err(RefusalKind::OverLimit.because(e.to_string()))
            }
            // The caller asks again, and keeps its place.
            Err(_) => Ok(self.keys.0.stopped.wait_for(RETRY_PAUSE)),
            Ok(is_next) => Ok(is_next),
        }
    }

    fn queue_for_lock(&self, key: &[u8], waited: i64, until: Instant) -> Result<bool, StoreError> {
        let (local, mut hints) = (self.local(), self.local().hints.subscribe(key));
        let (place, epoch) = (self.queues.join(key, waited), local.epoch());
        // An interruption reaches only the first waiter. Each waiter that leaves then wakes the next.
        while place.wait_until_first(until) && epoch.as_ref().is_none_or(|it| !it.is_over()) {
            self.admission.check_open()?;
            let look_again_at = match self.keys.fetch_one(key)? {
                held @ Some(_) => self.expiry_of(held).unwrap_or(until),
                // The others need not wait for the write of a caller that was killed or cancelled.
                None if caller::may_have_left() => return Ok(true),
                None => match place.take_offer(Some(local.touched_at(Key::new(key)) as i64)) {
                    Ok(()) => return Ok(true),
                    Err(offered_until) => offered_until,
                },
            };
            if Instant::now() >= until {
                break;
            }
            hints.wait(look_again_at.min(until));
        }
        Ok(false)
    }

    fn local(&self) -> &Local {
        &self.keys.0.local
    }

    fn admit(&self, key: &[u8]) -> Result<Permit<'_>, StoreError> {
        self.keys.require(Feature::Watches)?;
        self.local().limits.check_sizes(key.len(), 0)?;
        self.local().check_serving()?;
        self.admission.admit_call()
    }

    /// Makes sure that every write from now on leaves a hint here, until the epoch ends.
    fn follow_all_keys(&self) -> Result<(), StoreError> {
        self.admission.check_open()?;
        let epoch = self.local().epoch();
        if epoch.as_ref().is_some_and(|it| it.held.is_all()) {
            return self.local().check_serving();
        }
        let (id, mut asked) = (epoch.map(|it| it.id), self.asked.lock());
        if asked.is_none_or(|(known, at)| Some(known) != id || at.elapsed() > NAMES_TIME / 4) {
            let (log, began) = (&self.keys.0, Instant::now());
            let reply = log.call(Language::Keys, Request::Names.body());
            reply.map_err(|e| RefusalKind::Unavailable.because(e.to_string()))?;
            *asked = id.map(|id| (id, began));
        }
        Ok(())
    }

    /// Returns when a value should be read again because it has expired. That read deletes it.
    fn expiry_of(&self, entry: Option<Entry>) -> Option<Instant> {
        let left = entry?.expires_at()?.saturating_sub(self.local().date());
        in_millis(left.max(EXPIRY_RETRY_MS))
    }
}
