//! Checks whether the history of one key is linearizable.
//!
//! A history is linearizable if its operations can be put in an order that meets two conditions. Each read
//! returns the value of the last write before it. And if one operation ended before another started, it also
//! comes first in the order.
//!
//! The [`search`] uses the algorithm of Wing and Gong ("Testing and verifying concurrent objects", 1993) with
//! Lowe's cache ("Testing for linearizability", 2017). It extends an order one operation at a time, and visits
//! each state (the set of ordered operations and the current value) only once. Three facts keep it small:
//!
//! * Each write has a unique value, so the result of a read identifies the write that it saw.
//! * An operation without a reply may have taken effect at any time after its start, or never. A read without
//!   a reply is therefore dropped. A [`Swap`](Kind::Swap) without a reply is assumed to have taken effect only
//!   if its value is read. Otherwise, any valid order is still valid without it.
//! * The history can be cut whenever no operation is in progress. Later operations depend only on the values
//!   that the key may have at the cut, and on earlier writes without a reply. [`Checker`] uses this to check
//!   one part after another in bounded memory.
//!
//! This module does no I/O and reads no clock. Times are nanoseconds on any single monotonic clock. Two
//! operations count as concurrent if one ends at exactly the time when the other starts.

use std::collections::BTreeMap;

#[path = "linearizable/counterexample.rs"] // So that this file can be loaded by its path too.
mod counterexample;
#[path = "linearizable/search.rs"]
mod search;

pub use counterexample::Counterexample;
use search::{Outcome, Search};

/// An operation on the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Operation {
    /// When the call began, before anything was sent.
    pub start: u64,
    /// When the reply was received, or `None` if there was no reply or an error. Without a reply, the
    /// operation may take effect at any time after its start, or never.
    pub end: Option<u64>,
    /// What was called, and what a read returned.
    pub kind: Kind,
}

/// What an operation does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Writes this value, which no other write in the history uses.
    Write(u64),
    /// Deletes the key.
    Delete,
    /// A read that returned this value, or `None` if the key had no value.
    Read(Option<u64>),
    /// A conditional write, which found the value `from` and atomically replaced it with `to`. No other write
    /// in the history uses the value `to`. A swap to `None` without a reply is treated as a plain deletion.
    Swap { from: Option<u64>, to: Option<u64> },
}

impl Kind {
    /// Returns the value that the key has after the operation.
    fn value(self) -> Option<u64> {
        match self {
            Kind::Write(value) => Some(value),
            Kind::Delete => None,
            Kind::Read(value) => value,
            Kind::Swap { to, .. } => to,
        }
    }

    /// Returns the value that the key must have before the operation, or `None` if any value is allowed.
    fn needs(self) -> Option<Option<u64>> {
        match self {
            Kind::Read(value) | Kind::Swap { from: value, .. } => Some(value),
            Kind::Write(_) | Kind::Delete => None,
        }
    }
}

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The operations have a valid order.
    Linearizable,
    /// There is no valid order, as the counterexample shows.
    Violation(Counterexample),
    /// The search reached its limit without a result.
    Undecided,
}

/// Checks the whole history of a key that initially has no value. The search visits at most `limit` states,
/// and each state takes a few hundred bytes while the check runs.
pub fn check(history: &[Operation], limit: usize) -> Verdict {
    Checker::new(limit).check(history)
}

/// Checks the history of a key part by part.
#[derive(Debug, Clone)]
pub struct Checker {
    limit: usize,
    before: Before,
}

/// What the earlier parts of a history pass on to the next part.
#[derive(Debug, Clone, Default)]
struct Before {
    /// The values that the key may have. Each maps to the smallest number of `deletes` that must have taken
    /// effect to reach it.
    values: BTreeMap<Option<u64>, usize>,
    /// The writes without a reply whose value has not been read yet, as a map from value to start time.
    writes: BTreeMap<u64, u64>,
    /// The start times of the deletions without a reply, in sorted order.
    deletes: Vec<u64>,
    /// The swaps without a reply whose value has not been read yet, as a map from `to` to start time and `from`.
    swaps: BTreeMap<u64, (u64, Option<u64>)>,
}

