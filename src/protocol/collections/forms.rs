//! Converts between the two forms of a value: *flat*, which is one run of bytes, and [large](crate::protocol::large).

use std::sync::Arc;

use super::collection::Collection;
use super::contents::{Contents, STRING, stored_string};
use super::large_collection::LargeCollection;
use super::large_string::LargeString;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::large::{Content, Damaged, Draft, LINK_LEN, Link};
use crate::protocol::versions::Value;

/// Returns the value that links to the result of a draft. With its patch, it has at most `max_len` bytes.
fn linked(key: &[u8], draft: &Draft, (type_number, size): (u8, usize), max_len: usize) -> Value {
    let (link, attachment) = draft.finish(type_number, size, max_len.saturating_sub(LINK_LEN));
    Value::of(key, &link.encode()).with_attachment(attachment)
}

impl Collection<'_> {
    /// Returns the value to store, which is large if that is wanted. With its patch, it has at most `max_len` bytes.
    ///
    /// A collection keeps its form if it is damaged, or if its chunks cannot be fetched.
    pub fn into_value(mut self, key: &[u8], is_large: bool, max_len: usize) -> Value {
        let description = (self.kind() as u8, self.encoded_len());
        if !is_large && let Ok(flat) = self.encode() {
            return Value::of(key, &flat);
        }
        match self.as_large() {
            Ok(large) => linked(key, &large.draft, description, max_len),
            Err(Damaged) => Value::of(
                key,
                &self
                    .encode()
                    .expect("only a flat collection fails to convert"),
            ),
        }
    }
}

impl LargeString {
    /// Returns the large value to store. With its patch, it has at most `max_len` bytes.
    pub fn to_large(&self, key: &[u8], max_len: usize) -> Value {
        linked(key, &self.draft, (STRING, self.len()), max_len)
    }
}

/// Returns the large form of a flat value, unless a client could tell the two apart. It has no expiry.
pub(crate) fn to_large(key: &[u8], value: &Value, max_len: usize) -> Option<Value> {
    let large = match Contents::of(value.clone()) {
        Contents::String(string) => LargeString::build(&string).to_large(key, max_len),
        Contents::Collection(collection) => collection.into_value(key, true, max_len),
        Contents::LargeString(_) | Contents::Unreadable(_) => return None,
    };
    // A Thrift client can write a value in another layout than this release would choose.
    (flat_bytes(large.large()?).ok()? == **value).then_some(large)
}

/// Returns the flat form of any value, with its expiry. Blocks if the content is at another node.
///
/// # Errors
/// Fails with `OverLimit` if the value is large and has more than `max_len` bytes, and with `Unavailable` if its
/// content cannot be read.
pub(crate) fn to_flat(value: Value, max_len: usize) -> Result<Value, StoreError> {
    let Some(Link { size, .. }) = Link::within(&value) else {
        return Ok(value);
    };
    if size > max_len {
        return Err(RefusalKind::OverLimit.because(format!(
            "the value has {size} bytes, but at most {max_len} can be read as a whole; use Redis commands or storedump"
        )));
    }
    match value.large().map(flat_bytes) {
        Some(Ok(bytes)) => Ok(Value::of(value.key(), &bytes).until(value.expires_at())),
        _ => Err(RefusalKind::Unavailable.because("the value could not be read from its replica")),
    }
}

pub(crate) fn flat_bytes(content: &Arc<Content>) -> Result<Vec<u8>, Damaged> {
    if content.link.type_number != STRING {
        return LargeCollection::open(content).ok_or(Damaged)?.encode();
    }
    let string = LargeString::open(content);
    let string = string.read(0..string.len())?;
    Ok(match stored_string(&string) {
        wrapped if wrapped.len() > string.len() => wrapped.into_owned(),
        _ => string,
    })
}

/// Checks a content that a client has sent. It must be a sound collection, whose items have at most `max_item` bytes.
pub(crate) fn verify(content: &Arc<Content>, max_item: usize) -> Result<(), Damaged> {
    let collection = LargeCollection::open(content).ok_or(Damaged)?;
    let is_sound =
        collection.verify()? <= max_item && collection.layout().len() == content.link.size;
    is_sound.then_some(()).ok_or(Damaged)
}
