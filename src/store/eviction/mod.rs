//! Eviction: deletes the least recently used keys of a cache when a replica nears its memory limit.
//!
//! The replica knows that it needs room, but only a key's primary can delete the key. So the replica asks the
//! primaries of its cache keys to evict, each in proportion to its share of them. It does so in small rounds, because
//! the other replicas of those keys are usually doing the same.
//!
//! A primary samples a few stripes of its table, and takes the stripes in turn. Every replica answers reads, so the
//! primary asks the other replicas when they last read the sampled keys. The reads themselves cause no messages.
//!
//! The primary evicts the `victims` with ordinary replicated deletions, on the condition that their versions have not
//! changed. Like an expiry, an eviction ranks just above the value that it removes, so it never beats what a client
//! writes later.
//!
//! This module calls `writing` and the parts below it.

mod cache_keys;
pub(super) mod victims;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use log::debug;

pub use self::cache_keys::CacheKeys;
use self::victims::{Candidate, MAX_VICTIMS, Sample};
use super::cluster::peers::Peers;
use super::cluster::view::View;
use super::dedup::deduplicator::Deduplicator;
use super::dedup::result_cache::WriteStatus;
use super::rebalance::Routing;
use super::storage::Storage;
use super::writing::primary::Primary;
use crate::base::parallel::parallel_map;
use crate::base::plural::counted;
use crate::diststore::TStoreSyncClient;
use crate::protocol::placement::{Key, ProcessId};
use crate::protocol::request::{Condition, WriteIds, WriteRequest};
use crate::protocol::stripes::{STRIPES, points_of};
use crate::protocol::types::CALL_TIMEOUT;
use crate::sys::{Instant, Mutex};

/// One round evicts at most the memory limit divided by this number.
const ROUND_DIVISOR: usize = 64;

/// How long writes still wait for room once the rounds find nothing to evict.
const PATIENCE: Duration = Duration::from_secs(5);

/// The pause after a round that has evicted nothing, while writes may be waiting.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The distance between two stripes that are taken in turn. Neighbouring stripes have the same primary, which would
/// lose all its keys while the other primaries lost none. This distance divides the ring in the golden ratio.
const STRIDE: usize = 159;

/// The maximum number of nodes that are called at the same time.
const PARALLEL: usize = 8;

/// Both sides of the `evict` call. Threads share one instance.
pub(crate) struct Evictor {
    view: Arc<View>,
    peers: Arc<Peers>,
    storage: Arc<Storage>,
    dedup: Arc<Deduplicator>,
    primary: Arc<Primary>,
    cache: CacheKeys,
    /// The turn of the next stripe in which to measure the primaries' shares.
    measured: AtomicUsize,
    /// The turn of the next stripe in which to look for victims.
    sampled: AtomicUsize,
    /// The deletions that some replica has not acknowledged yet. The lock is never held during a call.
    stalled: Mutex<Vec<WriteRequest>>,
    evicted: AtomicU64,
}

impl Evictor {
    pub fn new(
        view: &Arc<View>,
        peers: &Arc<Peers>,
        storage: &Arc<Storage>,
        dedup: &Arc<Deduplicator>,
        primary: &Arc<Primary>,
    ) -> Evictor {
        Evictor {
            view: view.clone(),
            peers: peers.clone(),
            storage: storage.clone(),
            dedup: dedup.clone(),
            primary: primary.clone(),
            cache: CacheKeys::default(),
            measured: AtomicUsize::default(),
            sampled: AtomicUsize::default(),
            stalled: Mutex::default(),
            evicted: AtomicU64::default(),
        }
    }

    pub fn declare(&mut self, cache: CacheKeys) {
        if !cache.is_empty() {
            self.storage.table.track_reads();
        }
        self.cache = cache;
    }

    /// Returns the number of keys that this node has evicted as their primary, or None if it has no cache.
    pub fn evicted(&self) -> Option<u64> {
        (!self.cache.is_empty()).then(|| self.evicted.load(Relaxed))
    }

