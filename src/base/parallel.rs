//! Runs several tasks at the same time, on threads that end with their tasks.

use std::panic::resume_unwind;

use crate::sys::{Mutex, shares, thread};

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

/// Works like [`parallel_map`] for work that any number of clients can ask a node for. It uses only as many new
/// threads as the share for helpers has left.
pub(crate) fn parallel_map_for_client<'a, T: Sync, R: Send>(
    items: &'a [T],
    parallel: usize,
    apply: impl Fn(&'a T) -> R + Sync,
) -> Vec<R> {
    let wanted = 1..parallel.min(items.len());
    let permits: Vec<_> = wanted.map_while(|_| shares().helpers.take()).collect();
    parallel_map(items, permits.len() + 1, apply)
}

/// Runs `task` on a new thread while this thread runs `meanwhile`, and returns the result of `task`. If no thread
/// can be started, both run on this thread.
pub(crate) fn alongside<R: Send>(task: impl FnOnce() -> R + Send, meanwhile: impl FnOnce()) -> R {
    let task = Mutex::new(Some(task));
    let run = || {
        let task = task.lock().take();
        task.expect("the task runs only once")()
    };
    thread::scope(|scope| {
        let worker = thread::Builder::new().spawn_scoped(scope, run);
        meanwhile();
        match worker {
            Ok(worker) => worker.join().unwrap_or_else(|panic| resume_unwind(panic)),
            Err(_) => run(),
        }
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
