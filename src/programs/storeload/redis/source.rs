//! `Source`: turns the keys of a Redis server into writes, and names each key that cannot be copied.

use std::sync::Arc;

use super::connection::Connection;
use super::keyspace::{Keyspace, Page};
use super::values::Values;
use crate::base::error::Error;
use crate::base::plural::counted;
use crate::client::bulk::load::Line;
use crate::client::bulk::progress::Progress;
use crate::client::bulk::tsv::escape;
use crate::programs::cli;
use crate::protocol::databases::Database;
use crate::protocol::limits::MAX_KEY;

/// The most bytes of a key that are printed.
const MAX_SHOWN: usize = 1024;

pub(super) struct Source {
    server: Connection,
    keyspace: Keyspace,
    values: Values,
    /// The database whose values are being read.
    database: u32,
    pub progress: Arc<Progress>,
    pub omitted: u64,
}

impl Source {
    pub fn open(mut server: Connection, only: Option<u32>) -> Result<Source, Error> {
        let keyspace = Keyspace::open(&mut server, only)?;
        let total = Some(keyspace.count()).filter(|keys| *keys > 0);
        Ok(Source {
            server,
            keyspace,
            values: Values::default(),
            database: 0,
            progress: Progress::of_keys(total).into(),
            omitted: 0,
        })
    }

    pub fn next(&mut self) -> Result<Option<Line>, Error> {
        loop {
            while let Some((name, value)) = self.values.next(&mut self.server)? {
                match (stored_key(self.database, &name), value) {
                    (Ok(key), Ok(value)) => {
                        return Ok(Some(Line {
                            number: 0,
                            key,
                            value: Some(value),
                        }));
                    }
                    (Err(why), _) | (_, Err(why)) => self.omit_key(&name, &why)?,
                }
            }
            match self.keyspace.next_page(&mut self.server)? {
                Some(Page::Keys(database, names)) => self.begin(database, names)?,
                Some(Page::Closed {
                    database,
                    keys,
                    why,
                }) => {
                    let all = counted(keys, "key");
                    self.omit(keys, &format!("database {database}, with {all}: {why}"))?;
                }
                None => return Ok(None),
            }
        }
    }

    /// Begins to read the values of the keys that have a place in the store.
    fn begin(&mut self, database: u32, names: Vec<Vec<u8>>) -> Result<(), Error> {
        self.database = database;
        let mut wanted = Vec::new();
        for name in names {
            match stored_key(database, &name) {
                Ok(_) => wanted.push(name),
                Err(why) => self.omit_key(&name, &why)?,
            }
        }
        self.values.begin(&mut self.server, wanted)
    }

    fn omit_key(&mut self, name: &[u8], why: &str) -> Result<(), Error> {
        self.omit(1, &format!("{}: {why}", describe(self.database, name)))
    }

    fn omit(&mut self, keys: u64, line: &str) -> Result<(), Error> {
        self.omitted = self.omitted.saturating_add(keys);
        self.progress
            .skip(keys, || cli::print(&[line.as_bytes(), b"\n"]))
    }
}

fn stored_key(database: u32, name: &[u8]) -> Result<Vec<u8>, String> {
    let database =
        Database::new(database.into()).ok_or("the store has only the databases 0 to 15")?;
    let key = database
        .stored(name)
        .ok_or("the store reserves this prefix")?;
    if key.len() > MAX_KEY {
        let limit = MAX_KEY - database.prefix().len();
        return Err(format!("the key is longer than {limit} bytes"));
    }
    Ok(key.into_vec())
}

pub(super) fn describe(database: u32, name: &[u8]) -> String {
    let mut shown = Vec::new();
    escape(&name[..name.len().min(MAX_SHOWN)], &mut shown);
    let shown = String::from_utf8_lossy(&shown);
    let ellipsis = if name.len() > MAX_SHOWN { "…" } else { "" };
    format!("database {database}, key \"{shown}{ellipsis}\"")
}
