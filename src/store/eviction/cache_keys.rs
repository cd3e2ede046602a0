//! `CacheKeys`: the keys that the operator has declared to be a cache.

use std::time::Duration;

use crate::base::error::Error;
use crate::protocol::databases::{DATABASES, Database, is_listed};
use crate::protocol::lock_holder::is_holder;
use crate::store::table::{Row, Table};

/// The keys that a store may evict when it nears its memory limit. The default is no keys. A
/// [`Lock`](crate::client::Lock) is never evicted, whatever its key is.
#[derive(Debug, Clone, Default)]
pub struct CacheKeys {
    /// Prefixes of stored keys. No key is listed under two of them.
    prefixes: Vec<Vec<u8>>,
    exceptions: Vec<Vec<u8>>,
}

impl CacheKeys {
    /// Adds the keys that start with `prefix`. Like a listing, this covers only the Redis database 0.
    pub fn add_prefix(&mut self, prefix: &[u8]) {
        if !self.prefixes.iter().any(|known| is_listed(prefix, known)) {
            self.prefixes.retain(|known| !is_listed(known, prefix));
            self.prefixes.push(prefix.to_vec());
        }
    }

    /// Adds all keys of a Redis database. The keys of Thrift clients are in database 0.
    ///
    /// # Errors
    /// Fails if there is no database with this number.
    pub fn add_database(&mut self, number: u8) -> Result<(), Error> {
        let Some(database) = Database::new(number.into()) else {
            return Err(Error::Usage(format!(
                "there is no database {number}; the last one is {}",
                DATABASES - 1
            )));
        };
        self.add_prefix(&database.prefix());
        Ok(())
    }

    /// Excludes the keys that start with `prefix`, in every database.
    pub fn exclude(&mut self, prefix: &[u8]) {
        self.exceptions.push(prefix.to_vec());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.prefixes.is_empty()
    }

    /// Returns true if `key` has one of the declared prefixes.
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| is_listed(key, prefix))
    }

    /// Visits the values in one stripe that may be evicted, each with the time since its last use.
    pub(crate) fn each_in(
        &self,
        table: &Table,
        stripe: usize,
        mut visit: impl FnMut(&Row<'_>, Duration),
    ) {
        for prefix in &self.prefixes {
            table.visit_values(stripe, prefix, |row, idle| {
                if is_listed(row.key().bytes, prefix) && !self.is_excluded(row) {
                    visit(row, idle);
                }
                row.key().bytes.starts_with(prefix)
            });
        }
    }

    fn is_excluded(&self, row: &Row<'_>) -> bool {
        let key = row.key().bytes;
        let name = Database::of(key).map_or(key, |database| database.name(key));
        // Mutation: `is_holder(row.value())` → `false` fails `ten_times_its_limit`.
        let is_lock = row.expires_at().is_some() && is_holder(row.value());
        is_lock
            || row.is_internal()
            || self
                .exceptions
                .iter()
                .any(|prefix| name.starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::placement::Key;
    use crate::protocol::stripes::STRIPES;
    use crate::protocol::versions::{Entry, Value};

    #[test]
    fn each_declared_key_is_visited_once_and_no_other_key_is() {
        let table = Table::default();
        for number in [0, 1, 10] {
            for name in ["a", "ab", "b", "lock"] {
                let key = Database::new(number)
                    .unwrap()
                    .stored(name.as_bytes())
                    .unwrap();
                let value = Some(Value::of(&key, format!("{number}{name}").as_bytes()));
                table.apply(Key::new(&key), Entry { version: 1, value });
            }
        }
        let visited = |cache: &CacheKeys| {
            let mut values = Vec::new();
            for stripe in 0..STRIPES {
                cache.each_in(&table, stripe, |row, _| {
                    values.push(row.value().escape_ascii().to_string())
                });
            }
            values.sort();
            values.join(" ")
        };
        let mut cache = CacheKeys::default();
        assert_eq!(visited(&cache), "");
        for prefix in ["ab", "a", "ab", "@"] {
            cache.add_prefix(prefix.as_bytes());
        }
        assert_eq!(visited(&cache), "0a 0ab");
        cache.add_database(1).unwrap();
        assert_eq!(visited(&cache), "0a 0ab 1a 1ab 1b 1lock");
        cache.add_database(0).unwrap();
        cache.exclude(b"lo");
        assert_eq!(visited(&cache), "0a 0ab 0b 1a 1ab 1b");
        assert!(cache.add_database(16).is_err());
    }
}
