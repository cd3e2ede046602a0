//! Divides the tasks of a stage into lanes, and holds back the lanes that must follow others.

use std::hash::BuildHasher;
use std::ops::Range;

use foldhash::fast::FixedState;
use smallvec::SmallVec;

use super::order;
use super::task::KeyTask;

/// The tasks of one key in one stage.
pub(super) struct Lane {
    /// The positions of the tasks in the batch.
    pub indexes: SmallVec<[usize; 2]>,
    /// How many of them have their reply.
    pub done: usize,
    /// The most operations that one direct write may perform.
    pub max_direct: usize,
    /// The most tasks in the next job. If each round answers only a few, offering all would take quadratic time.
    pub max_job: usize,
    /// How often the next task, which is then a script, has moved to another key.
    pub moves: u32,
}

impl Lane {
    fn new(indexes: SmallVec<[usize; 2]>) -> Lane {
        Lane {
            indexes,
            done: 0,
            max_direct: usize::MAX,
            max_job: usize::MAX,
            moves: 0,
        }
    }

    pub fn next(&self) -> usize {
        self.indexes[self.done]
    }

    pub fn waiting(&self) -> &[usize] {
        &self.indexes[self.done..]
    }
}

/// Adds a lane for each key of the stage to `lanes`.
pub(super) fn divide(tasks: &[KeyTask], stage: Range<usize>, lanes: &mut Vec<Lane>) {
    lanes.reserve(stage.len());
    // Sorting by a hash brings equal keys together, and seldom has to compare the keys themselves.
    let hashed = |index: usize| {
        let key = &tasks[index].0[..];
        (FixedState::default().hash_one(key), key, index)
    };
    let mut by_key = Vec::from_iter(stage.map(hashed));
    by_key.sort_unstable();
    for same_key in by_key.chunk_by(|one, next| (one.0, one.1) == (next.0, next.1)) {
        let mut indexes = SmallVec::new();
        same_key
            .iter()
            .for_each(|(_, _, index)| indexes.push(*index));
        lanes.push(Lane::new(indexes));
    }
}

/// Removes and returns the lanes that may name an earlier key of their stage, and the lanes that follow all such names.
pub(super) fn defer(
    tasks: &[KeyTask],
    mut stage: Range<usize>,
    lanes: &mut Vec<Lane>,
) -> Vec<Lane> {
    let names_key = |index: &usize| order::may_name_key(&tasks[*index].1);
    let Some(last_name) = stage.rfind(names_key) else {
        return Vec::new();
    };
    let is_record = |lane: &Lane| lane.next() < last_name && !lane.indexes.iter().any(names_key);
    let records = lanes.iter().filter(|lane| is_record(lane));
    let Some(first_record) = records.map(Lane::next).min() else {
        return Vec::new();
    };
    let follows = |lane: &mut Lane| !is_record(lane) && lane.indexes.last() > Some(&first_record);
    lanes.extract_if(.., follows).collect()
}

/// Moves the deferred tasks whose positions are below `end` to `lanes`.
pub(super) fn resume(deferred: &mut Vec<Lane>, end: usize, lanes: &mut Vec<Lane>) {
    for lane in deferred.iter_mut() {
        let count = lane.waiting().partition_point(|index| *index < end);
        if count > 0 {
            lanes.push(Lane::new(SmallVec::from_slice(&lane.waiting()[..count])));
            lane.done += count;
        }
    }
    deferred.retain(|lane| !lane.waiting().is_empty());
}
