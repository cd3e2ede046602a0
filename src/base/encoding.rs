//! The compact encoding of the log's messages and files. The crate `postcard` defines it.

use std::mem;

use serde::{Deserialize, Serialize};

/// The bytes are not what the reader expects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the data cannot be decoded")]
pub(crate) struct Malformed;

/// Appends a value to `bytes`.
pub(crate) fn append(value: &impl Serialize, bytes: &mut Vec<u8>) {
    let extended = postcard::serialize_with_flavor(value, mem::take(bytes));
    *bytes = extended.expect("a vector takes any value");
}

pub(crate) fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    append(value, &mut bytes);
    bytes
}

/// Removes the first value from `bytes`, and returns it.
pub(crate) fn take<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> Result<T, Malformed> {
    let (value, rest) = postcard::take_from_bytes(bytes).map_err(|_| Malformed)?;
    *bytes = rest;
    Ok(value)
}

pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Malformed> {
    postcard::from_bytes_exact(bytes).map_err(|_| Malformed)
}

/// Yields the values that have been appended to `bytes`.
///
/// # Panics
/// Panics at a malformed value. The bytes must come from a member of the log, or have passed a checksum.
pub(crate) fn values<'a, T: Deserialize<'a>>(mut bytes: &'a [u8]) -> impl Iterator<Item = T> {
    std::iter::from_fn(move || {
        (!bytes.is_empty()).then(|| take(&mut bytes).expect("a member has encoded these values"))
    })
}
