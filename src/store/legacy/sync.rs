//! Keeping legacy nodes in step: they get what they may lack, and are checked for the rest.

use std::collections::BTreeMap;
use std::time::Duration;

use log::{debug, info};

use super::calls::{HANDOVER_TIMEOUTS, LegacyNodes, TIMEOUTS};
use super::lag_tracker::Lag;
use crate::diststore::TStoreSyncClient;
use crate::error::Error;
use crate::location::Location;
use crate::plural::counted;
use crate::rpc::dialer::Timeouts;
use crate::store::placement::Key;
use crate::store::rebalance::Phase;
use crate::store::table::{Cursor, STRIPES};
use crate::store::types::Client;
use crate::store::versions::{Entry, written_at};
use crate::sys::Instant;

/// The time between two looks at the legacy nodes.
pub(crate) const SYNC_INTERVAL: Duration = Duration::from_millis(100);

/// The most keys of one connection: it keeps the legacy node from all others.
const KEYS: usize = 64;

/// The most bytes of the entries of one page of the table.
const PAGE: usize = 256 * 1024;

/// The most bytes of the entries that are checked at a time: some dozens, or a single larger one.
const CHECK_PAGE: usize = 8 * 1024;

/// The time between two checks of some keys that a legacy node should have.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long the last node of ours tries to hand its keys over without any success.
const GIVE_UP_AFTER: Duration = Duration::from_secs(20);

/// The time between two log lines about the progress.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// How long a key that is being written is waited for.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);

/// What became of the keys of one connection.
#[derive(Default)]
struct Synced {
    /// Keys with values that the legacy node had or has now.
    in_place: usize,
    /// Keys that were put to it.
    put: usize,
    /// Keys that it does not have though they were put to it, or that were being written.
    open: usize,
}

/// Checks some keys at a time.
#[derive(Default)]
pub(crate) struct Checker {
    checked_at: Option<Instant>,
    /// Where to continue, for each legacy node.
    cursors: BTreeMap<Location, Cursor>,
}

impl LegacyNodes {
    /// Puts to legacy nodes what they may lack, and checks some other keys. Blocks for these calls.
    pub fn sync(&self, checker: &mut Checker) {
        let open = self.doubts.lock().open(self.view.node.time());
        for doubt in open {
            if self.put_all_in_doubt(&doubt) {
                self.doubts.lock().resolve(&doubt, self.view.node.time());
            }
        }
        checker.check_if_due(self);
    }

    /// Hands all keys to the legacy nodes that they belong to now, as the last node of ours.
    /// Blocks until they are in place, or until there is no progress for a while.
    ///
    /// # Errors
    /// How many keys could not be handed over.
    pub fn hand_over_to_legacy(&self) -> Result<usize, Error> {
        let mut progress = (0, Instant::now());
        loop {
            self.update_doubts();
            self.apply_waiting_puts();
            let in_place = self.hand_over_once();
            let missing = self.storage.table.keys().saturating_sub(in_place);
            if missing == 0 {
                return Ok(in_place);
            }
            if in_place > progress.0 {
                progress = (in_place, Instant::now());
            }
            if progress.1.elapsed() > GIVE_UP_AFTER || self.view.is_stopped() {
                return Err(Error::NotHandedOver(missing));
            }
            self.view
                .wait_for_change(self.view.changes(), SYNC_INTERVAL);
        }
    }

    /// The last node of ours has nobody to ask where a put belongs.
    fn apply_waiting_puts(&self) {
        loop {
            let first = self.waiting_puts.lock().after(None);
            let Some((key, put)) = first else { return };
            let newest = self
                .storage
                .table
                .version(Key::new(&key))
                .unwrap_or_default();
            if put.seen.is_none() && written_at(newest) <= put.at {
                let version = self.view.routing().sequence().next_version(put.at, newest);
                let value = Some(put.value.clone().into());
                self.storage.keep(Key::new(&key), Entry { version, value });
            }
            self.waiting_puts.lock().finish(&key, &put);
        }
    }

    /// Puts to a legacy node what it may lack of the keys whose primary this node is. True if
    /// all is in place.
    fn put_all_in_doubt(&self, doubt: &Lag) -> bool {
        // Until the rebalance has copied them, this node does not know all keys that it owns.
        let placement_id = self.view.routing().current().id();
        let has_all = || {
            let routing = self.view.routing();
            routing.phase() >= Phase::Synced && routing.current().id() == placement_id
        };
        let mut put = 0;
        // What it has missed comes first: only this node knows which writes those are.
        let all = (!doubt.is_repeat).then_some(0);
        for written_since in [doubt.since].into_iter().chain(all) {
            let mut cursor = Some(Cursor::default()).filter(|_| has_all());
            while let Some(at) = cursor {
                let (keys, next) = self.keys_for(&doubt.peer, &at, PAGE, written_since);
                match self.sync_keys(&doubt.peer, TIMEOUTS, doubt.since, &keys) {
                    Ok(synced) if synced.open == 0 => put += synced.put,
                    Ok(_) => return false,
                    Err(e) => {
                        debug!("a legacy node does not have all yet: {e}");
                        return false;
                    }
                }
                cursor = next.filter(|_| !self.view.is_stopped());
            }
        }
        if put > 0 {
            info!(
                "put {} to the legacy node {}",
                counted(put, "key"),
                doubt.peer
            );
        }
        has_all() && !self.view.is_stopped()
    }

