//! `MemoryBudget`: decides which writes fit under `--max-memory`, and when the memory counts as full.
//!
//! A deletion replaces a value by a tombstone, which must stay for a while (see `rebalance_driver::sweeper`). If
//! tombstones counted like values, deleting small values would free almost nothing. If they did not count at
//! all, a client that creates and deletes keys could exhaust the host's memory. Tombstones therefore have an
//! allowance of their own, and only the bytes beyond that allowance count towards the limit.
//!
//! Background threads free memory, and a fast writer can outrun them. While one of them can evict or promises
//! [`Relief`], the node refuses nothing. It accepts the writes that take it over the limit, and then says that it is
//! *making room*. The primaries hold further writes back until it is below the limit again.
//!
//! Delivering a stream's entry to a consumer group takes memory until the entry is acknowledged. A backlog that has
//! filled the node could thus never be consumed, so such writes may use a *reserve* above the limit.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use log::warn;

use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::limits::StoreLimits;
use crate::store::container::Container;
use crate::store::table::Usage;
use crate::sys::{Instant, Mutex};

/// The allowance for tombstones is the memory limit divided by this number.
const ALLOWANCE_DIVISOR: usize = 4;

/// The smallest allowance for tombstones, in bytes.
const MIN_ALLOWANCE: usize = 64 << 20;

/// The minimum time between two warnings that the memory is full. A node that is close to its limit can become
/// full again after every deletion.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// Eviction keeps the memory limit divided by this number free, so that writes seldom have to wait.
const HEADROOM_DIVISOR: usize = 16;

/// The reserve for deliveries is the memory limit divided by this number.
const RESERVE_DIVISOR: usize = 32;

/// No write waits for the expiry of less than the memory divided by this number.
pub(crate) const TRICKLE_DIVISOR: usize = 50;

/// The ways in which memory becomes free without a client's help, apart from eviction.
#[derive(Clone, Copy)]
pub(crate) enum Relief {
    Expiry,
    /// Tombstones are being dropped.
    Sweep,
}

/// Applies the memory limit of one node. It is shared between threads.
#[derive(Default)]
pub(crate) struct MemoryBudget {
    limits: StoreLimits,
    container: OnceLock<Container>,
    /// The part of the limit for which the container has no room at the moment.
    shortfall: AtomicUsize,
    /// The bytes that the last refused write needed, or 0 if a write has been given memory since then.
    refused: AtomicUsize,
    /// For each kind of relief, until when it is promised. The lock is held only to read or set a time.
    reliefs: Mutex<[Option<Instant>; 2]>,
    /// True until the eviction thread finds nothing to evict. This does not lapse while the process is paused.
    can_evict: AtomicBool,
    /// True if the eviction thread wants to be woken when the memory becomes tight.
    has_alarm: AtomicBool,
}

impl MemoryBudget {
    pub fn new(limits: StoreLimits) -> MemoryBudget {
        MemoryBudget {
            limits,
            ..MemoryBudget::default()
        }
    }

    /// Returns the limit in bytes, or `None` if there is no limit.
    pub fn limit(&self) -> Option<usize> {
        (self.limits.memory != usize::MAX).then_some(self.limits.memory)
    }

    pub fn fit_into(&self, container: Container) {
        self.container.get_or_init(|| container);
        self.adapt(Usage::default(), container.overhead());
    }

    pub fn container(&self) -> Option<Container> {
        self.container.get().copied()
    }

    /// Lowers or restores the limit, given the resident memory of the process without its requests.
    pub fn adapt(&self, usage: Usage, resident: usize) {
        if let Some(container) = self.container.get() {
            let safe = container.safe_limit(self.counted(usage), resident);
            self.shortfall
                .store(self.limits.memory.saturating_sub(safe), Relaxed);
        }
    }

    /// Returns the limit, or as much of it as the container has room for.
    pub fn present_limit(&self) -> usize {
        self.limits.memory - self.shortfall.load(Relaxed)
    }

    /// Returns how many bytes of `usage` count towards the limit.
    pub fn counted(&self, usage: Usage) -> usize {
        usage.values + self.beyond_allowance(usage.tombstones)
    }

    /// Promises that memory will be freed in the given way during the next `time`, if that is needed.
    pub fn promise(&self, relief: Relief, time: Duration) {
        self.reliefs.lock()[relief as usize] = Some(Instant::now() + time);
    }

    pub fn can_evict(&self) -> bool {
        self.can_evict.load(Relaxed)
    }

    pub fn set_can_evict(&self, can_evict: bool) {
        self.can_evict.store(can_evict, Relaxed);
    }

    /// Returns true if writes should wait for this many bytes to become free. If they waited for a trickle, a node that
    /// is full would stall its clients instead of telling them.
    pub fn is_worth_a_wait(&self, bytes: usize) -> bool {
        bytes > self.present_limit() / TRICKLE_DIVISOR
    }

    pub fn is_promised(&self, relief: Relief) -> bool {
        self.reliefs.lock()[relief as usize].is_some_and(|until| Instant::now() < until)
    }

