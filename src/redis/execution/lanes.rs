//! Divides the tasks of a stage into lanes.

use std::hash::BuildHasher;
use std::ops::Range;

use foldhash::fast::FixedState;
use smallvec::SmallVec;

use super::task::KeyTask;
use crate::protocol::placement::KeyBytes;

/// The tasks of one key in one stage, or all tasks of a stage that runs together.
pub(super) struct Lane {
    /// The positions of the tasks in the batch.
    pub indexes: SmallVec<usize, 2>,
    /// How many of them have their reply.
    pub done: usize,
    /// The most operations that one direct write may perform.
    pub max_direct: usize,
    /// The most tasks in the next job. If each round answers only a few, offering all would take quadratic time.
    pub max_job: usize,
    /// True once the store has refused a job. Later jobs then begin small, because they may well be refused too.
    pub was_refused: bool,
    /// What has [overtaken](super::task::Job::overtaken) the next task, once the lane has been held back.
    pub overtaken: Option<Vec<KeyBytes>>,
}

impl Lane {
    pub fn new(indexes: SmallVec<usize, 2>) -> Lane {
        Lane {
            indexes,
            done: 0,
            max_direct: usize::MAX,
            max_job: usize::MAX,
            was_refused: false,
            overtaken: None,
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
