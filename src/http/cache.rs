//! `Cache`: answers that are computed once for all who ask at about the same time.
//!
//! An answer is good for a second, and for twenty times as long as it took to compute it (at most
//! 5 s). So a node spends little time on answers, however many pages are open.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use crate::sys::{Instant, Mutex};

/// The most answers kept.
const MAX_ANSWERS: usize = 64;

/// How long an answer is good for, at least and at most.
const MIN_AGE: Duration = Duration::from_secs(1);
const MAX_AGE: Duration = Duration::from_secs(5);

/// How many times as long as it took to compute.
const AGE_FACTOR: u32 = 20;

/// How long one waits for an answer that another thread computes.
const WAIT: Duration = Duration::from_secs(10);

/// The last answer, and until when it is good. None before the first one.
type Answer = Option<(Arc<Vec<u8>>, Instant)>;

/// Answers by what was asked.
#[derive(Default)]
pub(super) struct Cache {
    /// The map is locked for a look-up, an answer while it is computed.
    answers: Mutex<HashMap<Vec<u8>, Arc<Mutex<Answer>>>>,
}

impl Cache {
    /// The answer to `question`, which `compute` computes if it must be. None if too many are
    /// asked for, or one takes too long. Blocks as long as `compute` does, at most 10 s longer.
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

    /// Where the answer to `question` is or will be. None if there are too many others.
    fn find(&self, question: &[u8], now: Instant) -> Option<Arc<Mutex<Answer>>> {
        let mut answers = self.answers.lock();
        if answers.len() >= MAX_ANSWERS {
            let is_good = |answer: &Answer| answer.as_ref().is_some_and(|(_, until)| *until >= now);
            answers.retain(|_, answer| answer.try_lock().is_none_or(|answer| is_good(&answer)));
        }
        // The status, whose question is empty, is answered in any case.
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