    /// Returns true if the limit is exceeded, but not for long.
    pub fn is_making_room(&self, usage: Usage) -> bool {
        self.counted(usage) > self.present_limit() && self.expects_room(usage)
    }

    fn expects_room(&self, usage: Usage) -> bool {
        self.can_evict() || self.is_promised(Relief::Expiry) || self.awaits_sweep(usage)
    }

    fn awaits_sweep(&self, usage: Usage) -> bool {
        self.beyond_allowance(usage.tombstones) > 0 && self.is_promised(Relief::Sweep)
    }

    /// Returns true if the node is so close to its limit that values should be evicted or expired in a hurry.
    pub fn is_tight(&self, usage: Usage) -> bool {
        // No value should have to make room for tombstones that are about to go.
        let lasting = if self.awaits_sweep(usage) {
            usage.values
        } else {
            self.counted(usage)
        };
        let limit = self.present_limit();
        lasting > limit - limit / HEADROOM_DIVISOR
    }

    /// Makes [`take_alarm`](MemoryBudget::take_alarm) return true once, when the memory is tight.
    pub fn set_alarm(&self) {
        self.has_alarm.store(true, Relaxed);
    }

    pub fn take_alarm(&self, usage: Usage) -> bool {
        self.has_alarm.load(Relaxed) && self.is_tight(usage) && self.has_alarm.swap(false, Relaxed)
    }

    /// Checks that an entry of the size `new` may replace an entry of the size `old` while `usage` is taken, and
    /// adds the growth to `usage`. The deletion of a value is always accepted.
    ///
    /// # Errors
    /// Fails if the write would raise the counted bytes above the limit, and no relief is promised.
    pub fn admit(&self, usage: &mut Usage, old: Usage, new: Usage) -> Result<(), StoreError> {
        let tombstones = (usage.tombstones + new.tombstones).saturating_sub(old.tombstones);
        let before = old.values + self.beyond_allowance(usage.tombstones);
        let after = new.values + self.beyond_allowance(tombstones);
        let growth = after.saturating_sub(before);
        if let Err(refusal) = self.check(growth, *usage) {
            self.on_refused(growth);
            return Err(refusal);
        }
        if growth > 0 {
            self.refused.store(0, Relaxed);
        }
        // Memory that the write frees is not subtracted, because the write may still be rolled back.
        usage.values += new.values.saturating_sub(old.values);
        usage.tombstones = usage.tombstones.max(tombstones);
        Ok(())
    }

    /// Records that a write has been refused which needed this many bytes.
    pub fn on_refused(&self, growth: usize) {
        // A write that is huge compared with the limit must not make a mostly empty node report that it is full.
        self.refused
            .store(growth.min(self.present_limit() / 2), Relaxed);
    }

    /// Admits a delivery that [`admit`](MemoryBudget::admit) has refused, and adds its growth to `usage`. Returns false
    /// if the delivery does not fit into the reserve either.
    pub fn admit_to_reserve(&self, usage: &mut Usage, old: Usage, new: Usage) -> bool {
        let growth = new.values.saturating_sub(old.values);
        if !self.has_reserve_for(growth, *usage) {
            return false;
        }
        usage.values += growth;
        true
    }

    pub fn has_reserve_for(&self, growth: usize, usage: Usage) -> bool {
        let limit = self.present_limit();
        (self.counted(usage) + growth).saturating_sub(limit) <= limit / RESERVE_DIVISOR
    }

    /// Returns the refusal that writes receive if the memory is full, or else `None`.
    ///
    /// Writes stop short of the limit, so the memory also counts as full while the last refused write would
    /// still not fit.
    pub fn full(&self, usage: Usage) -> Option<StoreError> {
        self.check(self.refused.load(Relaxed).max(1), usage).err()
    }

    fn check(&self, growth: usize, usage: Usage) -> Result<(), StoreError> {
        let (memory, used) = (self.present_limit(), self.counted(usage));
        let limits = StoreLimits {
            memory,
            ..self.limits
        };
        let Err(mut refusal) = limits.check_memory(growth, used) else {
            return Ok(());
        };
        // A huge value is not worth most of the cache.
        if growth <= memory / 2 && self.expects_room(usage) {
            return Ok(());
        }
        if let Some(container) = self.container.get()
            && self.limits.memory >= container.default_limit()
        {
            refusal = container.refusal(used);
        }
        match self.beyond_allowance(usage.tombstones) {
            0 => Err(refusal),
            bytes => Err(RefusalKind::OutOfSpace.because(format!(
                "{}; the tombstones of deleted keys take {bytes} of these bytes, because they must be \
                 kept while keys move or are lost, or a legacy node may return (see storestatus)",
                refusal.reason()
            ))),
        }
    }

    /// Returns true if the tombstones should be dropped as soon as possible, to keep them within their allowance.
    pub fn has_many_tombstones(&self, usage: Usage) -> bool {
        usage.tombstones > self.allowance() / 2
    }

    fn beyond_allowance(&self, tombstones: usize) -> usize {
        tombstones.saturating_sub(self.allowance())
    }

