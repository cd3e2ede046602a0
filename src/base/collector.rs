//! `Collector`: lets a thread wait for results that callbacks deliver on other threads.
//!
//! A channel would do the same, but it allocates a large block for each use, and wakes its receiver for each result.

use std::sync::Arc;

use crate::sys::{Condvar, Mutex};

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
}

impl<T> Collector<T> {
    pub fn with_capacity(capacity: usize) -> Collector<T> {
        let results = Vec::with_capacity(capacity);
        Collector(Arc::new(Shared {
            state: Mutex::new(State { results, open: 0 }),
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
        let is_last = state.open == 0;
        // The waiting thread often runs as soon as it is woken, and would otherwise block on the lock again.
        drop(state);
        if is_last {
            self.shared.completed.notify_one();
        }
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
