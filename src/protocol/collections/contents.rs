//! `Contents`: what a stored value is to a Redis client.

use std::borrow::Cow;

use super::collection::Collection;
use super::large_string::LargeString;
use super::packed::{Packed, Source};
use crate::protocol::header::{ENCODING, HEADER_LEN, Header, begin_value, has_header};
use crate::protocol::versions::Value;

/// The type of a large string, and of a string that has been wrapped in a header because it begins with one.
pub(super) const STRING: u8 = 0;

#[derive(Debug, Clone)]
pub(crate) enum Contents {
    String(Value),
    LargeString(LargeString),
    Collection(Collection<'static>),
    /// The value has a header, but is damaged or comes from a later release.
    Unreadable(Value),
}

impl Contents {
    /// Takes constant time.
    pub fn of(value: Value) -> Contents {
        let Some(header) = Header::of(&value) else {
            return Contents::String(value);
        };
        if (header.type_number, header.encoding) == (STRING, ENCODING) {
            return Contents::String(value.skip(HEADER_LEN));
        }
        let collection = match value.large() {
            Some(content) if content.link.type_number == STRING => {
                return Contents::LargeString(LargeString::open(content));
            }
            Some(content) => Collection::of_large(content),
            None => Packed::open(Source::Owned(value.clone())).map(Collection::of),
        };
        collection.map_or(Contents::Unreadable(value), Contents::Collection)
    }
}

/// Returns the value to store for a Redis string, so that a client cannot turn a string into a collection.
pub(crate) fn stored_string(string: &[u8]) -> Cow<'_, [u8]> {
    if !has_header(string) {
        return string.into();
    }
    let mut wrapped = begin_value(STRING, ENCODING, HEADER_LEN + string.len());
    wrapped.extend_from_slice(string);
    wrapped.into()
}
