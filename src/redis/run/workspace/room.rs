//! Undoes the requests whose changes do not fit into the memory or onto the disks of their replicas.

use super::{Slot, Workspace};
use crate::protocol::collections::Kind;
use crate::protocol::collections::stream::Stream;
use crate::redis::commands::key_state::{KeyState, Undo};
use crate::redis::wire::reply::Reply;
use crate::store::log::{Allowance, Growth};
use crate::store::table::OVERHEAD;

/// What a key takes, as far as the room has been told.
#[derive(Clone, Copy, Default)]
pub(super) struct Counted {
    bytes: i64,
    /// The number of entries that a stream has ever had.
    entries_added: Option<i64>,
}

impl Counted {
    pub fn of(key: &[u8], state: &KeyState) -> Counted {
        if !state.exists() {
            return Counted::default();
        }
        let stream =
            (state.kind() == Some(Kind::Stream)).then(|| state.collection(Kind::Stream).ok());
        Counted {
            bytes: (OVERHEAD + key.len() + state.len()) as i64,
            entries_added: stream
                .flatten()
                .map(|it| Stream(&it).header().entries_added),
        }
    }
}

impl Workspace<'_> {
    /// Calls `run`, and undoes it if its changes do not fit. `is_small` says that it changes at most one key.
    pub fn within_room<T>(
        &mut self,
        is_small: bool,
        run: impl FnOnce(&mut Self) -> T,
    ) -> Result<T, Reply> {
        // A savepoint may cost a copy of the key.
        if !self.is_limited || (is_small && !self.draft().is_tight()) {
            return Ok(run(self));
        }
        self.atomically(Undo::Rare, |workspace| {
            let result = run(workspace);
            workspace.admit(true).map(|()| result)
        })
    }

    /// Counts what the present request has changed so far.
    pub(super) fn admit(&mut self, may_refuse: bool) -> Result<(), Reply> {
        let slots = self
            .written
            .iter()
            .map(|position| (*position, &self.slots[*position]));
        let changed = slots.filter(|(_, slot)| slot.state.is_changed);
        let changed =
            Vec::from_iter(changed.map(|(at, slot)| (at, Counted::of(&slot.key, &slot.state))));
        let pairs = || {
            changed
                .iter()
                .map(|(position, now)| (&self.slots[*position], now))
        };
        let is_delivery = |(slot, now): (&Slot, &Counted)| {
            now.entries_added.is_some() && now.entries_added == slot.counted.entries_added
        };
        let is_addition = |(slot, now): &(&Slot, &Counted)| {
            slot.state.exists() && (slot.state.kind().is_none() || now.bytes > slot.counted.bytes)
        };
        let allowance = if !may_refuse {
            Allowance::Unlimited
        } else if pairs().filter(is_addition).all(is_delivery) {
            Allowance::Reserve
        } else {
            Allowance::Limit
        };
        let growth = |(slot, now): (&Slot, &Counted)| Growth {
            point: slot.point,
            bytes: now.bytes - slot.counted.bytes,
            is_addition: is_addition(&(slot, now)),
        };
        self.draft()
            .admit(&Vec::from_iter(pairs().map(growth)), allowance)?;
        for (position, now) in changed {
            self.slots[position].counted = now;
        }
        Ok(())
    }
}
