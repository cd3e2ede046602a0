//! `Keyspace`: checks that a server has all the data, and lists the keys of its databases.

use std::collections::BTreeMap;

use log::warn;

use super::connection::{Connection, Reply, Words};
use crate::base::error::Error;

/// The `COUNT` of a scan. A smaller one is tried if the keys are too long for one reply.
const PAGE_SIZES: [&str; 2] = ["1000", "1"];

/// The most databases that are tried one by one.
const MAX_PROBED: u32 = 10_000;

const CLUSTER: &str = "is in cluster mode, and has only a part of the keys: save all parts with `redis-cli \
    --cluster backup HOST:PORT DIRECTORY`, and run storeload on each RDB file to see how to load it";
const SENTINEL: &str =
    "is a Sentinel, which has no keys: use the address that `SENTINEL MASTERS` shows there";
const STALE: &str = "is a replica that is not in sync with its primary: copy the primary, or promote the replica \
    with `REPLICAOF NO ONE` if the primary is gone";

pub(super) enum Page {
    /// Some keys of the database with this number, which is now selected.
    Keys(u32, Vec<Vec<u8>>),
    /// A database that cannot be selected.
    Closed {
        database: u32,
        keys: u64,
        why: String,
    },
}

#[derive(Default)]
pub(super) struct Keyspace {
    /// The only database to list, if the user has chosen one.
    only: Option<u32>,
    /// The databases that remain to be listed, with the numbers of their keys.
    remaining: BTreeMap<u32, u64>,
    begun: Vec<u32>,
    selected: u32,
    /// The position in the selected database, while it is being listed.
    cursor: Option<Vec<u8>>,
}

impl Keyspace {
    pub fn open(server: &mut Connection, only: Option<u32>) -> Result<Keyspace, Error> {
        // Unlike `INFO`, `HELLO` is open to every user. It does not exist before Redis 6.
        if let Reply::Words(hello) = server.call(&[b"HELLO", b"2"])? {
            match field(&hello, "mode") {
                Some(b"cluster") => return Err(unsuitable(server, CLUSTER)),
                Some(b"sentinel") => return Err(unsuitable(server, SENTINEL)),
                _ => (),
            }
            if field(&hello, "role") == Some(b"replica") {
                warn!("{} is a replica, which may lag behind", server.location);
            }
        }
        let mut keyspace = Keyspace {
            only,
            ..Keyspace::default()
        };
        keyspace.survey(server)?;
        Ok(keyspace)
    }

    /// Returns the number of keys in the remaining databases, as far as the server reveals it.
    pub fn count(&self) -> u64 {
        self.remaining
            .values()
            .fold(0, |sum, keys| sum.saturating_add(*keys))
    }

    pub fn next_page(&mut self, server: &mut Connection) -> Result<Option<Page>, Error> {
        if let Some(cursor) = self.cursor.take() {
            return self.scan(server, &cursor).map(Some);
        }
        if self.remaining.is_empty() {
            // Meanwhile a replica may have lost its primary, and another database may have got keys.
            self.survey(server)?;
        }
        let Some((database, keys)) = self.remaining.pop_first() else {
            return Ok(None);
        };
        self.begun.push(database);
        match self.select(server, database)? {
            Ok(()) => self.scan(server, b"0").map(Some),
            Err(why) => Ok(Some(Page::Closed {
                database,
                keys,
                why,
            })),
        }
    }

    fn scan(&mut self, server: &mut Connection, cursor: &[u8]) -> Result<Page, Error> {
        for size in PAGE_SIZES {
            let page = match server.call(&[b"SCAN", cursor, b"COUNT", size.as_bytes()])? {
                Reply::Words(page) => page,
                Reply::Refused(why) => return Err(server.refusal(&why)),
                Reply::TooLarge => continue,
            };
            if page.number::<u64>().ok_or_else(|| server.nonsense())? != 0 {
                self.cursor = page.first().map(Vec::from);
            }
            let keys = page.iter().skip(1).map(Vec::from).collect();
            return Ok(Page::Keys(self.selected, keys));
        }
        Err(unsuitable(server, "has a key that is too long to list"))
    }

    /// Checks the state of the server, and finds the databases that have not been listed yet.
    fn survey(&mut self, server: &mut Connection) -> Result<(), Error> {
        let info = match server.call(&[b"INFO"])? {
            Reply::Words(words) => {
                String::from_utf8_lossy(words.first().unwrap_or_default()).into()
            }
            _ => String::new(),
        };
        for line in info.lines() {
            match line {
                "cluster_enabled:1" => return Err(unsuitable(server, CLUSTER)),
                "master_link_status:down" => return Err(unsuitable(server, STALE)),
                _ => (),
            }
        }
        if let Some(database) = self.only {
            self.probe(server, database)?
                .map_err(|why| server.refusal(&why))?;
        } else if info.contains("# Keyspace") {
            self.remaining.insert(0, 0);
            self.remaining
                .extend(info.lines().filter_map(keys_of_database));
        } else {
            self.probe_all(server)?;
        }
        self.remaining
            .retain(|database, _| !self.begun.contains(database));
        Ok(())
    }

    fn probe_all(&mut self, server: &mut Connection) -> Result<(), Error> {
        for database in 0..MAX_PROBED {
            match self.probe(server, database)? {
                Ok(()) => (),
                Err(why) if why.contains("DB index") => return Ok(()),
                Err(why) if why.contains("cluster mode") => {
                    return Err(unsuitable(server, CLUSTER));
                }
                Err(why) if why.starts_with("NOPERM") || why.starts_with("ERR") => break,
                Err(why) => return Err(server.refusal(&why)),
            }
        }
        let why = "reveals its databases by neither INFO nor SELECT: end the URL with a database, such as /0";
        Err(unsuitable(server, why))
    }

    /// Adds a database to the remaining ones if it can be selected. The inner error is the server's refusal.
    fn probe(
        &mut self,
        server: &mut Connection,
        database: u32,
    ) -> Result<Result<(), String>, Error> {
        let selected = self.select(server, database)?;
        if selected.is_ok() {
            let keys = match server.call(&[b"DBSIZE"])? {
                Reply::Words(keys) => keys.number(),
                _ => None,
            };
            self.remaining.insert(database, keys.unwrap_or(0));
        }
        Ok(selected)
    }

    /// Sends `SELECT` only if that changes the database, because some servers forbid the command.
    fn select(
        &mut self,
        server: &mut Connection,
        database: u32,
    ) -> Result<Result<(), String>, Error> {
        if database != self.selected
            && let Reply::Refused(why) =
                server.call(&[b"SELECT", database.to_string().as_bytes()])?
        {
            return Ok(Err(why));
        }
        self.selected = database;
        Ok(Ok(()))
    }
}

fn field<'a>(map: &'a Words, name: &str) -> Option<&'a [u8]> {
    map.iter()
        .skip_while(|word| *word != name.as_bytes())
        .nth(1)
}

/// Parses a line such as `db3:keys=20,expires=1`.
fn keys_of_database(line: &str) -> Option<(u32, u64)> {
    let (database, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
    Some((
        database.parse().ok()?,
        rest.split(',').next()?.parse().ok()?,
    ))
}

fn unsuitable(server: &Connection, why: &str) -> Error {
    Error::Usage(format!("{} {why}", server.location))
}
