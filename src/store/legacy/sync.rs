//! Keeps legacy nodes up to date: resends writes that they may have missed, and spot-checks their other keys.
//!
//! When the ring changes, or a legacy node returns or restarts, all keys that the node owns are compared. A key is
//! sent if the legacy node has no value for it or may have missed a newer write. The last of our nodes to leave
//! sends every key to its legacy owner and reads it back.

use std::collections::BTreeMap;
use std::time::Duration;

use log::{debug, info};

use super::calls::{HANDOVER_TIMEOUTS, LegacyNodes, TIMEOUTS};
use super::lag_tracker::Lag;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::plural::counted;
use crate::diststore::TStoreSyncClient;
use crate::protocol::placement::Key;
use crate::protocol::stripes::{Cursor, STRIPES};
use crate::protocol::types::Client;
use crate::protocol::versions::{Entry, written_at};
use crate::rpc::dialer::Timeouts;
use crate::store::rebalance::Phase;
use crate::sys::Instant;

/// The time between two rounds of syncing the legacy nodes.
pub(crate) const SYNC_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum number of keys per connection. A legacy node serves no one else while a connection is open.
const KEYS: usize = 64;

/// The time limits of one connection.
#[derive(Clone, Copy)]
struct Limits {
    timeouts: Timeouts,
    /// After this time, the connection is used for no further key.
    turn: Duration,
}

/// Background work takes short turns. On a slow link, the probes of the failure detector would otherwise time out
/// behind its connection, and the legacy node would be declared down.
const BACKGROUND: Limits = Limits {
    timeouts: TIMEOUTS,
    turn: Duration::from_millis(100),
};

/// The final handoff keeps its connection. Any other call that fails would prevent the next connection, and the
/// page would have to start again.
const HANDOVER: Limits = Limits {
    timeouts: HANDOVER_TIMEOUTS,
    turn: Duration::MAX,
};

/// The maximum size of one page of entries read from the table, in bytes.
const PAGE: usize = 256 * 1024;

/// The maximum size of the entries in one spot check, in bytes: a few dozen small entries, or one large entry.
const CHECK_PAGE: usize = 8 * 1024;

/// The time between two spot checks of a legacy node.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The last non-legacy node gives up its handoff after this long without progress.
const GIVE_UP_AFTER: Duration = Duration::from_secs(20);

/// The time between two log lines about the progress.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// How long to wait for the lock of a key that is being written.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);

/// Counts the results of syncing a group of keys to a legacy node.
#[derive(Default)]
struct Synced {
    /// Keys with a value that the legacy node already had or has now received.
    in_place: usize,
    /// Keys that were sent to the legacy node.
    put: usize,
    /// Keys that must be retried, because the put did not take effect or the key was being written.
    open: usize,
}

/// Spot-checks the legacy nodes, a few keys at a time.
#[derive(Default)]
pub(crate) struct Checker {
    checked_at: Option<Instant>,
    /// Where to continue, for each legacy node.
    cursors: BTreeMap<Location, Cursor>,
}

impl LegacyNodes {
    /// Resends the writes that legacy nodes may have missed, and runs a spot check. Blocks during the calls.
    pub fn sync(&self, checker: &mut Checker) {
        let open = self.doubts.lock().open(self.view.node.time());
        for doubt in open {
            if self.put_all_in_doubt(&doubt) {
                self.doubts.lock().resolve(&doubt, self.view.node.time());
            }
        }
        checker.check_if_due(self);
    }

    /// Hands all keys over to their legacy owners. The last non-legacy node calls this when it leaves. Blocks
    /// until all keys have arrived, or until there has been no progress for a while.
    ///
    /// # Errors
    /// Returns [`Error::NotHandedOver`] with the number of keys that could not be handed over.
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

    /// Applies the queued puts to the local table, because the last non-legacy node has no primary to send them to.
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

