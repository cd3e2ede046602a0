//! `LockQueues`: orders the waiters of each lock, so that a release wakes one waiter however many there are.
//!
//! A queue consists of the long polls that are waiting at the moment. Each poll says how long its caller has waited
//! in total, which gives the caller its place again in the next poll, even at another node after a failover.
//!
//! When the lock is free, the first waiter leaves the queue with an *offer*. The next waiter holds back until the key
//! has been written or the offer has run out. The node does not take the lock for a waiter, because a waiter that has
//! died unnoticed would then hold it for a whole time to live.
//!
//! Queues provide only order. The condition of the waiter's write is what excludes other holders, including those
//! that do not queue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use xxhash_rust::xxh3::xxh3_64;

use crate::sys::{Condvar, Instant, Mutex, wait_while};

/// How long an offer lasts. While offers go unused, the nth lasts an nth of this time, so the delay that dead waiters
/// cause grows only with the logarithm of their number.
const OFFER_TIME: Duration = Duration::from_millis(250);

/// At this number, all offers are forgotten. At worst, two waiters then race for a lock.
const MAX_OFFERS: usize = 4096;

/// When a waiter began to wait, in milliseconds since `LockQueues::created_at`, and a number that breaks ties.
type Rank = (i64, u64);

/// Shared between threads.
pub(crate) struct LockQueues {
    created_at: Instant,
    /// The lock is held only to look at or change the queues and offers.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// No queue is empty. `Admission` limits the number of waiters.
    queues: BTreeMap<Vec<u8>, BTreeMap<Rank, Arc<Condvar>>>,
    /// The last offer of each lock, by the hash of its key. An offer outlives its queue, or a holder that comes back
    /// at once would overtake the only waiter.
    offers: BTreeMap<u64, Offer>,
    arrivals: u64,
}

struct Offer {
    /// The version of the key's tombstone. Another version shows that the lock was taken and released in between.
    tombstone: Option<i64>,
    until: Instant,
    /// The number of offers in a row that were made for this tombstone.
    count: u32,
}

/// A waiter's place in a queue, which it gives up when this value is dropped.
pub(crate) struct Place<'a> {
    state: &'a Mutex<State>,
    key: &'a [u8],
    rank: Rank,
    became_first: Arc<Condvar>,
}

impl LockQueues {
    pub fn new() -> LockQueues {
        LockQueues {
            created_at: Instant::now(),
            state: Mutex::default(),
        }
    }

    /// Adds a waiter that began to wait for the lock `key` so many milliseconds ago.
    pub fn join<'a>(&'a self, key: &'a [u8], waited: i64) -> Place<'a> {
        let now = self.created_at.elapsed().as_millis() as i64;
        let mut state = self.state.lock();
        state.arrivals += 1;
        let rank = (now.saturating_sub(waited), state.arrivals);
        let became_first = Arc::new(Condvar::new());
        let queue = state.queues.entry(key.to_vec()).or_default();
        queue.insert(rank, became_first.clone());
        Place {
            state: &self.state,
            key,
            rank,
            became_first,
        }
    }
}

impl Place<'_> {
    /// Returns true as soon as this waiter is the first, or false at the deadline.
    pub fn wait_until_first(&self, deadline: Instant) -> bool {
        let is_behind =
            |state: &mut State| state.queues[self.key].keys().next() != Some(&self.rank);
        wait_while(
            &self.became_first,
            &mut self.state.lock(),
            deadline,
            is_behind,
        )
    }

    /// Offers the free lock to this waiter. If another waiter still has an offer, the error says when that ends.
    pub fn take_offer(&self, tombstone: Option<i64>) -> Result<(), Instant> {
        let hash = xxh3_64(self.key);
        let (offers, now) = (&mut self.state.lock().offers, Instant::now());
        let count = match offers.get(&hash).filter(|last| last.tombstone == tombstone) {
            Some(unused) if now < unused.until => return Err(unused.until),
            Some(unused) if now < unused.until + OFFER_TIME => unused.count.saturating_add(1),
            _ => 1,
        };
        if offers.len() == MAX_OFFERS {
            offers.clear();
        }
        let until = now + OFFER_TIME / count;
        offers.insert(
            hash,
            Offer {
                tombstone,
                until,
                count,
            },
        );
        Ok(())
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let queues = &mut self.state.lock().queues;
        let queue = queues.get_mut(self.key).expect("the queue has this waiter");
        queue.remove(&self.rank);
        if let Some(first) = queue.values().next() {
            first.notify_one();
        } else {
            queues.remove(self.key);
        }
    }
}
