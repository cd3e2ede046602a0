//! `Procedure`: what a command does to several keys at one instant.

use std::sync::Arc;

use super::wait::Wait;
use super::{Operation, Parsed};
use crate::base::budget::Reservation;
use crate::protocol::collections::{Item, Kind, MAX_ITEM_OVERHEAD};
use crate::protocol::databases::Database;
use crate::protocol::placement::{Key, KeyBytes};
use crate::protocol::scan::pages::Priority;
use crate::redis::commands::key_state::KeyState;
use crate::redis::commands::meter::Meter;
use crate::redis::state::service::Service;
use crate::redis::wire::reply::{Outcome, Reply, count};

/// The stored keys as a procedure sees them. Each error must be passed on, because it may mean "try again".
pub(crate) trait Keys {
    /// Returns a copy of a key's state, and counts the lookup.
    fn read(&mut self, key: &[u8]) -> Result<KeyState, Reply>;

    /// Returns a key's state without counting a lookup.
    fn peek(&mut self, key: &[u8]) -> Result<&KeyState, Reply>;

    /// Gives a key the value and the expiry of `state`.
    fn write(&mut self, key: &[u8], state: &KeyState) -> Result<(), Reply>;

    fn apply(&mut self, key: &[u8], operation: &Operation) -> Outcome;

    /// Says that these keys will be needed soon, so that they can be fetched together.
    fn expect(&mut self, keys: Vec<KeyBytes>);

    /// Returns the state of a key without a value.
    fn blank(&self) -> KeyState;

    /// Runs a command that asks all members about their keys.
    fn survey(&mut self, database: Database, run: &dyn Fn(&mut Survey<'_>) -> Outcome) -> Outcome;

    /// Returns the keys that have changed but are not written yet.
    fn changes(&self) -> Vec<Change>;
}

pub(crate) struct Change {
    pub key: KeyBytes,
    pub had_value: bool,
    /// The type that the key has now, unless it has no value.
    pub type_name: Option<&'static str>,
}

/// Stored keys.
pub(crate) type KeyList = Vec<Vec<u8>>;

/// Keys in the order of the ring, and the first key that the page does not cover.
pub(crate) struct RingPage {
    pub keys: KeyList,
    pub next: Option<Vec<u8>>,
}

/// All keys of the store, without the [changes](Keys::changes) that are not written yet. Its methods may block.
pub(crate) trait Catalog {
    /// Passes the keys with a prefix to `visit`, a part at a time.
    fn walk(
        &self,
        prefix: &[u8],
        priority: Priority,
        visit: &mut dyn FnMut(KeyList) -> Result<(), Reply>,
    ) -> Result<(), Reply>;

    /// Returns the keys with a prefix, unless there may be more than `limit`.
    fn list_if_few(&self, prefix: &[u8], limit: usize) -> Result<Option<KeyList>, Reply>;

    /// Returns up to `limit` keys with a prefix, from `first` on.
    fn list_from(&self, first: Key<'_>, prefix: &[u8], limit: usize) -> Result<RingPage, Reply>;

    /// Returns the keys that have this type. `memory` pays for their values, because only those tell.
    fn of_type(&self, keys: KeyList, wanted: &str, memory: Reservation) -> Result<KeyList, Reply>;

    fn count(&self, database: Database) -> Result<i64, Reply>;

    /// Returns the seconds since a key was last used, or nil if it has no value.
    fn idle_time(&self, key: &[u8]) -> Outcome;

    /// Empties one database, or all.
    fn flush(&self, database: Option<Database>, transaction: Option<&mut dyn Keys>) -> Outcome;
}

/// What a command on all keys works with.
pub(crate) struct Survey<'a> {
    pub service: &'a Service,
    pub catalog: &'a dyn Catalog,
    pub database: Database,
    /// The account that pays for the command's memory.
    pub memory: Reservation,
    /// The keys of the script or the transaction that runs the command, if any.
    pub transaction: Option<&'a mut dyn Keys>,
}

impl Survey<'_> {
    /// Returns the changes in the selected database that the members do not know yet.
    pub fn changes(&self) -> Vec<Change> {
        let mut changes = self
            .transaction
            .as_ref()
            .map_or_else(Vec::new, |keys| keys.changes());
        changes.retain(|change| Database::of(&change.key) == Some(self.database));
        changes
    }
}

/// Returns the reply. If it fails, its changes are undone.
pub(crate) trait Run:
    Fn(&mut dyn Keys, &mut Meter<'_>) -> Outcome + Send + Sync + 'static
{
}

impl<F: Fn(&mut dyn Keys, &mut Meter<'_>) -> Outcome + Send + Sync + 'static> Run for F {}

pub(crate) struct Procedure {
    /// The stored keys that it is known to use.
    pub keys: Vec<KeyBytes>,
    pub run: Box<dyn Run>,
    pub wait: Option<Arc<Wait>>,
}

pub(crate) fn procedure(keys: Vec<KeyBytes>, run: impl Run) -> Parsed {
    let (run, wait) = (Box::new(run), None);
    Ok(Operation::Across(Arc::new(Procedure { keys, run, wait })))
}

/// Returns the procedure of a command that may block.
pub(crate) fn waiting_procedure(keys: Vec<KeyBytes>, wait: Arc<Wait>, run: impl Run) -> Parsed {
    let (run, wait) = (Box::new(run), Some(wait));
    Ok(Operation::Across(Arc::new(Procedure { keys, run, wait })))
}

/// Replaces the value of `key` by a new collection, or deletes it if there are no items. Replies with their number.
pub(crate) fn store_items(
    keys: &mut dyn Keys,
    meter: &mut Meter<'_>,
    key: &[u8],
    kind: Kind,
    items: &[Item<'_>],
) -> Outcome {
    let size = |item: &Item<'_>| item.name.len() + item.value.len() + MAX_ITEM_OVERHEAD;
    let (bytes, mut state) = (items.iter().map(size).sum(), keys.blank());
    meter.spend(2 * bytes)?;
    let reply = state.edit(kind, bytes, |collection| {
        for item in items {
            match kind {
                Kind::List => collection.insert(collection.len(), item.name)?,
                _ => collection.put(item.name, item.value)?,
            }
        }
        Ok(count(collection.len()))
    })?;
    keys.write(key, &state)?;
    Ok(reply)
}

/// Works like [`store_items`] for the members of a sorted set, each with its score.
pub(crate) fn store_scored(
    keys: &mut dyn Keys,
    meter: &mut Meter<'_>,
    key: &[u8],
    members: &[(f64, &[u8])],
) -> Outcome {
    let scores = meter.collect(members.iter(), |_, (score, _)| {
        Ok((score + 0.0).to_le_bytes())
    })?;
    let items = members.iter().zip(&scores);
    let items = meter.collect(items, |_, ((_, name), value)| Ok(Item { name, value }))?;
    store_items(keys, meter, key, Kind::SortedSet, &items)
}
