//! `Sides`: from which members a network partition has separated this node, until they have [merged](super::merge).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;

use crate::base::location::Location;
use crate::protocol::placement::{Placement, ProcessId};

#[derive(Debug, Clone, Default)]
pub(super) struct Sides {
    /// The members that are down and may still be serving clients.
    pub silent: BTreeSet<Location>,
    /// The silent members without which this node has served since it was last settled with them.
    pub served_without: BTreeSet<Location>,
    /// Whether this node has stored a client's write while some member was silent. All snapshots share it.
    pub has_written: Arc<AtomicBool>,
    /// The processes that may bring writes from another side.
    pub merging: Vec<ProcessId>,
    /// The members that have returned from another side, and may still be serving that side's keys.
    pub still_apart: Vec<ProcessId>,
    /// Whether this node cannot be admitted before the switch, because two sides have kept their placement lists.
    pub is_between: bool,
}

impl Sides {
    /// Notes that this node is taking writes in `placement`.
    pub fn on_serving(&mut self, placement: &Placement) {
        let is_left_out = |member: &&Location| placement.member_at(member).is_none();
        let left_out = self.silent.iter().filter(is_left_out);
        self.served_without.extend(left_out.cloned());
    }

    /// Notes that this node has merged its keys with all members that are not silent.
    pub fn on_settled(&mut self) {
        self.served_without.clone_from(&self.silent);
        if self.silent.is_empty() {
            self.has_written.store(false, SeqCst);
        }
    }

    /// Returns true if this node may have acknowledged writes that some members of `placement` never saw.
    pub fn has_writes_for(&self, placement: &Placement) -> bool {
        let has_returned = |member| placement.member_at(member).is_some();
        self.has_written.load(SeqCst) && self.served_without.iter().any(has_returned)
    }
}
