//! `WriteSequence`: numbers the writes that one process coordinates, and tracks which are still pending.
//!
//! A write is *committed* once all replicas have the same final result, which is either the written entry or
//! its rollback. Until then the write is *pending*, and replicas must not return it to readers.

use std::collections::VecDeque;
use std::ops::Range;

use crate::protocol::placement::ProcessId;
use crate::protocol::versions::next_version;
use crate::sys::{Condvar, Instant, Mutex, wait_while};

/// Assigns ascending sequence numbers to the writes of one process. Threads share one instance.
#[derive(Debug)]
pub struct WriteSequence {
    /// The process that coordinates the writes.
    coordinator: ProcessId,
    /// A short id of the coordinator. It is part of every version that the coordinator assigns.
    writer: u16,
    /// Guards the sequence numbers. The lock is only held for a lookup or an update.
    numbers: Mutex<Numbers>,
    /// Notified when a write commits while a thread is waiting.
    committed: Condvar,
}

#[derive(Debug, Default)]
struct Numbers {
    /// The highest sequence number assigned so far.
    last: i64,
    /// The sequence numbers of the pending writes, in ascending order. No range is empty or touches the next.
    pending: VecDeque<Range<i64>>,
    /// The number of threads that are waiting for a write to commit.
    waiting: usize,
}

impl Numbers {
    fn first_pending(&self) -> i64 {
        self.pending
            .front()
            .map_or(self.last + 1, |first| first.start)
    }

    /// Returns the position of the range that has this number, if the number is pending.
    fn find(&self, number: i64) -> Option<usize> {
        let at = self.pending.partition_point(|range| range.end <= number);
        self.pending.get(at)?.contains(&number).then_some(at)
    }

    /// Marks consecutive numbers as committed.
    fn commit(&mut self, numbers: Range<i64>) {
        let found = self.find(numbers.start);
        debug_assert!(
            found.is_some_and(|at| numbers.end <= self.pending[at].end),
            "a write must be committed only once"
        );
        let Some(at) = found else {
            return;
        };
        let later = numbers.end..self.pending[at].end;
        self.pending[at].end = numbers.start;
        if !later.is_empty() {
            self.pending.insert(at + 1, later);
        }
        if self.pending[at].is_empty() {
            self.pending.remove(at);
        }
    }
}

impl WriteSequence {
    /// Creates the sequence of a process that has not coordinated any writes yet.
    pub fn new(coordinator: ProcessId) -> WriteSequence {
        WriteSequence {
            writer: coordinator.writer_id(),
            coordinator,
            numbers: Mutex::default(),
            committed: Condvar::new(),
        }
    }

    /// Creates the sequence for this node's next process id. A node can return to an earlier id when consensus is
    /// suspended, so the numbers continue well above any that a write in progress can still take from this sequence.
    pub(super) fn successor(&self, coordinator: ProcessId) -> WriteSequence {
        let next = WriteSequence::new(coordinator);
        next.numbers.lock().last = self.numbers.lock().last + (1 << 32);
        next
    }

    /// Returns the process that coordinates the writes.
    pub fn coordinator(&self) -> &ProcessId {
        &self.coordinator
    }

    /// Returns the version for a write that this process makes at time `unix_millis`. The version is unique
    /// among the key's writes, and is higher than `newest`, the highest known version of the key.
    pub fn next_version(&self, unix_millis: i64, newest: i64) -> i64 {
        let version = next_version(unix_millis, newest, self.writer);
        debug_assert!(
            version > newest,
            "a write must have a higher version than the entry that it replaces"
        );
        version
    }

    /// Registers a new pending write and returns its sequence number.
    pub fn begin(&self) -> i64 {
        self.begin_batch(1).start
    }

    /// Registers at least one new pending write, and returns the sequence numbers.
    pub(crate) fn begin_batch(&self, count: usize) -> Range<i64> {
        assert!(count > 0, "a batch must have a write");
        let mut numbers = self.numbers.lock();
        let batch = numbers.last + 1..numbers.last + 1 + count as i64;
        numbers.last = batch.end - 1;
        match numbers.pending.back_mut() {
            Some(last) if last.end == batch.start => last.end = batch.end,
            _ => numbers.pending.push_back(batch.clone()),
        }
        batch
    }

    /// Marks the write with this sequence number as committed, and wakes the threads that are waiting.
    /// A write that is dropped before it is replicated must be marked too, or its number would stay pending.
    pub fn commit(&self, number: i64) {
        self.commit_all([number]);
    }

