//! `Contents`: what a stored value is to a Redis client.

use std::borrow::Cow;

use super::collection::Collection;
use super::packed::{Packed, Source};
use crate::protocol::header::{ENCODING, HEADER_LEN, Header, begin_value, has_header};
use crate::protocol::versions::Value;

/// The type of a string that has been given a header, because it begins with a header of its own.
const WRAPPED_STRING: u8 = 0;

#[derive(Debug, Clone)]
pub(crate) enum Contents {
    String(Value),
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
        if (header.type_number, header.encoding) == (WRAPPED_STRING, ENCODING) {
            return Contents::String(value.skip(HEADER_LEN));
        }
        match Packed::open(Source::Owned(value.clone())) {
            Some(packed) => Contents::Collection(Collection::of(packed)),
            None => Contents::Unreadable(value),
        }
    }
}

/// Returns the value to store for a Redis string, so that a client cannot turn a string into a collection.
pub(crate) fn stored_string(string: &[u8]) -> Cow<'_, [u8]> {
    if !has_header(string) {
        return string.into();
    }
    let mut wrapped = begin_value(WRAPPED_STRING, ENCODING, HEADER_LEN + string.len());
    wrapped.extend_from_slice(string);
    wrapped.into()
}
