//! `Type`: the commands that read each type of Redis value, and the conversion of their replies.

use super::streams;
use super::words::{Words, number};
use crate::protocol::collections::{Collection, Kind, stored_string};
use crate::protocol::limits::{DEFAULT_COLLECTION, MAX_VALUE};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Type {
    String,
    Collection(Kind),
}

/// Why a reply cannot become a stored value.
pub(super) enum Unfit {
    TooLarge,
    Malformed,
}

impl Type {
    pub fn named(name: &[u8]) -> Option<Type> {
        if name == b"string" {
            return Some(Type::String);
        }
        let is_it = |kind: &Kind| kind.name().as_bytes() == name;
        Kind::ALL.into_iter().find(is_it).map(Type::Collection)
    }

    /// Returns the name of the command that counts the bytes of a string, or the items of a collection.
    pub fn length_command(self) -> &'static [u8] {
        match self {
            Type::String => b"STRLEN",
            Type::Collection(Kind::Hash) => b"HLEN",
            Type::Collection(Kind::Set) => b"SCARD",
            Type::Collection(Kind::SortedSet) => b"ZCARD",
            Type::Collection(Kind::List) => b"LLEN",
            Type::Collection(Kind::Stream) => b"XLEN",
        }
    }

    /// Returns the command that reads a whole value at one instant.
    pub fn read_command(self, key: &[u8]) -> Vec<&[u8]> {
        match self {
            Type::String => vec![b"GET", key],
            Type::Collection(Kind::Hash) => vec![b"HGETALL", key],
            Type::Collection(Kind::Set) => vec![b"SMEMBERS", key],
            Type::Collection(Kind::SortedSet) => vec![b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"],
            Type::Collection(Kind::List) => vec![b"LRANGE", key, b"0", b"-1"],
            Type::Collection(Kind::Stream) => {
                vec![b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"]
            }
        }
    }

    /// Converts the reply to the read command into the value to store. The reply must not be empty.
    pub fn encode(self, reply: &Words) -> Result<Vec<u8>, Unfit> {
        let Type::Collection(kind) = self else {
            let string = stored_string(reply.first().ok_or(Unfit::Malformed)?);
            if string.len() > MAX_VALUE {
                return Err(Unfit::TooLarge);
            }
            return Ok(string.into());
        };
        let collection = match kind {
            Kind::Stream => streams::decode(reply.nested()).ok_or(Unfit::Malformed)?,
            _ => collect(kind, reply)?,
        };
        if collection.encoded_len() > DEFAULT_COLLECTION {
            return Err(Unfit::TooLarge);
        }
        Ok(collection.encode().or(Err(Unfit::Malformed))?.into())
    }
}

/// Returns the collection with the items of a reply, or as many of them as show that it is too large.
fn collect(kind: Kind, reply: &Words) -> Result<Collection<'static>, Unfit> {
    let (mut collection, mut words) = (Collection::empty(kind), reply.iter());
    while collection.encoded_len() <= DEFAULT_COLLECTION
        && let Some(name) = words.next()
    {
        let added = match kind {
            Kind::Set => collection.put(name, b""),
            Kind::Hash => collection.put(name, words.next().ok_or(Unfit::Malformed)?),
            Kind::SortedSet => {
                let score = words
                    .next()
                    .and_then(number::<f64>)
                    .filter(|score| !score.is_nan());
                collection.put(name, &score.ok_or(Unfit::Malformed)?.to_le_bytes())
            }
            _ => collection.insert(collection.len(), name),
        };
        added.or(Err(Unfit::Malformed))?;
    }
    Ok(collection)
}
