//! Caches responses, so that requests that arrive at about the same time share one computation.
//!
//! A response stays valid for twenty times as long as it took to compute, but for at least 1 s and at most
//! 5 s. This limits the time that a node spends on responses, no matter how many browsers show its page.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use crate::sys::{Instant, Mutex};

/// The maximum number of cached responses.
const MAX_ANSWERS: usize = 64;

/// The minimum and the maximum time for which a response stays valid.
const MIN_AGE: Duration = Duration::from_secs(1);
const MAX_AGE: Duration = Duration::from_secs(5);

/// A response stays valid for this multiple of the time that it took to compute.
const AGE_FACTOR: u32 = 20;

/// How long a request waits for a response that another thread is computing.
const WAIT: Duration = Duration::from_secs(10);

/// The most recent response and the time at which it expires, or `None` if none has been computed yet.
type Answer = Option<(Arc<Vec<u8>>, Instant)>;

/// Cached responses, indexed by a byte string that identifies the request.
#[derive(Default)]
pub(super) struct Cache {
    /// The outer lock is held only during a lookup. Each inner lock is held while its response is computed.
    answers: Mutex<HashMap<Vec<u8>, Arc<Mutex<Answer>>>>,
}

impl Cache {
    /// Returns the cached response to `question`, and calls `compute` if there is no valid response. Returns
    /// `None` if the cache is full, or if another thread is still computing the response after 10 s.
    pub fn get(&self, question: &[u8], compute: impl FnOnce() -> Vec<u8>) -> Option<Arc<Vec<u8>>> {
        let began = Instant::now();
        let found = self.find(question, began)?;
        let mut answer = found.try_lock_for(WAIT)?;
        if let Some((bytes, until)) = &*answer
            && *until >= began
        {
            return Some(bytes.clone());
        }
        let bytes = Arc::new(compute());
        let now = Instant::now();
        let age = ((now - began) * AGE_FACTOR).clamp(MIN_AGE, MAX_AGE);
        *answer = Some((bytes.clone(), now + age));
        Some(bytes)
    }

    /// Finds or creates the cache slot for `question`. Returns `None` if there is no room for a new slot.
    fn find(&self, question: &[u8], now: Instant) -> Option<Arc<Mutex<Answer>>> {
        let mut answers = self.answers.lock();
        if answers.len() >= MAX_ANSWERS {
            let is_good = |answer: &Answer| answer.as_ref().is_some_and(|(_, until)| *until >= now);
            answers.retain(|_, answer| answer.try_lock().is_none_or(|answer| is_good(&answer)));
        }
        // The empty question stands for the status, which gets a slot even when the cache is full.
        let may_add = answers.len() < MAX_ANSWERS || question.is_empty();
        let is_known = answers.contains_key(question);
        (may_add || is_known).then(|| answers.entry(question.to_vec()).or_default().clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use std::thread;

    #[test]
    fn many_who_ask_at_once_cost_one_computation() {
        let (cache, computed) = (Cache::default(), AtomicUsize::new(0));
        let ask = || {
            cache.get(b"status", || {
                computed.fetch_add(1, Relaxed);
                thread::sleep(Duration::from_millis(20));
                b"answer".to_vec()
            })
        };
        thread::scope(|scope| {
            let asked: Vec<_> = (0..100).map(|_| scope.spawn(ask)).collect();
            for asked in asked {
                assert_eq!(asked.join().unwrap().unwrap().as_slice(), b"answer");
            }
        });
        assert_eq!(computed.load(Relaxed), 1);
    }

    #[test]
    fn no_more_answers_are_kept_than_the_maximum() {
        let cache = Cache::default();
        let asked = (0..1000u32).filter_map(|n| cache.get(&n.to_be_bytes(), Vec::new));
        assert_eq!(asked.count(), MAX_ANSWERS);
        assert!(cache.get(b"", Vec::new).is_some());
    }
}
