//! Which writes must not be executed, because an attempt has had its result already, or may have.
//!
//! A primary knows what became of the writes of its keys ([`recent_writes`](super::recent_writes)), as
//! soon as it has copied what it owns. It asks all other nodes in two cases: it still copies its keys, or
//! the write first went to another process, which may still execute it.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};

use log::debug;

use super::result_cache::{ResultCache, WriteStatus};
use crate::diststore::{self as wire, TStoreSyncClient};
use crate::parallel::parallel_map;
use crate::refusal::RefusalKind;
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::lookup::Lookup;
use crate::store::placement::{Key, NodeId};
use crate::store::request::{WriteId, WriteOutcome, WriteReply, WriteRequest};
use crate::store::storage::Storage;
use crate::store::types::ATTEMPT_LIFETIME_MS;
use crate::store::versions::writer_of;
use crate::sys::{Instant, Mutex};

/// How long a call takes at most whose reply is not too late, in milliseconds.
const CALL_MS: u64 = 2_000;

/// For how long a node asks further coordinators while a peer waits for its reply, in milliseconds.
const ASKING_MS: u64 = 100;

/// Peers asked at the same time for what became of a write.
const PARALLEL: usize = 8;

/// What became of recent writes, here or at other nodes. Shared by threads.
pub(crate) struct Deduplicator {
    pub(super) view: Arc<View>,
    pub(super) peers: Arc<Peers>,
    pub(super) storage: Arc<Storage>,
    pub(super) lookup: Arc<Lookup>,
    pub recent: ResultCache,
    /// The writes that were on disk at the start, here or at other nodes, until it is known whether they
    /// have taken effect.
    pub recovered_writes: ResultCache,
    /// The network has started again from its disks, and nobody may know writes that began before this
    /// time of the store's clock. -1 if it has not.
    pub(super) restored_at: AtomicI64,
    /// Until then this node lacks what an older one, from which it copied keys, knew of recent writes.
    pub(super) asks_all_until: AtomicU64,
    /// Peers of a release that does not forget [`skipped`](super::skipped) writes. Held briefly.
    pub(super) older: Mutex<BTreeSet<NodeId>>,
}

impl Deduplicator {
    pub fn new(
        view: &Arc<View>,
        peers: &Arc<Peers>,
        storage: &Arc<Storage>,
        lookup: &Arc<Lookup>,
    ) -> Arc<Deduplicator> {
        Arc::new(Deduplicator {
            view: view.clone(),
            peers: peers.clone(),
            storage: storage.clone(),
            lookup: lookup.clone(),
            recent: ResultCache::default(),
            recovered_writes: ResultCache::default(),
            restored_at: AtomicI64::new(-1),
            asks_all_until: AtomicU64::default(),
            older: Mutex::default(),
        })
    }

