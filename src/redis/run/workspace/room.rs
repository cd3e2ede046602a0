//! Undoes the requests whose changes do not fit into the memory or onto the disks of their replicas, or that a legacy
//! node rules out.

use super::{Slot, Workspace};
use crate::protocol::collections::Kind;
use crate::protocol::collections::stream::Stream;
use crate::protocol::features::Feature;
use crate::redis::commands::definition::Handler;
use crate::redis::commands::key_state::{KeyState, Undo};
use crate::redis::run::steps::Call;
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

/// What a request can change.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::redis::run) enum Reach {
    /// It stores one string or deletes keys, whatever they hold. Legacy nodes can do no more.
    Plain,
    OneKey,
    Any,
}

impl Reach {
    pub fn of(call: &Call<'_>) -> Reach {
        match (call.command().name, call.arguments().len()) {
            ("set", 2) | ("del" | "unlink", 1) | ("flushdb" | "flushall", _) => Reach::Plain,
            _ if matches!(call.command().handler, Handler::Key(..)) => Reach::OneKey,
            _ => Reach::Any,
        }
    }
}

impl Workspace<'_> {
    /// Calls `run`, and undoes it if its changes are not allowed.
    pub fn if_allowed<T>(
        &mut self,
        reach: Reach,
        run: impl FnOnce(&mut Self) -> T,
    ) -> Result<T, Reply> {
        let may_not_fit = self.is_limited && (reach == Reach::Any || self.draft().is_tight());
        let must_only_read = reach != Reach::Plain && self.local.node.has_legacy();
        // A savepoint may cost a copy of the key.
        if !may_not_fit && !must_only_read {
            return Ok(run(self));
        }
        self.atomically(Undo::Rare, |workspace| {
            let result = run(workspace);
            if must_only_read && let Some(feature) = workspace.feature_in_use() {
                return Err(feature.refusal().into());
            }
            workspace.admit(true).map(|()| result)
        })
    }

    /// Names what the present request has done, if it has changed a key.
    fn feature_in_use(&self) -> Option<Feature> {
        let states = self
            .undo_log
            .iter()
            .map(|(position, ..)| &self.slots[*position].state);
        match Vec::from_iter(states.filter(|it| it.is_changed))[..] {
            [] => None,
            [state] if state.kind().is_some() => Some(Feature::Collections),
            [state] if state.expiry.date(state.now).is_some() => Some(Feature::Expiry),
            [_] => Some(Feature::Conditions),
            _ => Some(Feature::Transactions),
        }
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
            written: slot.state.footprint(),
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
