//! `Values`: reads the values of listed keys, with one pipeline for each step.
//!
//! 1. Ask for the types.
//! 2. Ask for the sizes. A server buffers all replies to a pipeline, so careless reading could exhaust its memory.
//! 3. Read a few megabytes of values. Each is read by one command, because pages of a changing list would not fit
//!    together. Expiries are read as remaining times, so that the server's clock does not matter.
//! 4. Ask whether any field of the hashes expires.
//!
//! Clients keep writing meanwhile. A key that has vanished is dropped. A key that has changed its type, or is much
//! larger than expected, starts again by itself.

use std::collections::VecDeque;

use log::warn;

use super::connection::{Connection, MAX_REPLY, Reply};
use super::types::{Type, Unfit};
use super::words::Words;
use crate::base::error::Error;
use crate::protocol::collections::stream::Id;
use crate::protocol::collections::{Collection, Kind};
use crate::protocol::limits::{DEFAULT_COLLECTION, MAX_VALUE};
use crate::protocol::types::unix_millis;
use crate::protocol::versions::Value;

/// The expected bytes of the values that are read together.
const GROUP_SIZE: usize = 4 * 1024 * 1024;

/// The bytes that an item is assumed to have if the server does not reveal the memory of its collection.
const ASSUMED_ITEM: usize = 16 * 1024;

/// The most items that one command measures, or checks for an expiry.
const PAGE_ITEMS: usize = 256;

const MAX_ATTEMPTS: u8 = 5;

const TOO_LARGE: &str =
    "the value is too large: a string can have 16 MiB, and a collection 256 MiB";

/// A key with its value, or with the reason why it cannot be copied.
pub(super) type Outcome = (Vec<u8>, Result<Value, String>);

struct Key {
    name: Vec<u8>,
    attempts: u8,
}

#[derive(Default)]
pub(super) struct Values {
    /// The keys that wait for step 3, with their types and expected sizes.
    sized: VecDeque<(Key, Type, usize)>,
    again: Vec<Key>,
    done: VecDeque<Outcome>,
    /// True once the server has refused `MEMORY USAGE`.
    hides_memory: bool,
    /// True once the server has refused `HPTTL`.
    hides_field_expiry: bool,
}

impl Values {
    /// Begins to read keys of the selected database, which must stay selected until `next` returns None.
    pub fn begin(&mut self, server: &mut Connection, names: Vec<Vec<u8>>) -> Result<(), Error> {
        let keys = names.into_iter().map(|name| Key { name, attempts: 1 });
        self.inspect(server, keys.collect())
    }

    /// Forgets the keys that have not been returned yet.
    pub fn clear(&mut self) {
        (self.sized, self.again, self.done) = Default::default();
    }

    pub fn next(&mut self, server: &mut Connection) -> Result<Option<Outcome>, Error> {
        while self.done.is_empty() {
            if !self.sized.is_empty() {
                let group = self.next_group(server)?;
                self.read(server, group)?;
                self.check_fields(server)?;
            } else if let Some(key) = self.again.pop() {
                self.inspect(server, vec![key])?;
            } else {
                break;
            }
        }
        Ok(self.done.pop_front())
    }

    fn inspect(&mut self, server: &mut Connection, keys: Vec<Key>) -> Result<(), Error> {
        for key in &keys {
            server.send(&[b"TYPE", &key.name]);
        }
        let mut typed = Vec::new();
        for key in keys {
            let reply = server.receive()?;
            let Some(words) = self.accept(server, &key, reply)? else {
                continue;
            };
            let name = words.first().ok_or_else(|| server.nonsense())?;
            match Type::named(name) {
                Some(of) => typed.push((key, of)),
                None if name == b"none" => (),
                None => self.omit(
                    &key,
                    &format!("the type {} is not supported", name.escape_ascii()),
                ),
            }
        }
        self.ask_sizes(server, typed)
    }