    /// Works like [`commit`](WriteSequence::commit) for several writes. It is fastest if their numbers ascend.
    pub(crate) fn commit_all(&self, committed: impl IntoIterator<Item = i64>) {
        let mut committed = committed.into_iter().peekable();
        if committed.peek().is_none() {
            return;
        }
        let mut numbers = self.numbers.lock();
        while let Some(first) = committed.next() {
            let mut end = first + 1;
            while committed.next_if_eq(&end).is_some() {
                end += 1;
            }
            numbers.commit(first..end);
        }
        if numbers.waiting > 0 {
            self.committed.notify_all();
        }
    }

    /// Returns the lowest sequence number that is pending or unused. All writes with lower numbers are
    /// committed.
    pub fn first_pending(&self) -> i64 {
        self.numbers.lock().first_pending()
    }

    /// Blocks until all writes that have begun are committed, and returns the [first pending](Self::first_pending)
    /// number. Returns None if the deadline passes first.
    pub(crate) fn finish_begun(&self, deadline: Instant) -> Option<i64> {
        let last = self.numbers.lock().last;
        loop {
            let first = self.first_pending();
            if first > last {
                return Some(first);
            }
            if !self.wait_until_committed(first, deadline) {
                return None;
            }
        }
    }

    /// Blocks until the write with this sequence number is committed or the deadline passes. Returns true if
    /// the write is committed.
    pub fn wait_until_committed(&self, number: i64, deadline: impl Into<Instant>) -> bool {
        let mut numbers = self.numbers.lock();
        numbers.waiting += 1;
        let is_pending = |numbers: &mut Numbers| numbers.find(number).is_some();
        let is_committed = wait_while(&self.committed, &mut numbers, deadline.into(), is_pending);
        numbers.waiting -= 1;
        is_committed
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::location::Location;
    use std::thread;
    use std::time::Duration;

    #[test]
    fn the_begun_writes_are_finished_only_when_the_first_is_committed_too() {
        let process = ProcessId::new("127.0.0.1:1".parse().unwrap(), 1);
        let sequence = WriteSequence::new(process.clone());
        let (first, second) = (sequence.begin(), sequence.begin());
        sequence.commit(second);
        assert_eq!(sequence.finish_begun(Instant::now()), None);
        sequence.commit(first);
        assert_eq!(sequence.finish_begun(Instant::now()), Some(second + 1));
        assert!(sequence.successor(process).begin() > sequence.begin());
    }

    fn sequence() -> WriteSequence {
        let location = Location::new("10.0.0.1", 1).unwrap();
        WriteSequence::new(ProcessId::new(location, 1))
    }

    #[test]
    fn the_smallest_pending_number_grows_when_its_write_is_committed() {
        let sequence = sequence();
        assert_eq!(sequence.first_pending(), 1);
        let numbers = [sequence.begin(), sequence.begin(), sequence.begin()];
        assert_eq!(numbers, [1, 2, 3]);
        sequence.commit(2);
        assert_eq!(sequence.first_pending(), 1);
        sequence.commit(1);
        assert_eq!(sequence.first_pending(), 3);
        sequence.commit(3);
        assert_eq!(sequence.first_pending(), 4);
    }

    #[test]
    fn the_writes_of_batches_may_be_committed_in_any_order() {
        let sequence = sequence();
        assert_eq!(
            [sequence.begin_batch(4), sequence.begin_batch(3)],
            [1..5, 5..8]
        );
        let pending = || {
            Vec::from_iter(
                (0..9).filter(|number| !sequence.wait_until_committed(*number, Instant::now())),
            )
        };
        sequence.commit_all([4, 5, 2]);
        assert_eq!(pending(), [1, 3, 6, 7]);
        sequence.commit_all([7, 1]);
        assert_eq!((pending(), sequence.first_pending()), (vec![3, 6], 3));
        sequence.commit_all([3, 6]);
        assert_eq!((pending(), sequence.first_pending()), (vec![], 8));
    }

    #[test]
    fn a_reader_waits_until_the_write_is_committed_or_the_deadline() {
        let sequence = sequence();
        let number = sequence.begin();
        assert!(!sequence.wait_until_committed(number, Instant::now()));
        thread::scope(|scope| {
            let deadline = Instant::now() + Duration::from_mins(1);
            let sequence = &sequence;
            let waiting = scope.spawn(move || sequence.wait_until_committed(number, deadline));
            while sequence.numbers.lock().waiting == 0 {
                thread::yield_now();
            }
            sequence.commit(number);
            assert!(waiting.join().unwrap());
        });
    }
}
