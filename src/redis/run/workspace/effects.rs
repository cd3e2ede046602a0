//! `Effects`: what is left of the leader's workspace when its frame ends.

use smallvec::SmallVec;

use super::{Slot, Workspace};
use crate::protocol::large::sizes;
use crate::protocol::placement::Key;
use crate::protocol::versions::{Entry, Value};
use crate::store::local::Databases;
use crate::store::log::{Draft, Seat};

/// What the commands of a frame have done.
pub(in crate::redis::run) struct Effects {
    flushed: Databases,
    skew: i64,
    slots: SmallVec<Slot, 2>,
    messages: Vec<(Seat, Vec<u8>)>,
}

impl Workspace<'_> {
    pub fn into_effects(self) -> Effects {
        assert!(self.written.is_empty(), "the last request has ended");
        Effects {
            flushed: self.flushed,
            skew: self.skew,
            slots: self.slots,
            messages: self.messages,
        }
    }
}

impl Effects {
    /// Adds the effects to their frame.
    pub fn write_to(self, draft: &mut Draft<'_>) {
        if self.flushed != Databases::NONE {
            draft.flush(self.flushed);
        }
        let version = draft.next_version();
        draft.reserve(self.slots.len());
        for slot in self.slots {
            let (bytes, point, mut state) = (&slot.key[..], slot.point, slot.state);
            if slot.is_dirty && (slot.may_be_stored || state.exists()) {
                let value = state.take_value(bytes, is_better_large, usize::MAX);
                let expiry = state
                    .expiry
                    .date(state.now)
                    .map(|date| date.saturating_sub(self.skew));
                let value = value.map(|value: Value| value.until(expiry));
                draft.put(Key { point, bytes }, Entry { version, value });
            }
        }
        for (member, message) in self.messages {
            draft.send(member, message);
        }
    }
}

/// Returns true if a changed value of this size should be large. `is_large` says whether it is already.
fn is_better_large(size: usize, is_large: bool) -> bool {
    size >= sizes().large_value / if is_large { 2 } else { 1 }
}
