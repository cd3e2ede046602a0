//! Evicts the least recently used keys of a cache when this node nears its memory limit.
//!
//! A member only proposes victims, by the reads that their holders have served. The leader deletes those that have not
//! been written since.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::request::Request;
use crate::protocol::placement::Key;
use crate::store::eviction::CacheKeys;
use crate::store::eviction::victims::Sample;
use crate::store::log::{Language, Log};
use crate::store::storage::memory::MemoryLog;
use crate::store::table::STRIPES;

/// One round frees the limit divided by this number.
const ROUND_DIVISOR: usize = 64;

/// The pause while there is room, and the pause after a round that has found nothing.
const PAUSE: Duration = Duration::from_millis(20);
const FUTILE_PAUSE: Duration = Duration::from_millis(250);

/// Keeps room free until the log stops, and logs when the memory is full.
pub(crate) fn evict(log: &Log, cache: &CacheKeys) {
    let (local, mut memory_log) = (&log.local, MemoryLog::default());
    let (memory, mut stripes, mut pause) = (&local.memory, (0..STRIPES).cycle(), Duration::ZERO);
    memory.set_can_evict(!cache.is_empty());
    while !log.stopped.wait_for(pause) {
        memory_log.update(memory.full(local.table.usage()));
        pause = if cache.is_empty() {
            FUTILE_PAUSE
        } else {
            PAUSE
        };
        // An eviction would delete a key that a legacy client has just put.
        if local.node.has_legacy() {
            memory.set_can_evict(false);
            continue;
        }
        let Some(epoch) = local
            .epoch()
            .filter(|it| it.seat.is_some() && memory.is_tight(local.table.usage()))
        else {
            memory.set_can_evict(!cache.is_empty());
            continue;
        };
        let mut sample = Sample::new(memory.present_limit() / ROUND_DIVISOR);
        for stripe in stripes.by_ref().take(STRIPES) {
            cache.each_in(&local.table, stripe, |row, idle| {
                if epoch.held.contains(row.key().point) {
                    sample.add(row, idle);
                }
            });
            if sample.is_complete() {
                break;
            }
        }
        let candidates = sample.candidates.iter_mut();
        let mut times = Vec::from_iter(candidates.map(|it| {
            (
                Key {
                    point: it.point,
                    bytes: &it.key,
                },
                &mut it.idle,
            )
        }));
        log.holders.add_reads(&epoch, &mut times);
        let victims = sample.into_victims().into_iter();
        let victims = Vec::from_iter(victims.map(|it| (it.key.to_vec().into(), it.version)));
        memory.set_can_evict(!victims.is_empty());
        if victims.is_empty() {
            pause = FUTILE_PAUSE;
        } else if let Ok(reply) = log.call(Language::Upkeep, Request::Evict(victims).body()) {
            local.evicted.fetch_add(super::decoded(&reply), Relaxed);
            pause = Duration::ZERO;
        }
        log.report_room();
    }
}