    /// Returns how many keys are in place at legacy nodes. Tries a page again until there is no progress
    /// for a while.
    fn hand_over_once(&self) -> usize {
        let (mut in_place, mut logged_at) = (0, Instant::now());
        let mut done_at = Instant::now();
        for peer in self.view.node.legacy_nodes() {
            let peer = peer.location;
            let mut cursor = Some(Cursor::default());
            while let Some(at) = cursor {
                let (keys, next) = self.keys_for(&peer, &at, PAGE, 0);
                let since = self.doubts.lock().since(&peer).unwrap_or(i64::MAX);
                match self.sync_keys(&peer, HANDOVER_TIMEOUTS, since, &keys) {
                    Ok(synced) => {
                        in_place += synced.in_place;
                        done_at = Instant::now();
                        cursor = next;
                    }
                    Err(_) if !self.view.node.is_legacy(&peer) || self.view.is_stopped() => break,
                    Err(_) if done_at.elapsed() > GIVE_UP_AFTER => break,
                    Err(e) => {
                        debug!("a legacy node does not take all yet: {e}");
                        self.view.rest(SYNC_INTERVAL);
                        cursor = Some(at);
                    }
                }
                if logged_at.elapsed() >= LOG_INTERVAL {
                    logged_at = Instant::now();
                    let all = counted(self.storage.table.keys(), "key");
                    info!("handoff: {in_place} of {all}");
                }
            }
        }
        in_place
    }

    /// Some keys that were written since then, belong to a legacy node and are this node's to
    /// give: those whose primary it is or, when none of our nodes is left, all. And where the
    /// next ones start.
    fn keys_for(
        &self,
        peer: &Location,
        cursor: &Cursor,
        max_bytes: usize,
        written_since: i64,
    ) -> (Vec<Vec<u8>>, Option<Cursor>) {
        let (ring, routing) = (self.view.node.ring(), self.view.routing());
        let (current, me) = (routing.current(), routing.me());
        let is_for_peer = |key: Key<'_>| {
            let belongs = ring.owner_at(key.point) == Some(peer);
            belongs && current.primary(key).is_none_or(|primary| primary == me)
        };
        let page = self
            .storage
            .table
            .page(cursor, max_bytes, STRIPES, |_| true, is_for_peer);
        let entries = page.entries.into_iter();
        let recent = entries.filter(|(_, entry)| written_at(entry.version) >= written_since);
        (recent.map(|(key, _)| key).collect(), page.next)
    }

    /// Compares these keys with what a legacy node has, and puts to it what it lacks. What was
    /// written before `since` is only put where it has nothing.
    fn sync_keys(
        &self,
        peer: &Location,
        timeouts: Timeouts,
        since: i64,
        keys: &[Vec<u8>],
    ) -> Result<Synced, Error> {
        let mut synced = Synced::default();
        for keys in keys.chunks(KEYS) {
            self.call_legacy(peer, timeouts, |client| {
                self.check_ring(peer, client)?;
                for key in keys {
                    self.sync_key(client, since, Key::new(key), &mut synced)?;
                }
                Ok(())
            })?;
        }
        Ok(synced)
    }

    fn sync_key(
        &self,
        client: &mut Client,
        since: i64,
        key: Key<'_>,
        synced: &mut Synced,
    ) -> thrift::Result<()> {
        let Some(_locked) = self.storage.locks.lock(key, Instant::now() + LOCK_TIMEOUT) else {
            synced.open += 1;
            return Ok(());
        };
        let Some(entry) = self.storage.table.read(key) else {
            return Ok(());
        };
        let has_value = usize::from(!entry.is_tombstone());
        let ours = entry.value.as_deref().unwrap_or_default();
        let theirs = client.get(key.bytes.to_vec())?;
        let must_have = written_at(entry.version) >= since || theirs.is_empty();
        if theirs == ours || !must_have {
            synced.in_place += has_value;
            return Ok(());
        }
        client.put(key.bytes.to_vec(), ours.to_vec())?;
        synced.put += 1;
        if client.get(key.bytes.to_vec())? == ours {
            synced.in_place += has_value;
        } else {
            synced.open += 1;
        }
        Ok(())
    }
}

impl Checker {
    /// Checks some keys of each legacy node that should have all. If it lacks one, all are put
    /// to it.
    fn check_if_due(&mut self, nodes: &LegacyNodes) {
        let is_due = |at: Instant| at.elapsed() >= CHECK_INTERVAL;
        if !self.checked_at.is_none_or(is_due) {
            return;
        }
        self.checked_at = Some(Instant::now());
        let peers = nodes.doubts.lock().resolved(nodes.view.node.time());
        self.cursors.retain(|peer, _| peers.contains(peer));
        for peer in peers {
            let cursor = self.cursors.entry(peer.clone()).or_default();
            let (keys, next) = nodes.keys_for(&peer, cursor, CHECK_PAGE, 0);
            *cursor = next.unwrap_or_default();
            let synced = nodes.sync_keys(&peer, TIMEOUTS, i64::MAX, &keys);
            if synced.is_ok_and(|synced| synced.put > 0) {
                let now = nodes.view.node.time();
                nodes.doubts.lock().add(&peer, now, now);
            }
        }
    }
}
