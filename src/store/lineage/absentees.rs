//! `Absentees`: the members that a node has lost, and what each of them may hold.

use std::collections::{BTreeMap, BTreeSet};

use super::MAX_LISTED;
use crate::protocol::placement::ProcessId;

/// The number of declarations that are kept. One member can take several, because its runs are declared separately.
const MAX_GONE: usize = 4 * MAX_LISTED;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Absentees {
    /// The members that are out of reach, each with the number of the base in which it was lost.
    pub silent: BTreeMap<ProcessId, u64>,
    /// The members that have writes which this node lacks, because it has been out of service or has an empty disk.
    pub ahead: BTreeSet<ProcessId>,
    /// The members that an operator has declared gone, oldest declaration first. Nothing waits for them: neither a
    /// vote, nor a restore, nor a gap.
    pub gone: Vec<ProcessId>,
}

impl Absentees {
    pub fn add_ahead(&mut self, member: ProcessId) {
        if self.ahead.len() < MAX_LISTED {
            self.ahead.insert(member);
        }
    }

    pub fn declare_gone(&mut self, member: &ProcessId) {
        self.silent.remove(member);
        self.ahead.remove(member);
        push_latest(&mut self.gone, member, MAX_GONE);
    }
}

/// Makes `process` the last item of `list`, and drops the oldest items beyond `limit`.
pub(crate) fn push_latest(list: &mut Vec<ProcessId>, process: &ProcessId, limit: usize) {
    list.retain(|other| other != process);
    list.push(process.clone());
    list.drain(..list.len().saturating_sub(limit));
}