    /// Runs a round if this node's memory is tight. Returns the pause before the next round, if one is needed soon.
    /// `failing_since` is the time of the first of the rounds in a row that have found nothing to evict.
    pub fn make_room(&self, failing_since: &mut Option<Instant>) -> Option<Duration> {
        let memory = &self.storage.memory;
        if memory.limit().is_none() || self.cache.is_empty() {
            return None;
        }
        let mut report = |expects_room: bool| {
            if expects_room {
                *failing_since = None;
                memory.set_can_evict(true);
            } else if failing_since.get_or_insert_with(Instant::now).elapsed() >= PATIENCE {
                memory.set_can_evict(false);
            }
        };
        if self.view.node.has_legacy() {
            report(false);
            return None;
        }
        self.remove_ended(&mut self.stalled.lock());
        if !memory.is_tight(self.storage.table.usage()) {
            report(true);
            memory.set_alarm();
            return None;
        }
        let routing = self.view.routing().clone();
        let shares = self.shares(&routing, memory.present_limit() / ROUND_DIVISOR + 1);
        let counts = parallel_map(&shares, PARALLEL, |(primary, bytes)| {
            self.ask(primary, routing.me(), *bytes)
        });
        report(counts.iter().any(Option::is_some));
        if counts.iter().any(|count| *count > Some(0)) {
            return Some(Duration::ZERO);
        }
        memory.can_evict().then_some(RETRY_PAUSE)
    }