    fn ask_sizes(&mut self, server: &mut Connection, keys: Vec<(Key, Type)>) -> Result<(), Error> {
        let asks_memory = !self.hides_memory;
        for (key, of) in &keys {
            server.send(&[of.length_command(), &key.name]);
            if asks_memory && *of != Type::String {
                server.send(&[b"MEMORY", b"USAGE", &key.name]);
            }
        }
        for (key, of) in keys {
            let (length, mut memory) = (server.receive()?, None);
            if asks_memory && of != Type::String {
                match server.receive()? {
                    Reply::Words(bytes) => memory = bytes.number(),
                    _ => self.hides_memory = true,
                }
            }
            let Some(length) = self.accept(server, &key, length)? else {
                continue;
            };
            let length: usize = length.number().ok_or_else(|| server.nonsense())?;
            let size = match of {
                Type::String => length,
                Type::Collection(_) => memory.unwrap_or(length.saturating_mul(ASSUMED_ITEM)),
            };
            if length > DEFAULT_COLLECTION || (of == Type::String && length > MAX_VALUE) {
                self.omit(&key, TOO_LARGE);
            } else {
                self.sized.push_back((key, of, size));
            }
        }
        Ok(())
    }

    fn next_group(&mut self, server: &mut Connection) -> Result<Vec<(Key, Type)>, Error> {
        let (mut group, mut room) = (Vec::new(), GROUP_SIZE);
        while room > 0
            && let Some((key, of, size)) = self.sized.pop_front()
        {
            // The size of a collection is only an estimate, and no reason to give up.
            if let Type::Collection(kind) = of
                && size > MAX_VALUE
                && is_huge(server, &key.name, kind)?
            {
                self.omit(&key, TOO_LARGE);
            } else {
                room = room.saturating_sub(size);
                group.push((key, of));
            }
        }
        Ok(group)
    }

    fn read(&mut self, server: &mut Connection, group: Vec<(Key, Type)>) -> Result<(), Error> {
        for (key, of) in &group {
            server.send(&of.read_command(&key.name));
            server.send(&[b"PTTL", &key.name]);
        }
        let mut room = MAX_REPLY;
        for (key, of) in group {
            let (value, ttl) = (server.receive_within(room)?, server.receive()?);
            if matches!(value, Reply::TooLarge) && room < MAX_REPLY {
                self.retry(&key);
                continue;
            }
            let Some(value) = self.accept(server, &key, value)? else {
                continue;
            };
            let Some(ttl) = self.accept(server, &key, ttl)? else {
                continue;
            };
            let ttl: i64 = ttl.number().ok_or_else(|| server.nonsense())?;
            if value.first().is_none() || ttl < -1 {
                continue;
            }
            room -= value.size();
            let expires_at = (ttl >= 0).then(|| unix_millis().saturating_add(ttl));
            match of.encode(&value) {
                Ok(bytes) => self
                    .done
                    .push_back((key.name, Ok(Value::from(bytes).until(expires_at)))),
                Err(Unfit::TooLarge) => self.omit(&key, TOO_LARGE),
                Err(Unfit::Malformed) => return Err(server.nonsense()),
            }
        }
        Ok(())
    }

    /// Withdraws the hashes in which a field expires, because the store would keep that field forever.
    fn check_fields(&mut self, server: &mut Connection) -> Result<(), Error> {
        if self.hides_field_expiry {
            return Ok(());
        }
        let mut asked = Vec::new();
        for (at, (key, value)) in self.done.iter().enumerate() {
            let collection = value.as_deref().ok().and_then(Collection::within);
            let Some(hash) = collection.filter(|found| found.kind() == Kind::Hash) else {
                continue;
            };
            for start in (0..hash.len()).step_by(PAGE_ITEMS) {
                let fields = hash.items(start..hash.len().min(start + PAGE_ITEMS));
                let count = fields.len().to_string();
                let mut command = vec![b"HPTTL", &key[..], b"FIELDS", count.as_bytes()];
                command.extend(fields.map(|field| field.name));
                server.send(&command);
                asked.push(at);
            }
        }
        for at in asked {
            match server.receive()? {
                Reply::Words(ttls) if ttls.iter().all(|ttl| ttl.starts_with(b"-")) => (),
                Reply::Words(_) => self.done[at].1 = Err("the hash has fields that expire".into()),
                Reply::Refused(_) if self.hides_field_expiry => (),
                Reply::Refused(why) if why.starts_with("WRONGTYPE") => (),
                // A server without the command has no such fields.
                Reply::Refused(why) if why.starts_with("ERR") => self.hides_field_expiry = true,
                Reply::Refused(why) if why.starts_with("NOPERM") => {
                    warn!("any hash fields that expire will lose their expiry: {why}");
                    self.hides_field_expiry = true;
                }
                Reply::Refused(why) => return Err(server.refusal(&why)),
                Reply::TooLarge => return Err(server.nonsense()),
            }
        }
        Ok(())
    }