    fn allowance(&self) -> usize {
        let (limit, least) = match self.container.get() {
            Some(container) => (
                self.limits.memory.min(container.default_limit()),
                MIN_ALLOWANCE >> container.halvings(),
            ),
            None => (self.limits.memory, MIN_ALLOWANCE),
        };
        (limit / ALLOWANCE_DIVISOR).max(least)
    }
}

/// Logs when the memory becomes full and when it has room again.
#[derive(Default)]
pub(crate) struct MemoryLog {
    /// True if the last line said that the memory is full.
    says_full: bool,
    warned_at: Option<Instant>,
}

impl MemoryLog {
    /// Logs a line if `full`, the result of [`MemoryBudget::full`], contradicts the last line.
    pub fn update(&mut self, full: Option<StoreError>) {
        let may_warn = |at: Instant| at.elapsed() >= WARNING_INTERVAL;
        match full {
            Some(refusal) if !self.says_full && self.warned_at.is_none_or(may_warn) => {
                warn!("refusing writes, because {}", refusal.reason());
                (self.says_full, self.warned_at) = (true, Some(Instant::now()));
            }
            None if self.says_full => {
                warn!("the memory for keys and values has room again, so writes are accepted");
                self.says_full = false;
            }
            _ => (),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTHING: Usage = usage(0, 0);

    const fn usage(values: usize, tombstones: usize) -> Usage {
        Usage { values, tombstones }
    }

    fn budget(memory: usize) -> MemoryBudget {
        MemoryBudget::new(StoreLimits {
            memory,
            ..StoreLimits::default()
        })
    }

    #[test]
    fn creating_and_deleting_keys_stops_at_the_limit_plus_the_allowance() {
        const ROW: usize = 1 << 20;
        for (limit, bound) in [(2 * ROW, 66 * ROW), (400 * ROW, 500 * ROW)] {
            let (budget, mut held) = (budget(limit), NOTHING);
            let admit = |mut held, old, new| budget.admit(&mut held, old, new);
            while admit(held, NOTHING, usage(ROW, 0)).is_ok() {
                held.values = ROW;
                admit(held, usage(ROW, 0), usage(0, ROW)).unwrap();
                held = usage(0, held.tombstones + ROW);
                assert!(held.tombstones <= bound);
            }
            assert_eq!(held.tombstones, bound);
            assert!(admit(held, NOTHING, usage(0, ROW)).is_err());
            assert!(budget.full(held).unwrap().reason().contains("tombstones"));
            // A deleted key can be written again, because its tombstone goes.
            admit(held, usage(0, ROW), usage(ROW, 0)).unwrap();
        }
    }

    #[test]
    fn a_node_that_expects_relief_goes_over_its_limit_and_is_not_full() {
        let (budget, mut held) = (budget(1_000), usage(900, 0));
        budget.promise(Relief::Sweep, Duration::from_hours(1));
        assert!(
            budget.admit(&mut held, NOTHING, usage(200, 0)).is_err(),
            "there are no tombstones to drop"
        );
        assert!(budget.is_making_room(usage(900, 2 * MIN_ALLOWANCE)));
        assert!(!budget.is_tight(usage(900, 2 * MIN_ALLOWANCE)));
        budget.set_can_evict(true);
        assert!(budget.admit(&mut held, NOTHING, usage(501, 0)).is_err());
        budget.admit(&mut held, NOTHING, usage(200, 0)).unwrap();
        assert!(budget.is_making_room(held) && budget.full(held).is_none());
        budget.set_can_evict(false);
        assert!(!budget.is_making_room(held) && budget.full(held).is_some());
    }

    #[test]
    fn the_limit_follows_the_memory_that_is_left_in_a_container() {
        let (budget, held) = (budget(100 << 20), usage(50 << 20, 0));
        budget.fit_into(Container::new(256 << 20, false, None, None));
        budget.adapt(held, 220 << 20);
        assert!(budget.full(held).is_some() && budget.is_tight(held));
        budget.adapt(NOTHING, 220 << 20);
        assert!(budget.full(NOTHING).is_none());
        budget.adapt(held, 80 << 20);
        assert!(budget.full(held).is_none() && budget.full(usage(100 << 20, 0)).is_some());
    }

    #[test]
    fn a_value_can_be_deleted_however_far_the_limit_is_exceeded() {
        let mut held = usage(5_000, 2 * MIN_ALLOWANCE);
        let deleted = budget(1_000).admit(&mut held, usage(100, 0), usage(0, 100));
        assert!(deleted.is_ok());
    }

    #[test]
    fn the_memory_is_full_while_the_last_refused_write_would_not_fit() {
        let budget = budget(1_000);
        let is_full = |values| budget.full(usage(values, 0)).is_some();
        let admit = |held, new| budget.admit(&mut usage(held, 0), NOTHING, usage(new, 0));
        assert!(!is_full(999) && is_full(1_000));
        assert!(admit(800, 300).is_err());
        assert!(is_full(800) && !is_full(700));
        assert!(admit(800, 100).is_ok());
        assert!(!is_full(900));
        assert!(admit(100, 5_000).is_err());
        assert!(!is_full(100));
    }
}
