//! `Attempt`: how far this node has got with copying its keys from the other nodes.

use std::collections::BTreeMap;

use crate::protocol::placement::ProcessId;
use crate::protocol::stripes::Cursor;

pub type AttemptId = u64;

#[derive(Debug, Default)]
pub(crate) struct Attempt {
    pub(super) id: AttemptId,
    /// The sources that have more to send, each with the position of its next page.
    pub(super) sources: BTreeMap<ProcessId, Cursor>,
    /// The sources whose pages are being stored, each with the attempt that has requested the page.
    storing: BTreeMap<ProcessId, AttemptId>,
}

impl Attempt {
    pub(super) fn restart(&mut self, sources: Vec<ProcessId>) {
        self.id += 1;
        let from_start = |source| (source, Cursor::default());
        self.sources = sources.into_iter().map(from_start).collect();
    }

    /// Returns true if the caller may store a page from `source`, and must then call
    /// [`end_storing`](Attempt::end_storing). The page of an abandoned attempt may come too late to be passed on.
    pub fn begin_storing(&mut self, id: AttemptId, source: &ProcessId) -> bool {
        if id != self.id {
            return false;
        }
        self.storing.insert(source.clone(), id);
        true
    }

    pub fn end_storing(&mut self, source: &ProcessId) {
        self.storing.remove(source);
    }

    pub(super) fn is_storing_abandoned_page(&self) -> bool {
        self.storing.values().any(|id| *id != self.id)
    }
}
