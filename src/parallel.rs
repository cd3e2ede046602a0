//! `parallel_map` applies a function to several items at the same time.

use crate::sys::{Mutex, thread};

/// Calls `apply` on all `items`, at most `parallel` at a time, and returns the results in no particular
/// order. Blocks until all calls have finished.
///
/// The work runs on the caller's thread and on new threads. If threads cannot be started, fewer are
/// used. If `apply` panics on a new thread, all results of that thread are omitted.
pub fn parallel_map<'a, T: Sync, R: Send>(
    items: &'a [T],
    parallel: usize,
    apply: impl Fn(&'a T) -> R + Sync,
) -> Vec<R> {
    let waiting = Mutex::new(items.iter());
    let next = || waiting.lock().next();
    let work = || std::iter::from_fn(next).map(&apply).collect::<Vec<R>>();
    thread::scope(|scope| {
        let start = |_| thread::Builder::new().spawn_scoped(scope, work).ok();
        let workers: Vec<_> = (1..parallel.min(items.len())).filter_map(start).collect();
        let mut results = work();
        for worker in workers {
            results.extend(worker.join().unwrap_or_default());
        }
        results
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_item_has_one_result_for_any_number_of_items() {
        for count in [0, 1, 7, 100] {
            let items: Vec<usize> = (0..count).collect();
            let mut results = parallel_map(&items, 8, |item| item * 2);
            results.sort_unstable();
            let expected: Vec<usize> = items.iter().map(|item| item * 2).collect();
            assert_eq!(results, expected);
        }
    }
}
