//! Translates stored keys into the rights of users, which name a database and a key within it.

use super::databases::Database;
use crate::auth::{Action, Databases, Names, Right};

/// The right to read all keys of all databases.
pub(crate) const TO_READ_ALL: Right<'static> = Right::To(Action::Read(Databases::All), Names::ALL);

/// Returns the right to read or write a stored key.
pub(crate) fn to_key(action: fn(Databases) -> Action, stored: &[u8]) -> Right<'_> {
    match Database::of(stored) {
        Some(database) => Right::To(
            action(database.into()),
            Names::Exactly(database.name(stored)),
        ),
        None => Right::To(action(Databases::All), Names::ALL),
    }
}

/// Returns the right to read the keys that a [listing](super::databases::is_listed) of `prefix` includes.
pub(crate) fn to_list(prefix: &[u8]) -> Right<'_> {
    match Database::of(prefix) {
        Some(database) => Right::To(
            Action::Read(database.into()),
            Names::Prefix(database.name(prefix)),
        ),
        // The prefix ends within the number of a database, so it can cover several.
        None => TO_READ_ALL,
    }
}

impl From<Database> for Databases {
    fn from(database: Database) -> Databases {
        Databases::One(database.number() as u8)
    }
}
