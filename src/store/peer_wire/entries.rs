//! Encodes and decodes the entries that nodes send each other: replicated writes, and pages of keys.

use crate::diststore as wire;
use crate::protocol::large::{Attachment, Patch};
use crate::protocol::limits::StoreLimits;
use crate::protocol::request::{WriteId, WriteOutcome};
use crate::protocol::stripes::Cursor;
use crate::protocol::transactions::links_in;
use crate::protocol::versions::{Entry, Value, is_valid};
use crate::protocol::wire::DecodeError;
use crate::store::replicated_write::{PendingWrite, Sum};
use crate::store::table::Page;

/// Encodes a key and its entry for another node.
pub fn to_key_value(key: Vec<u8>, entry: &Entry) -> wire::KeyValue {
    let value = entry.value.as_ref().map(|value| value.to_vec());
    wire::KeyValue::new(key, value, entry.version, entry.expires_at())
}

/// Decodes a key and its entry, as sent by another node.
///
/// # Errors
/// Fails if the key is missing or too long, or if the version is invalid.
pub fn from_key_value(pair: wire::KeyValue) -> Result<(Vec<u8>, Entry), DecodeError> {
    let version = pair.version.unwrap_or(0);
    let key = pair.key.ok_or("received a key-value pair without a key")?;
    check_entry(&key, version)?;
    let value = pair.value.map(|value| Value::of(&key, &value));
    let value = value.map(|value| value.until(pair.expires_at));
    Ok((key, Entry { version, value }))
}

/// Checks the key and the version of an entry that another node has sent.
pub(super) fn check_entry(key: &[u8], version: i64) -> Result<(), DecodeError> {
    if !is_valid(version) {
        return Err(format!("{version} is not a valid version"));
    }
    // Mutation: `key.len()` → `0` fails `no_disk_takes`.
    StoreLimits::default().check(key.len(), 0, 0, 0)
}

/// Attaches the patch that came with a value. Without a sound patch, the receiver copies the whole content.
pub(super) fn with_patch(value: Value, patch: Option<Vec<u8>>) -> Value {
    let Some(Ok(patch)) = patch.map(Patch::decode) else {
        return value;
    };
    if !links_in(&value).any(|link| link == patch.result) {
        return value;
    }
    value.with_attachment(Attachment {
        patch: Some(patch.into()),
        ..Attachment::default()
    })
}

/// Decodes a replicated write and its key.
///
/// # Errors
/// Fails if the key is missing or too long, or if the version is invalid.
pub fn decode_replicated(encoded: wire::Copy) -> Result<(Vec<u8>, PendingWrite), DecodeError> {
    let has_links = encoded
        .value
        .as_deref()
        .is_some_and(|value| links_in(value).next().is_some());
    let pair = wire::KeyValue::new(
        if has_links {
            encoded.key.or(encoded.linked_key)
        } else {
            encoded.key
        },
        encoded.value,
        encoded.version,
        encoded.expires_at,
    );
    let (key, mut entry) = from_key_value(pair)?;
    entry.value = entry.value.map(|value| with_patch(value, encoded.patch));
    let outcome = WriteOutcome {
        version: entry.version,
        existed: encoded.existed.unwrap_or(false),
        is_undone: encoded.is_undo.unwrap_or(false),
        is_unmet: encoded.differs.unwrap_or(false),
    };
    let decode = |sum: wire::Sum| Sum {
        id: sum.id.unwrap_or_default().into(),
        number: sum.number.unwrap_or(0),
    };
    let write = PendingWrite {
        sums: encoded.sums.into_iter().flatten().map(decode).collect(),
        id: encoded.id.map(WriteId::from),
        sequence: encoded.sequence.unwrap_or(0),
        entry,
        replaces: encoded.replaces,
        outcome,
        must_keep: encoded.must_keep.unwrap_or(false),
    };
    Ok((key, write))
}

fn to_buckets(buckets: Vec<usize>) -> Vec<i32> {
    buckets.into_iter().map(|bucket| bucket as i32).collect()
}

fn from_buckets(buckets: Vec<i32>) -> Vec<usize> {
    let buckets = buckets.into_iter();
    buckets
        .filter_map(|bucket| bucket.try_into().ok())
        .collect()
}

impl From<Page> for wire::Page {
    fn from(page: Page) -> wire::Page {
        let entries = page.entries.into_iter();
        let pairs: Vec<_> = entries
            .map(|(key, entry)| to_key_value(key, &entry))
            .collect();
        wire::Page {
            pairs: Some(pairs),
            next_page: page.next.as_ref().map(Into::into),
            busy: Some(false),
            same_in_range: Some(to_buckets(page.same)),
        }
    }
}

/// Decodes a page that another node sent.
///
/// # Errors
/// Fails if the cursor or one of the key-value pairs is malformed.
pub fn from_page(page: wire::Page) -> Result<Page, DecodeError> {
    let pairs = page.pairs.unwrap_or_default().into_iter();
    let entries = pairs.map(from_key_value);
    Ok(Page {
        entries: entries.collect::<Result<_, _>>()?,
        pending: Vec::new(),
        same: from_buckets(page.same_in_range.unwrap_or_default()),
        next: page.next_page.map(Cursor::try_from).transpose()?,
    })
}