impl Checker {
    /// Creates a checker for a key that has no value yet. `limit` has the same meaning as in [`check`].
    pub fn new(limit: usize) -> Checker {
        let mut before = Before::default();
        before.values.insert(None, 0);
        Checker { limit, before }
    }

    /// Checks the next part of the history. All its operations must start after the last reply in the earlier
    /// parts.
    ///
    /// After a violation or an undecided check, the next part may begin with any value from this part. That
    /// usually prevents one fault from being reported twice.
    pub fn check(&mut self, part: &[Operation]) -> Verdict {
        let outcome = self.before.search(part).run(self.limit);
        let find = |time, is_certain| {
            Counterexample::find(&self.before, part, time, self.limit, is_certain)
        };
        let found = match outcome {
            Outcome::Ordered { .. } => None,
            Outcome::Stuck { time } => find(time, true),
            Outcome::Undecided { time } => find(time, false),
        };
        let verdict = match (found, &outcome) {
            (Some(found), _) => Verdict::Violation(found),
            (None, Outcome::Ordered { .. }) => Verdict::Linearizable,
            (None, _) => Verdict::Undecided,
        };
        self.before.add(part);
        match outcome {
            Outcome::Ordered { values } => self.before.values = values,
            Outcome::Stuck { .. } | Outcome::Undecided { .. } => self.before.allow_any(part),
        }
        verdict
    }
}

impl Before {
    /// Prepares the search for a valid order of `part`.
    fn search(&self, part: &[Operation]) -> Search {
        let mut all = self.clone();
        all.add_unknown(part);
        Search::new(all, part)
    }

    /// Adds the writes and deletions of a part that have no reply.
    fn add_unknown(&mut self, part: &[Operation]) {
        for operation in part.iter().filter(|operation| operation.end.is_none()) {
            match operation.kind {
                Kind::Write(value) => drop(self.writes.insert(value, operation.start)),
                Kind::Delete | Kind::Swap { to: None, .. } => self.deletes.push(operation.start),
                Kind::Swap { from, to: Some(to) } => {
                    self.swaps.insert(to, (operation.start, from));
                }
                Kind::Read(_) => (),
            }
        }
        self.deletes.sort_unstable();
    }

    /// Updates the unanswered operations after `part` has been checked. The caller updates `values`.
    fn add(&mut self, part: &[Operation]) {
        self.add_unknown(part);
        for operation in self.certain(part) {
            if let Some(Some(value)) = operation.kind.needs() {
                self.writes.remove(&value);
                self.swaps.remove(&value);
            }
        }
    }

    /// Returns the operations that have certainly taken effect. These are the operations in `part` that got a
    /// reply, and any unanswered swap (from this or an earlier part) whose value a certain operation observed.
    /// Such a swap is given the end time of the first operation that observed it.
    fn certain(&self, part: &[Operation]) -> Vec<Operation> {
        let with_reply = part.iter().filter(|operation| operation.end.is_some());
        let mut certain: Vec<Operation> = with_reply.copied().collect();
        let needs = |operation: &Operation| Some((operation.kind.needs()??, operation.end?));
        let mut open: Vec<(u64, u64)> = certain.iter().filter_map(needs).collect();
        let mut ends: BTreeMap<u64, u64> = BTreeMap::new();
        while let Some((to, end)) = open.pop() {
            let Some((_, from)) = self.swaps.get(&to) else {
                continue;
            };
            if ends.get(&to).is_none_or(|known| end < *known) {
                ends.insert(to, end);
                open.extend(from.map(|from| (from, end)));
            }
        }
        certain.extend(ends.into_iter().map(|(to, end)| {
            let (start, from) = self.swaps[&to];
            let (end, to) = (Some(end), Some(to));
            let kind = Kind::Swap { from, to };
            Operation { start, end, kind }
        }));
        certain
    }

    /// Allows the next part to begin with any value from `part`, or with no value.
    fn allow_any(&mut self, part: &[Operation]) {
        self.values.insert(None, 0);
        for operation in part.iter().filter(|operation| operation.end.is_some()) {
            self.values.insert(operation.kind.value(), 0);
        }
    }
}
