//! Savepoints, by which a transaction, a script or a command on several keys is undone.

use std::mem;

use super::Workspace;
use crate::redis::commands::key_state::{Saved, Undo};
use crate::store::local::Databases;

/// What an undo must restore.
pub(super) struct Savepoint {
    undo: Undo,
    /// The lengths of the workspace's lists.
    states: usize,
    hidden: usize,
    messages: usize,
    flushed: Databases,
}

impl Workspace<'_> {
    /// Calls `run`, and undoes all that it has done if it fails.
    pub fn atomically<T, E>(
        &mut self,
        undo: Undo,
        run: impl FnOnce(&mut Self) -> Result<T, E>,
    ) -> Result<T, E> {
        self.savepoints.push(Savepoint {
            undo,
            states: self.undo_log.len(),
            hidden: self.hidden.len(),
            messages: self.messages.len(),
            flushed: self.flushed,
        });
        let result = run(self);
        let savepoint = self.savepoints.pop().expect("it has just been added");
        if result.is_ok() {
            self.keep_since(&savepoint);
        } else {
            self.undo_since(&savepoint);
        }
        result
    }

    /// Prepares a slot for a change, which the innermost savepoint can then undo.
    pub(super) fn save(&mut self, position: usize) {
        let depth = self.savepoints.len();
        let undo = self.savepoints.last().map(|savepoint| savepoint.undo);
        let slot = self.mark_written(position);
        if let Some(undo) = undo
            && slot.saved_at < depth
        {
            let (state, saved_at) = (
                slot.state.save(undo),
                mem::replace(&mut slot.saved_at, depth),
            );
            self.undo_log.push((position, state, saved_at));
        }
    }

    fn keep_since(&mut self, savepoint: &Savepoint) {
        let (depth, slots) = (self.savepoints.len(), &mut self.slots);
        // The outer savepoint takes over a state, unless it has an earlier one of the same slot.
        let is_needless = |(position, _, saved_at): &mut (usize, Saved, usize)| {
            slots[*position].saved_at = depth;
            *saved_at == depth
        };
        self.undo_log
            .extract_if(savepoint.states.., is_needless)
            .for_each(drop);
    }

    fn undo_since(&mut self, savepoint: &Savepoint) {
        for (position, state, saved_at) in self.undo_log.drain(savepoint.states..) {
            let slot = &mut self.slots[position];
            (slot.state, slot.saved_at) = (state.restore(), saved_at);
        }
        self.messages.truncate(savepoint.messages);
        self.flushed = savepoint.flushed;
        for (position, stored) in self.hidden.split_off(savepoint.hidden) {
            if self.flushed.has_key(&self.slots[position].key) {
                self.hidden.push((position, stored));
            } else {
                self.slots[position].state = stored;
            }
        }
    }
}