    /// What other nodes know of those of these writes that this node may not know. Their keys are locked.
    /// Blocks for one call if there are any.
    pub fn ask_peers<'a>(
        &self,
        writes: impl Iterator<Item = (Key<'a>, &'a WriteRequest)>,
    ) -> HashMap<WriteId, WriteReply> {
        let asked = writes.filter(|(key, request)| {
            self.is_doubtful(*key, request)
                && (self.recent.ask_others(request.id, self.started_ms(request))
                    || self.may_be_undone(*key, request))
        });
        self.recall_from_peers(asked.map(|(_, request)| request).collect())
    }

    /// The reply to a request that must not be executed. `elsewhere` is what peers know.
    pub fn known_reply(
        &self,
        key: Key<'_>,
        request: &WriteRequest,
        elsewhere: &HashMap<WriteId, WriteReply>,
    ) -> Option<WriteReply> {
        if Instant::now() >= request.deadline {
            // An earlier attempt may have had effect.
            return Some(WriteReply::Unfinished);
        }
        let is_disputed = || elsewhere.get(&request.id).is_some_and(|it| rank(it) > 0);
        match self.recall(request) {
            WriteStatus::Known(outcome) if !outcome.is_undone && is_disputed() => {
                Some(WriteReply::Unfinished)
            }
            WriteStatus::Known(outcome) => {
                // Until its coordinator has finished it, the write may still get a larger version.
                let is_finished = self.lookup.wait_for_write(key, outcome.version);
                Some(
                    match is_finished && self.recall(request) == WriteStatus::Known(outcome) {
                        true => reply_of(outcome),
                        false => WriteReply::Unfinished,
                    },
                )
            }
            WriteStatus::Running | WriteStatus::AskedFor => Some(WriteReply::Unfinished),
            WriteStatus::Forgotten => Some(WriteReply::Unfinished),
            // All processes that knew it may have ended.
            WriteStatus::Unknown => match elsewhere.get(&request.id) {
                // All owners know what was finished. This was not, so it may have been skipped.
                Some(WriteReply::Done(outcome))
                    if !outcome.is_unmet && self.knows_writes(key) && self.has_older_peer() =>
                {
                    Some(WriteReply::Unfinished)
                }
                Some(known) => Some(known.clone()),
                // It may have run before the network started again.
                None => {
                    let restored_at = self.restored_at.load(Relaxed);
                    let is_old = self.started_ms(request) as i64 <= restored_at;
                    (request.is_retry && is_old).then_some(WriteReply::Unfinished)
                }
            },
        }
    }

    /// What this node knows of a write.
    pub fn recall(&self, request: &WriteRequest) -> WriteStatus {
        self.recent.recall(request.id, self.started_ms(request))
    }

    /// When the first attempt of a write began, by the store's clock.
    fn started_ms(&self, request: &WriteRequest) -> u64 {
        let started = request.started.saturating_duration_since(self.view.started);
        started.as_millis() as u64
    }

    /// May another node know the write and this one not?
    fn is_doubtful(&self, key: Key<'_>, request: &WriteRequest) -> bool {
        let is_open = || self.recall(request) == WriteStatus::AskedFor;
        request.is_retry || !self.knows_writes(key) || is_open()
    }

    /// May what is known of a write come from an owner that has missed its undo? That follows with the key.
    fn may_be_undone(&self, key: Key<'_>, request: &WriteRequest) -> bool {
        let me = writer_of(self.view.routing().me().writer_id().into());
        !matches!(self.recall(request), WriteStatus::Known(it) if writer_of(it.version) == me)
            && !self.knows_writes(key)
    }

    /// Does this node know what became of the finished writes of the key?
    fn knows_writes(&self, key: Key<'_>) -> bool {
        let until = self.asks_all_until.load(Relaxed);
        self.view.routing().holds(key) && (until == 0 || self.view.clock_ms() >= until)
    }

    fn has_older_peer(&self) -> bool {
        let routing = self.view.routing();
        self.older.lock().iter().any(|peer| !routing.is_gone(peer))
    }

    /// Asks all peers what became of these writes. No reply for those that nobody knows.
    fn recall_from_peers(&self, asked: Vec<&WriteRequest>) -> HashMap<WriteId, WriteReply> {
        let mut known = HashMap::new();
        if asked.is_empty() {
            return known;
        }
        let peers = self.view.rebalance().peers();
        let named = asked.iter().map(|request| wire::WriteId {
            age: Some(request.started.elapsed().as_millis() as i64),
            ..request.id.into()
        });
        let wire: Vec<_> = named.collect();
        let ids = asked.iter().map(|request| request.id);
        let replies = parallel_map(&peers, PARALLEL, |peer| {
            let recalled = self
                .peers
                .call(peer, |client| client.recall_writes(wire.clone()));
            recalled.map_err(|e| debug!("writes are not recalled: {e}"))
        });
        for reply in replies {
            let Ok(results) = reply else {
                // That one may know them.
                return ids.map(|id| (id, WriteReply::Unfinished)).collect();
            };
            for (id, result) in ids.clone().zip(results) {
                let reply = WriteReply::from(result);
                let is_known = reply != WriteReply::Done(WriteOutcome::default());
                // Who knows that it was undone, or not finished, knows more than others.
                if is_known && !matches!(known.get(&id), Some(known) if rank(known) > rank(&reply))
                {
                    known.insert(id, reply);
                }
            }
        }
        known
    }

    /// What became of these writes, as far as this node knows, for a peer that executes those that
    /// nobody knows. Asks the coordinators of those that may not be finished.
    pub fn recall_writes(&self, ids: Vec<wire::WriteId>) -> Vec<WriteReply> {
        let now = self.view.clock_ms();
        let is_finished = |version| {
            self.storage.unfinished.keys_at(version).iter().all(|key| {
                self.view.clock_ms() < now + ASKING_MS
                    && self.lookup.wait_for_write(Key::new(key), version)
            })
        };
        let recall = |id: wire::WriteId| {
            let age = id.age.and_then(|age| u64::try_from(age).ok());
            let started = now.saturating_sub(age.unwrap_or(ATTEMPT_LIFETIME_MS) + CALL_MS);
            let id = id.into();
            match self.recent.recall_for_peer(id, started, now) {
                WriteStatus::Unknown | WriteStatus::AskedFor => {
                    WriteReply::Done(WriteOutcome::default())
                }
                known @ WriteStatus::Known(outcome)
                    if is_finished(outcome.version) && self.recent.recall(id, started) == known =>
                {
                    reply_of(outcome)
                }
                WriteStatus::Known(_) | WriteStatus::Forgotten | WriteStatus::Running => {
                    WriteReply::Unfinished
                }
            }
        };
        ids.into_iter().map(recall).collect()
    }
}

/// Larger for what counts more of the replies of several peers.
fn rank(reply: &WriteReply) -> u8 {
    match reply {
        WriteReply::Unfinished | WriteReply::NotPrimary => 2,
        WriteReply::Refused(_) => 1,
        WriteReply::Done(_) => 0,
    }
}

/// The reply to another attempt of a write with that outcome.
fn reply_of(outcome: WriteOutcome) -> WriteReply {
    match outcome.is_undone {
        true => WriteReply::Refused(
            RefusalKind::Aborted
                .because("an earlier attempt of this write was refused or rolled back"),
        ),
        false => WriteReply::Done(outcome),
    }
}
