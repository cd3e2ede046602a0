//! `Source`: turns the keys of a Redis server into writes, and names each key that cannot be copied.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;

use log::warn;

use super::connection::Connection;
use super::keyspace::{Keyspace, Page};
use super::login::Login;
use super::resumption::Resumption;
use super::url::Url;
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

/// The copy fails when this many connections in a row have dropped without any progress.
const MAX_LOSSES: u32 = 6;

/// The most keys that are read together. Each lost connection quarters the number, because a server or a proxy may
/// have dropped it for the size of its replies.
const MAX_BATCH: usize = 2048;

pub(super) struct Source<'a> {
    server: Connection,
    resumption: Resumption<'a>,
    keyspace: Keyspace,
    values: Values,
    /// The database whose values are being read.
    database: u32,
    /// The listed keys that have yet to be given to `values`, and those that it has yet to return.
    waiting: Vec<Vec<u8>>,
    reading: BTreeSet<Vec<u8>>,
    losses: u32,
    pub progress: Arc<Progress>,
    pub omitted: u64,
}

impl<'a> Source<'a> {
    pub fn open(login: &'a Login, url: &'a Url) -> Result<Source<'a>, Error> {
        let mut server = login.connect(url)?;
        let keyspace = Keyspace::open(&mut server, url.database)?;
        let total = Some(keyspace.count()).filter(|keys| *keys > 0);
        Ok(Source {
            resumption: Resumption::new(login, url, &mut server)?,
            server,
            keyspace,
            values: Values::default(),
            database: 0,
            waiting: Vec::new(),
            reading: BTreeSet::new(),
            losses: 0,
            progress: Progress::of_keys(total).into(),
            omitted: 0,
        })
    }

    pub fn next(&mut self) -> Result<Option<Line>, Error> {
        loop {
            match self.try_next() {
                Err(loss)
                    if self.server.is_lost
                        && self.losses < MAX_LOSSES
                        && self.resumption.is_possible() =>
                {
                    warn!("{loss}; connecting again");
                    self.losses += 1;
                    self.values.clear();
                    self.waiting.extend(mem::take(&mut self.reading));
                    self.server = self.resumption.connect(self.database)?;
                }
                result => return result,
            }
        }
    }

    fn try_next(&mut self) -> Result<Option<Line>, Error> {
        loop {
            while let Some((name, value)) = self.values.next(&mut self.server)? {
                self.reading.remove(&name);
                self.losses = 0;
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
            if self.waiting.is_empty() && !self.list_keys()? {
                return Ok(None);
            }
            let count = (MAX_BATCH >> (2 * self.losses))
                .max(1)
                .min(self.waiting.len());
            self.reading = self.waiting.drain(..count).collect();
            self.values
                .begin(&mut self.server, self.reading.iter().cloned().collect())?;
        }
    }

    /// Lists the next keys, and keeps those that have a place in the store. Returns false at the end.
    fn list_keys(&mut self) -> Result<bool, Error> {
        // The position must not change if the connection drops.
        let mut keyspace = self.keyspace.clone();
        match keyspace.next_page(&mut self.server)? {
            Some(Page::Keys(database, names)) => {
                if !names.is_empty() {
                    self.resumption.remember_database(&mut self.server)?;
                }
                self.database = database;
                for name in names {
                    match stored_key(database, &name) {
                        Ok(_) => self.waiting.push(name),
                        Err(why) => self.omit_key(&name, &why)?,
                    }
                }
            }
            Some(Page::Closed {
                database,
                keys,
                why,
            }) => {
                let all = counted(keys, "key");
                self.omit(keys, &format!("database {database}, with {all}: {why}"))?;
            }
            None => return Ok(false),
        }
        self.keyspace = keyspace;
        Ok(true)
    }

    fn omit_key(&mut self, name: &[u8], why: &str) -> Result<(), Error> {
        self.omit(1, &format!("{}: {why}", describe(self.database, name)))
    }

    /// Counts keys that are not copied, and prints a line about them.
    pub fn omit(&mut self, keys: u64, line: &str) -> Result<(), Error> {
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