    /// Returns the words of a reply about a key, or else decides what becomes of the key. Fails if the reply says
    /// something about the whole server, as `LOADING` and `MOVED` do.
    fn accept(
        &mut self,
        server: &Connection,
        key: &Key,
        reply: Reply,
    ) -> Result<Option<Words>, Error> {
        match reply {
            Reply::Words(words) => return Ok(Some(words)),
            Reply::TooLarge => self.omit(key, TOO_LARGE),
            Reply::Refused(why) => match why.split(' ').next() {
                Some("WRONGTYPE") => self.retry(key),
                // A stream has vanished.
                Some("ERR") if why == "ERR no such key" => (),
                Some("NOPERM" | "ERR") => self.omit(key, &why),
                _ => return Err(server.refusal(&why)),
            },
        }
        Ok(None)
    }

    fn retry(&mut self, key: &Key) {
        if key.attempts == MAX_ATTEMPTS {
            return self.omit(key, "the type keeps changing");
        }
        let (name, attempts) = (key.name.clone(), key.attempts + 1);
        self.again.push(Key { name, attempts });
    }

    fn omit(&mut self, key: &Key, why: &str) {
        self.done.push_back((key.name.clone(), Err(why.into())));
    }
}

/// Returns true if a collection is too large for one reply. It is measured page by page, because the server would
/// stop serving its clients while it builds a reply of gigabytes.
fn is_huge(server: &mut Connection, key: &[u8], kind: Kind) -> Result<bool, Error> {
    let (mut cursor, mut size, count) = (Some("0".to_owned()), 0, PAGE_ITEMS.to_string());
    while let Some(first) = cursor
        && size <= MAX_REPLY
    {
        let after = first
            .parse::<usize>()
            .unwrap_or(0)
            .saturating_add(PAGE_ITEMS);
        let (first, count, last) = (first.as_bytes(), count.as_bytes(), (after - 1).to_string());
        let reply = match kind {
            Kind::Hash => server.call(&[b"HSCAN", key, first, b"COUNT", count]),
            Kind::Set => server.call(&[b"SSCAN", key, first, b"COUNT", count]),
            Kind::SortedSet => server.call(&[b"ZSCAN", key, first, b"COUNT", count]),
            Kind::List => server.call(&[b"LRANGE", key, first, last.as_bytes()]),
            Kind::Stream => server.call(&[b"XRANGE", key, first, b"+", b"COUNT", count]),
        };
        let page = match reply? {
            Reply::Words(page) => page,
            // The read of the value meets the same obstacle, or finds out the size by itself.
            Reply::Refused(_) => return Ok(false),
            Reply::TooLarge => return Ok(true),
        };
        size += page.size();
        cursor = match kind {
            Kind::List => page.first().map(|_| after.to_string()),
            Kind::Stream => last_id(&page).and_then(Id::next).map(|id| id.to_string()),
            _ => page
                .number::<u64>()
                .filter(|next| *next != 0)
                .map(|next| next.to_string()),
        };
    }
    Ok(size > MAX_REPLY)
}

/// Returns the id of the last entry in a page of a stream.
fn last_id(page: &Words) -> Option<Id> {
    let mut entries = page.nested();
    for _ in 1..entries.array()? {
        entries.skip()?;
    }
    entries.array()?;
    Id::parse(entries.word()?, 0)
}