    /// Divides up to `bytes` among the primaries of a sample of this node's cache keys.
    fn shares<'a>(&self, routing: &'a Routing, bytes: usize) -> Vec<(&'a ProcessId, usize)> {
        let mut sizes: BTreeMap<&ProcessId, usize> = BTreeMap::new();
        let (mut keys, mut total) = (0, 0);
        for stripe in stripes_in_turn(&self.measured) {
            self.cache.each_in(&self.storage.table, stripe, |row, _| {
                if routing.is_current_replica(row.key())
                    && let Some(primary) = routing.primary(row.key())
                {
                    *sizes.entry(primary).or_default() += row.size();
                    (keys, total) = (keys + 1, total + row.size());
                }
            });
            if total >= bytes || keys >= MAX_VICTIMS {
                break;
            }
        }
        let divisor = total.div_ceil(bytes).max(keys / MAX_VICTIMS);
        sizes
            .into_iter()
            .map(|(primary, size)| (primary, size.div_ceil(divisor)))
            .collect()
    }

    /// Lets `primary` [`evict`](Evictor::evict) for this node.
    fn ask(&self, primary: &ProcessId, me: &ProcessId, bytes: usize) -> Option<usize> {
        if primary == me {
            return self.evict(me, bytes);
        }
        match self.peers.ask(&primary.location, |client| {
            client.evict(me.into(), bytes as i64)
        }) {
            Ok(count) => usize::try_from(count).ok(),
            Err(e) => {
                debug!("could not ask a primary to evict: {e}");
                Some(0)
            }
        }
    }

    /// Evicts about `bytes` of the cache keys that have this node as their primary and `replica` as a replica. Returns
    /// the number of evicted keys, or None if there are no such keys.
    pub fn evict(&self, replica: &ProcessId, bytes: usize) -> Option<usize> {
        // Stalled deletions free nothing yet. If more were added in every round, they would empty the cache.
        let mut stalled = self.stalled.lock();
        self.remove_ended(&mut stalled);
        if !stalled.is_empty() {
            return Some(0);
        }
        drop(stalled);
        let routing = self.view.routing().clone();
        let (placement, replicas) = (routing.current(), routing.replicas()?);
        let mut sample = Sample::new(bytes);
        let is_shared = |point: u32| {
            let key = Key { point, bytes: b"" };
            placement.is_primary(routing.me(), key) && placement.owns(replica, key, replicas)
        };
        for stripe in stripes_in_turn(&self.sampled) {
            let points = points_of(stripe);
            if !is_shared(*points.start()) && !placement.arc_starts(points).any(is_shared) {
                continue;
            }
            self.cache
                .each_in(&self.storage.table, stripe, |row, idle| {
                    if is_shared(row.key().point) {
                        sample.add(row, idle);
                    }
                });
            if sample.is_complete() {
                break;
            }
        }
        self.add_uses_at_replicas(&routing, &mut sample.candidates);
        let mut requests = Vec::new();
        for (victim, id) in sample
            .into_victims()
            .into_iter()
            .zip(WriteIds::default().several())
        {
            assert!(
                self.cache.covers(&victim.key),
                "only the keys of a cache may be evicted"
            );
            requests.push(WriteRequest {
                // Mutation: `Some(Condition::Evictable(victim.version))` → `None` fails `written_after_it_was_chosen`.
                condition: Some(Condition::Evictable(victim.version)),
                ..WriteRequest::new((victim.key.into_vec(), None), id, CALL_TIMEOUT)
            });
        }
        if requests.is_empty() {
            return None;
        }
        // A deletion that was not executed is not retried. The next round chooses again.
        self.primary
            .write_as_primary(routing.me(), &Vec::from_iter(&requests));
        let count = self.remove_ended(&mut requests);
        self.stalled.lock().append(&mut requests);
        Some(count)
    }

    /// Lowers the idle time of each candidate to the shortest that one of its replicas reports.
    fn add_uses_at_replicas(&self, routing: &Routing, candidates: &mut [Candidate]) {
        let mut indexes: BTreeMap<&ProcessId, Vec<usize>> = BTreeMap::new();
        for (index, candidate) in candidates.iter().enumerate() {
            let key = Key {
                point: candidate.point,
                bytes: &candidate.key,
            };
            for replica in routing
                .current()
                .owners(key, routing.replicas().unwrap_or(0))
                .skip(1)
            {
                indexes.entry(replica).or_default().push(index);
            }
        }
        let questions = Vec::from_iter(indexes);
        let replies = parallel_map(&questions, PARALLEL, |(replica, indexes)| {
            let keys = || {
                indexes
                    .iter()
                    .map(|index| candidates[*index].key.to_vec())
                    .collect()
            };
            self.peers
                .ask(&replica.location, |client| client.idle_times(keys()))
        });
        for ((_, indexes), reply) in questions.into_iter().zip(replies) {
            // Making room matters more than choosing well, so the eviction goes on without a reply.
            for (index, millis) in indexes.into_iter().zip(reply.unwrap_or_default()) {
                let idle = u64::try_from(millis).map_or(Duration::MAX, Duration::from_millis);
                candidates[index].idle = candidates[index].idle.min(idle);
            }
        }
    }

    /// Removes the deletions that are not running any more, and returns how many of them have evicted their keys.
    fn remove_ended(&self, deletions: &mut Vec<WriteRequest>) -> usize {
        let mut count = 0;
        deletions.retain(|deletion| {
            let status = self.dedup.look_up(deletion);
            count += usize::from(
                matches!(status, WriteStatus::Known(it) if !it.is_unmet && !it.is_undone),
            );
            status == WriteStatus::Running
        });
        if count > 0 {
            debug!(
                "evicted {} from the cache, because memory is tight",
                counted(count, "key")
            );
        }
        self.evicted.fetch_add(count as u64, Relaxed);
        count
    }
}

/// Returns every stripe once. It continues where the last caller has stopped, which `turn` records.
fn stripes_in_turn(turn: &AtomicUsize) -> impl Iterator<Item = usize> {
    let first = turn.load(Relaxed);
    (first..STRIPES).chain(0..first).map(move |nth| {
        turn.store(nth + 1, Relaxed);
        nth * STRIDE % STRIPES
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_turns_reach_every_quarter_of_the_ring_and_all_turns_reach_every_stripe() {
        let turn = AtomicUsize::default();
        for _ in 0..100 {
            let quarters = Vec::from_iter(
                stripes_in_turn(&turn)
                    .take(6)
                    .map(|stripe| 4 * stripe / STRIPES),
            );
            assert!(
                (0..4).all(|quarter| quarters.contains(&quarter)),
                "{quarters:?}"
            );
            let mut all = Vec::from_iter(stripes_in_turn(&turn));
            all.sort_unstable();
            assert!(all.into_iter().eq(0..STRIPES));
        }
    }
}
