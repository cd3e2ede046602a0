//! `Keyspace`: checks that a server has all the data, and lists the keys of its databases.

use std::collections::BTreeMap;

use log::warn;

use super::connection::{Connection, Reply};
use super::words::Words;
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
const UNCHECKED: &str = "is a replica, and the copy may be incomplete or outdated: only a user who may run INFO or \
    ROLE can check that it is in sync";
const NEVER_SYNCED: &str =
    "is a replica without keys, so it is probably not in sync: copy its primary";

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

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Role {
    #[default]
    Primary,
    Replica,
    /// The user may not ask whether the replica is in sync.
    UncheckedReplica,
}

#[derive(Default, Clone)]
pub(super) struct Keyspace {
    /// The only database to list, if the user has chosen one.
    only: Option<u32>,
    /// The databases that remain to be listed, with the numbers of their keys.
    remaining: BTreeMap<u32, u64>,
    begun: Vec<u32>,
    role: Role,
    has_found_keys: bool,
    /// The position in the selected database, while it is being listed.
    cursor: Option<Vec<u8>>,
}

impl Keyspace {
    pub fn open(server: &mut Connection, only: Option<u32>) -> Result<Keyspace, Error> {
        let mut keyspace = Keyspace {
            only,
            ..Keyspace::default()
        };
        keyspace.survey(server)?;
        match keyspace.role {
            Role::Primary => (),
            Role::Replica => warn!("{} is a replica, which may lag behind", server.location),
            Role::UncheckedReplica => warn!("{} {UNCHECKED}", server.location),
        }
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
            if self.role == Role::UncheckedReplica && !self.has_found_keys {
                return Err(unsuitable(server, NEVER_SYNCED));
            }
            return Ok(None);
        };
        self.begun.push(database);
        match server.select(database)? {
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
            let keys = Vec::from_iter(page.iter().skip(1).map(Vec::from));
            self.has_found_keys |= !keys.is_empty();
            return Ok(Page::Keys(server.database, keys));
        }
        Err(unsuitable(server, "has a key that is too long to list"))
    }

    /// Checks the state of the server, and finds the databases that have not been listed yet.
    fn survey(&mut self, server: &mut Connection) -> Result<(), Error> {
        let info = server.info()?;
        self.role = check_role(server, &info)?;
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
        let selected = server.select(database)?;
        if selected.is_ok() {
            let keys = match server.call(&[b"DBSIZE"])? {
                Reply::Words(keys) => keys.number(),
                _ => None,
            };
            self.remaining.insert(database, keys.unwrap_or(0));
        }
        Ok(selected)
    }
}

/// Fails if the server is known to lack keys. `info` is empty if the user may not run `INFO`.
fn check_role(server: &mut Connection, info: &str) -> Result<Role, Error> {
    // Unlike `INFO`, `HELLO` is open to every user. It does not exist before Redis 6.
    let hello = match server.call(&[b"HELLO", b"2"])? {
        Reply::Words(hello) => hello,
        _ => Words::default(),
    };
    match field(&hello, "mode") {
        Some(b"cluster") => return Err(unsuitable(server, CLUSTER)),
        Some(b"sentinel") => return Err(unsuitable(server, SENTINEL)),
        _ if info.contains("\ncluster_enabled:1") => return Err(unsuitable(server, CLUSTER)),
        _ => (),
    }
    for line in info.lines() {
        match line {
            "role:master" => return Ok(Role::Primary),
            "master_link_status:up" => return Ok(Role::Replica),
            "master_link_status:down" => return Err(unsuitable(server, STALE)),
            _ => (),
        }
    }
    if field(&hello, "role") == Some(b"master") {
        return Ok(Role::Primary);
    }
    match server.call(&[b"ROLE"])? {
        Reply::Words(role) if role.first() == Some(b"slave") => match role.iter().nth(3) {
            Some(b"connected") => Ok(Role::Replica),
            _ => Err(unsuitable(server, STALE)),
        },
        _ if field(&hello, "role") == Some(b"replica") => Ok(Role::UncheckedReplica),
        _ => Ok(Role::Primary),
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
