//! Divides the tasks of a stage into lanes, and holds back the lanes that must follow others.

use std::hash::BuildHasher;
use std::mem;

use foldhash::fast::FixedState;
use smallvec::SmallVec;

use super::{Batch, Lane, NOT_EXECUTED};
use crate::redis::execution::order;

impl Batch {
    pub(super) fn begin_stage(&mut self, length: usize) {
        self.stage = self.stage.end..self.stage.end + length;
        // Sorting by a hash brings equal keys together, and seldom has to compare the keys themselves.
        let hashed = |index: usize| {
            let key = &self.tasks[index].0[..];
            (FixedState::default().hash_one(key), key, index)
        };
        let mut by_key = Vec::from_iter(self.stage.clone().map(hashed));
        by_key.sort_unstable();
        self.lanes.reserve(length);
        for same_key in by_key.chunk_by(|one, next| (one.0, one.1) == (next.0, next.1)) {
            let mut indexes = SmallVec::new();
            same_key
                .iter()
                .for_each(|(_, _, index)| indexes.push(*index));
            self.lanes.push(Lane::new(indexes));
        }
        self.defer_lanes();
        self.give_up_after_failure();
    }

    /// Defers the lanes that may name an earlier key of their stage, and the lanes that follow all such names.
    fn defer_lanes(&mut self) {
        let names_key = |index: &usize| order::may_name_key(&self.tasks[*index].1);
        let Some(last_name) = self.stage.clone().rfind(names_key) else {
            return;
        };
        let is_record =
            |lane: &Lane| lane.next() < last_name && !lane.indexes.iter().any(names_key);
        if let Some(first_record) = self
            .lanes
            .iter()
            .filter(|lane| is_record(lane))
            .map(Lane::next)
            .min()
        {
            let follows =
                |lane: &mut Lane| !is_record(lane) && lane.indexes.last() > Some(&first_record);
            self.deferred = self.lanes.extract_if(.., follows).collect();
        }
    }

    /// Resumes the deferred tasks that precede all waiting tasks, and returns true if there are any. A parked lane may
    /// need the memory of the replies that wait behind them.
    pub(super) fn resume_deferred(&mut self) -> bool {
        let firsts = [self.parked.keys().next(), self.publishing.keys().next()];
        let first_waiting = firsts.into_iter().flatten().min().unwrap_or(&usize::MAX);
        for lane in &mut self.deferred {
            let count = lane
                .waiting()
                .partition_point(|index| index < first_waiting);
            if count > 0 {
                self.lanes
                    .push(Lane::new(SmallVec::from_slice(&lane.waiting()[..count])));
                lane.done += count;
            }
        }
        self.deferred.retain(|lane| !lane.waiting().is_empty());
        !self.lanes.is_empty()
    }

    pub(super) fn give_up_after_failure(&mut self) {
        if self.has_failed {
            for mut lane in mem::take(&mut self.lanes) {
                self.fail(&mut lane, 0, &NOT_EXECUTED);
            }
        }
    }
}
