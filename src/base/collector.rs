//! `Collector`: gathers results that callbacks deliver on other threads.
//!
//! A channel would do the same, but it allocates a large block for each use, and wakes its receiver for each result.

use std::sync::Arc;

use crate::sys::{Condvar, Mutex, MutexGuard};

/// Gathers one result from each of its slots.
pub(crate) struct Collector<T>(Arc<Shared<T>>);

/// The place for one result. A slot that is dropped without being filled has no result.
pub(crate) struct Slot<T> {
    shared: Arc<Shared<T>>,
    index: usize,
    result: Option<T>,
}

struct Shared<T> {
    /// The lock is held only to add a slot or to store a result.
    state: Mutex<State<T>>,
    completed: Condvar,
}

struct State<T> {
    results: Vec<Option<T>>,
    /// The number of slots that still exist.
    open: usize,
    on_complete: Option<OnComplete<T>>,
}

type OnComplete<T> = Box<dyn FnOnce(Vec<Option<T>>) + Send>;

impl<T> Collector<T> {
    pub fn with_capacity(capacity: usize) -> Collector<T> {
        let results = Vec::with_capacity(capacity);
        Collector(Arc::new(Shared {
            state: Mutex::new(State {
                results,
                open: 0,
                on_complete: None,
            }),
            completed: Condvar::new(),
        }))
    }

    pub fn add_slot(&self) -> Slot<T> {
        let mut state = self.0.state.lock();
        state.results.push(None);
        state.open += 1;
        Slot {
            shared: self.0.clone(),
            index: state.results.len() - 1,
            result: None,
        }
    }

    /// Blocks until all slots are filled or dropped, and returns the results in the order of the slots.
    pub fn wait(self) -> Vec<Option<T>> {
        let mut state = self.0.state.lock();
        self.0
            .completed
            .wait_while(&mut state, |state| state.open > 0);
        std::mem::take(&mut state.results)
    }

    /// Works like [`wait`](Collector::wait), but passes the results to `on_complete` instead of blocking. It runs on
    /// the thread that ends the last slot, or at once if no slot is left.
    pub fn then(self, on_complete: impl FnOnce(Vec<Option<T>>) + Send + 'static) {
        let mut state = self.0.state.lock();
        state.on_complete = Some(Box::new(on_complete));
        self.0.finish_if_complete(state);
    }
}

impl<T> Shared<T> {
    fn finish_if_complete(&self, mut state: MutexGuard<'_, State<T>>) {
        if state.open > 0 {
            return;
        }
        if let Some(on_complete) = state.on_complete.take() {
            let results = std::mem::take(&mut state.results);
            drop(state);
            return on_complete(results);
        }
        // The waiting thread often runs as soon as it is woken, and would otherwise block on the lock again.
        drop(state);
        self.completed.notify_one();
    }
}

impl<T> Slot<T> {
    pub fn fill(mut self, result: Option<T>) {
        self.result = result;
    }
}

impl<T> Drop for Slot<T> {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.results[self.index] = self.result.take();
        state.open -= 1;
        self.shared.finish_if_complete(state);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_keep_the_order_of_their_slots_and_a_dropped_slot_has_none() {
        let collector = Collector::with_capacity(3);
        let [first, second, third] = [(); 3].map(|()| collector.add_slot());
        let filler = std::thread::spawn(move || {
            third.fill(Some('c'));
            drop(second);
            first.fill(Some('a'));
        });
        assert_eq!(collector.wait(), [Some('a'), None, Some('c')]);
        filler.join().unwrap();
    }
}