    /// Sends a legacy node the keys that it may be missing and for which this node is the primary. Returns true
    /// if the legacy node has all of them afterwards.
    fn put_all_in_doubt(&self, doubt: &Lag) -> bool {
        // Until the placement has followed the ring, some keys have a primary that is gone.
        let (ring, placement) = (self.view.node.ring(), self.view.routing().current().clone());
        if placement
            .members()
            .any(|node| !ring.contains(&node.location))
        {
            return false;
        }
        // This node does not have all of its keys until the rebalance has copied them.
        let has_all = || {
            let routing = self.view.routing();
            routing.phase() >= Phase::Synced && routing.current().id() == placement.id()
        };
        let mut put = 0;
        // Send the missed writes before checking all other keys, because only this node knows which they are.
        let all = (!doubt.is_repeat).then_some(0);
        let missed = doubt.again_since.into_iter().chain([doubt.since]);
        for written_since in missed.chain(all) {
            let mut cursor = has_all().then(Cursor::default);
            while let Some(at) = cursor {
                let (keys, next) = self.keys_for(&doubt.peer, &at, PAGE, written_since);
                match self.sync_keys(&doubt.peer, BACKGROUND, doubt.since, &keys) {
                    Ok(synced) if synced.open == 0 => put += synced.put,
                    Ok(_) => return false,
                    Err(e) => {
                        debug!("could not bring a legacy node up to date yet: {e}");
                        return false;
                    }
                }
                cursor = next.filter(|_| !self.view.is_stopped());
            }
        }
        if put > 0 {
            info!(
                "sent {} to the legacy node {}",
                counted(put, "key"),
                doubt.peer
            );
        }
        has_all() && !self.view.is_stopped()
    }

    /// Makes one pass over all keys, and returns how many of them the legacy nodes have. A page that fails is
    /// retried until there has been no progress for a while.
    fn hand_over_once(&self) -> usize {
        let (mut in_place, mut logged_at) = (0, Instant::now());
        let mut done_at = Instant::now();
        for peer in self.view.node.legacy_nodes() {
            let peer = peer.location;
            let mut cursor = Some(Cursor::default());
            while let Some(at) = cursor {
                let (keys, next) = self.keys_for(&peer, &at, PAGE, 0);
                let since = self.doubts.lock().since(&peer).unwrap_or(i64::MAX);
                match self.sync_keys(&peer, HANDOVER, since, &keys) {
                    Ok(synced) => {
                        in_place += synced.in_place;
                        done_at = Instant::now();
                        cursor = next;
                    }
                    Err(_) if !self.view.node.is_legacy(&peer) || self.view.is_stopped() => break,
                    Err(_) if done_at.elapsed() > GIVE_UP_AFTER => break,
                    Err(e) => {
                        debug!("could not hand keys over to a legacy node yet: {e}");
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

    /// Returns one page of the keys that `peer` owns and that were written at or after `written_since`, and the
    /// cursor for the next page. It includes only keys for which this node is the primary, unless no primary
    /// is left.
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

    /// Compares `keys` with the legacy node's values, and sends the values that differ. An entry written before
    /// `since` is sent only if the legacy node has no value, because a legacy client may have overwritten it.
    fn sync_keys(
        &self,
        peer: &Location,
        limits: Limits,
        since: i64,
        keys: &[Vec<u8>],
    ) -> Result<Synced, Error> {
        let mut synced = Synced::default();
        let mut keys = keys.iter().peekable();
        while keys.peek().is_some() {
            self.call_legacy(peer, limits.timeouts, |client| {
                super::ring::check_ring(&self.view.node, peer, client)?;
                let began = Instant::now();
                for key in keys.by_ref().take(KEYS) {
                    self.sync_key(client, since, Key::new(key), &mut synced)?;
                    if began.elapsed() >= limits.turn {
                        break;
                    }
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
        let locked = self.storage.locks.lock(key, Instant::now() + LOCK_TIMEOUT);
        if locked.is_none() {
            synced.open += 1;
            return Ok(());
        }
        let Some(entry) = self.storage.table.read(key) else {
            return Ok(());
        };
        // The release of an intent sends the value.
        let Some(ours) = super::calls::legacy_value(key, &entry) else {
            return Ok(());
        };
        let has_value = usize::from(!entry.is_tombstone());
        let ours = &ours[..];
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
    /// Spot-checks a few keys on each legacy node that is believed to be up to date. If a key is missing, the
    /// node is scheduled for a full sync.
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
            let synced = nodes.sync_keys(&peer, BACKGROUND, i64::MAX, &keys);
            if synced.is_ok_and(|synced| synced.put > 0) {
                let now = nodes.view.node.time();
                nodes.doubts.lock().add(&peer, now, now);
            }
        }
    }
}
