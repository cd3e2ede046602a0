//! Databases: the separate sets of keys between which Redis clients can choose.
//!
//! A key of database 0 is stored as it is. A key of another database is stored behind a prefix, so replication,
//! data directories and dumps need to know nothing about databases. Only listings, counts and prefix watches do.

use serde::{Deserialize, Serialize};

use super::placement::KeyBytes;
use super::transactions::is_record;

/// The number of databases.
pub const DATABASES: usize = crate::auth::DATABASES;

/// The start of the stored keys of all databases but 0. It is part of the stored data and must never change. Any bytes
/// can be a key, so the random letters are what keeps it apart from the keys that users choose.
pub const MARKER: &[u8] = b"@db-k7q2x9vw4m/";

/// The smallest key that is larger than all keys with the [`MARKER`].
pub const AFTER_MARKER: &[u8] = b"@db-k7q2x9vw4m0";

const NAMES: [&str; DATABASES] = [
    "", "1/", "2/", "3/", "4/", "5/", "6/", "7/", "8/", "9/", "10/", "11/", "12/", "13/", "14/",
    "15/",
];

/// The number of a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Database(u8);

impl Database {
    /// Returns the database with this number, if there is one.
    pub fn new(number: i64) -> Option<Database> {
        (0..DATABASES as i64)
            .contains(&number)
            .then_some(Database(number as u8))
    }

    /// Returns the database of a stored key, or None if the marker is followed by no database's number.
    pub fn of(stored: &[u8]) -> Option<Database> {
        let Some(rest) = stored.strip_prefix(MARKER) else {
            return Some(Database(0));
        };
        let number = (1..DATABASES).find(|number| rest.starts_with(NAMES[*number].as_bytes()))?;
        Some(Database(number as u8))
    }

    pub fn number(self) -> usize {
        self.0.into()
    }

    /// Returns the stored form of a key, or of a prefix of keys. Returns None if it would lie in another database.
    pub fn stored(self, key: &[u8]) -> Option<KeyBytes> {
        if self.0 == 0 {
            return (!key.starts_with(MARKER)).then(|| KeyBytes::from(key));
        }
        Some(
            [MARKER, NAMES[self.number()].as_bytes(), key]
                .concat()
                .into(),
        )
    }

    pub fn prefix(self) -> KeyBytes {
        self.stored(b"").unwrap_or_default()
    }

    /// Returns the name of a stored key of this database.
    pub fn name(self, stored: &[u8]) -> &[u8] {
        match self.number() {
            0 => stored,
            number => &stored[MARKER.len() + NAMES[number].len()..],
        }
    }
}

/// Returns true if a listing of `prefix` includes `key`. It covers only database 0, unless `prefix` has the marker.
pub fn is_listed(key: &[u8], prefix: &[u8]) -> bool {
    key.starts_with(prefix)
        && (!key.starts_with(MARKER) || (prefix.len() >= MARKER.len() && !is_record(key)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_key_is_listed_only_in_its_own_database() {
        let all = || (-1..20).filter_map(Database::new);
        for database in all() {
            let stored = database.stored(b"1/k").unwrap();
            assert_eq!(Database::of(&stored), Some(database));
            assert_eq!(database.name(&stored), b"1/k");
            let listing = all().filter(|other| is_listed(&stored, &other.stored(b"").unwrap()));
            assert_eq!(Vec::from_iter(listing), [database]);
            assert!(!is_listed(&stored, b"@db") && *stored < *AFTER_MARKER);
        }
    }
}
