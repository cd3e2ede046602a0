//! Writes pairs as Redis commands, for `redis-cli --pipe`.
//!
//! A shell reports only the status of the last command of a pipe, so a failed dump must make `redis-cli` fail too.
//! The output therefore always ends with the first byte of the next command, until [`END`] completes it. If the dump
//! stops early, the server answers with a protocol error.
//!
//! A pipe goes on after an error. If a server lacks a database, its keys therefore land in the database that was
//! selected before. So a key of the databases 1 to 15 is never written under its own name by a plain command. It is
//! built under a scratch name and copied to its database, or written by a script that selects the database itself.

use std::borrow::Cow;
use std::io::Write;

use super::redis_streams::write_stream;
use crate::protocol::collections::stream::Stream;
use crate::protocol::collections::{Collection, Contents, Kind};
use crate::protocol::databases::Database;

/// The first byte of a command.
pub(crate) const BEGIN: &str = "*";

/// The rest of a command that has no effect.
pub(crate) const END: &str = "1\r\n$4\r\nPING\r\n";

/// The most items that one command adds to a collection. A script can pass on only about 7,000 arguments.
const MAX_ITEMS: usize = 3_000;

/// A script that runs a command only if it can select the command's database.
const IN_DATABASE: &[u8] =
    b"redis.call('SELECT',ARGV[1]) redis.call(ARGV[2],KEYS[1],unpack(ARGV,3))";
const SUBCOMMAND_IN_DATABASE: &[u8] =
    b"redis.call('SELECT',ARGV[1]) redis.call(ARGV[2],ARGV[3],KEYS[1],unpack(ARGV,4))";

/// The prefix of the names under which keys are built. Each key has its own, because several pipes may run at once.
const SCRATCH: &[u8] = b"storedump-k7q2x9vw4m/";

/// A pair that Redis cannot hold: a damaged collection, a value of a later release, or a key in no database.
pub(super) struct Untranslatable;

/// Turns pairs into commands, and remembers the database that the commands have selected.
pub(super) struct Commands {
    uses_scripts: bool,
    selected: Option<Database>,
}

impl Commands {
    /// If `uses_scripts` is true, the writes to the databases 1 to 15 run in scripts.
    pub fn new(uses_scripts: bool) -> Commands {
        Commands {
            uses_scripts,
            selected: None,
        }
    }

    /// Appends the commands that replace a key with this value.
    pub fn encode(
        &mut self,
        key: &[u8],
        value: &[u8],
        expires_at: Option<i64>,
        output: &mut Vec<u8>,
    ) -> Result<(), Untranslatable> {
        let database = Database::of(key).ok_or(Untranslatable)?;
        let number = database.number().to_string();
        let number = number.as_bytes();
        if self.selected.replace(database) != Some(database) {
            append(&[b"SELECT", number], output);
        }
        let key = database.name(key);
        if database.number() == 0 {
            return write_value(value, expires_at, plainly(key, output));
        }
        if self.uses_scripts {
            return write_value(value, expires_at, |name, arguments| {
                let name = Vec::from_iter(name.split(' ').map(str::as_bytes));
                let script = match name.len() {
                    1 => IN_DATABASE,
                    _ => SUBCOMMAND_IN_DATABASE,
                };
                let eval = [b"EVAL", script, b"1", key, number];
                append(&[&eval, &name[..], arguments].concat(), output);
            });
        }
        let scratch = &[SCRATCH, number, b"/", key].concat();
        let written = write_value(value, expires_at, plainly(scratch, output));
        if written.is_ok() {
            append(&[b"COPY", scratch, key, b"DB", number, b"REPLACE"], output);
        }
        append(&[b"DEL", scratch], output);
        written
    }
}

/// Returns a function that appends a command for `key`, given its name and its further arguments.
fn plainly(key: &[u8], output: &mut Vec<u8>) -> impl FnMut(&str, &[&[u8]]) {
    move |name, arguments| {
        let name = Vec::from_iter(name.split(' ').map(str::as_bytes));
        append(&[&name, &[key][..], arguments].concat(), output);
    }
}

/// Passes the commands that give a key this value to `write`.
fn write_value(
    value: &[u8],
    expires_at: Option<i64>,
    mut write: impl FnMut(&str, &[&[u8]]),
) -> Result<(), Untranslatable> {
    match Contents::of(value.into()) {
        Contents::String(string) => write("SET", &[&string]),
        Contents::Collection(mut collection) => {
            collection.unpack().or(Err(Untranslatable))?;
            write("DEL", &[]);
            write_items(&collection, &mut write);
            collection.check().or(Err(Untranslatable))?;
        }
        Contents::LargeString(_) | Contents::Unreadable(_) => return Err(Untranslatable),
    }
    // `SET` takes a date only from Redis 6.2 on.
    if let Some(date) = expires_at {
        write("PEXPIREAT", &[date.to_string().as_bytes()]);
    }
    Ok(())
}

fn write_items(collection: &Collection<'_>, mut write: impl FnMut(&str, &[&[u8]])) {
    let kind = collection.kind();
    let name = match kind {
        Kind::Hash => "HSET",
        Kind::Set => "SADD",
        Kind::SortedSet => "ZADD",
        Kind::List => "RPUSH",
        Kind::Stream => return write_stream(Stream(collection), write),
    };
    for start in (0..collection.len()).step_by(MAX_ITEMS) {
        let mut words: Vec<Cow<'_, [u8]>> = Vec::new();
        for item in collection.items(start..collection.len().min(start + MAX_ITEMS)) {
            if kind == Kind::SortedSet {
                words.push(format!("{:?}", item.score()).into_bytes().into());
            }
            words.push(item.name.into());
            if kind == Kind::Hash {
                words.push(item.value.into());
            }
        }
        write(name, &Vec::from_iter(words.iter().map(AsRef::as_ref)));
    }
}

/// Completes the command that has been begun, and begins the next.
fn append(words: &[&[u8]], output: &mut Vec<u8>) {
    complete(words, output);
    output.extend(BEGIN.bytes());
}

/// Appends the part of a command that follows [`BEGIN`].
pub(crate) fn complete(words: &[&[u8]], output: &mut Vec<u8>) {
    // Writing to a vector cannot fail.
    let _ = write!(output, "{}\r\n", words.len());
    for word in words {
        let _ = write!(output, "${}\r\n", word.len());
        output.extend_from_slice(word);
        output.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_keys_share_a_scratch_name() {
        let scratch_of = |(number, name): (i64, &str)| {
            let (database, mut output) = (Database::new(number).unwrap(), Vec::new());
            let key = database.stored(name.as_bytes()).unwrap();
            let encoded = Commands::new(false).encode(&key, b"value", None, &mut output);
            assert!(encoded.is_ok());
            let mut words = output.split(|byte| *byte == b'\n');
            words
                .find(|word| word.starts_with(SCRATCH))
                .unwrap()
                .to_vec()
        };
        let [one, other_key, other_database] = [(1, "a"), (1, "b"), (2, "a")].map(scratch_of);
        assert!(one != other_key && one != other_database);
    }
}
