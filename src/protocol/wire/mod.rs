//! Converts between the generated Thrift structs and the store's own types.
//!
//! A message is refused with an explanation if its sender is missing, or if it has an invalid cursor or
//! version. Other missing fields default to zero or empty.

mod updates;
mod writes;

use crate::base::location::Location;
use crate::base::refusal::RefusalKind;
use crate::diststore::{self as wire};
use crate::locator;
use crate::protocol::limits::StoreLimits;
use crate::protocol::placement::{Key, NodeId, Placement};
use crate::protocol::versions::{Entry, Value, is_valid};
use crate::store::table::{Cursor, Page, STRIPES, stripe_of};

pub use self::updates::{from_update, has_updates, to_updates};
pub use self::writes::{from_copy, from_request, to_copy, to_requests};

/// The maximum total number of members in the placements of one message: 128 placements of 128 members. The
/// limit bounds memory, because each member of a placement has 120 ring points, which take a kilobyte.
pub const MAX_LISTED_NODES: usize = 16_384;

/// The reason for refusing a read that this node may not serve as a replica.
pub(crate) const NOT_AN_OWNER: &str = "this node does not serve reads for the requested placement";

/// Why a message could not be decoded.
pub type DecodeError = String;

/// Returns the `Refused` exception for a call that this node cannot serve at the moment.
pub fn refused(reason: impl Into<String>) -> thrift::Error {
    RefusalKind::Unavailable.because(reason.into()).into()
}

/// Returns the `Refused` exception for a call whose arguments cannot be decoded.
pub(crate) fn invalid(reason: DecodeError) -> thrift::Error {
    RefusalKind::Invalid.because(reason).into()
}

impl From<&NodeId> for wire::NodeId {
    fn from(node: &NodeId) -> wire::NodeId {
        let zone = node.zone.map(|zone| zone as i32);
        wire::NodeId::new(
            locator::Location::from(&node.location),
            node.generation,
            zone,
        )
    }
}

impl TryFrom<wire::NodeId> for NodeId {
    type Error = DecodeError;

    fn try_from(node: wire::NodeId) -> Result<NodeId, DecodeError> {
        let location = node.location.unwrap_or_default();
        let location = Location::try_from(&location).map_err(|e| e.to_string())?;
        Ok(NodeId {
            zone: node.zone.map(|zone| zone as u32),
            ..NodeId::new(location, node.generation.unwrap_or(0))
        })
    }
}

/// Decodes a list of node ids. Malformed ids, and ids beyond the maximum count, are skipped.
pub(crate) fn node_ids(nodes: Option<Vec<wire::NodeId>>) -> Vec<NodeId> {
    let nodes = nodes.unwrap_or_default().into_iter();
    let nodes = nodes.take(MAX_LISTED_NODES);
    nodes.filter_map(|node| node.try_into().ok()).collect()
}

/// Encodes the members of a placement.
pub(crate) fn members(placement: &Placement) -> Vec<wire::NodeId> {
    placement.members().map(Into::into).collect()
}

impl From<&Cursor> for wire::Cursor {
    fn from(cursor: &Cursor) -> wire::Cursor {
        wire::Cursor::new(cursor.stripe as i32, cursor.after.clone())
    }
}

impl TryFrom<wire::Cursor> for Cursor {
    type Error = DecodeError;

    fn try_from(cursor: wire::Cursor) -> Result<Cursor, DecodeError> {
        let wire::Cursor { stripe, after } = cursor;
        let stripe = usize::try_from(stripe.unwrap_or(0)).unwrap_or(STRIPES);
        if stripe >= STRIPES {
            return Err("the cursor points to a stripe that does not exist".into());
        }
        let is_elsewhere = |key: &Vec<u8>| stripe_of(Key::new(key)) != stripe;
        if after.as_ref().is_some_and(is_elsewhere) {
            return Err("the cursor's key belongs to another stripe".into());
        }
        Ok(Cursor { stripe, after })
    }
}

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
    if !is_valid(version) {
        return Err(format!("{version} is not a valid version"));
    }
    let key = pair.key.ok_or("received a key-value pair without a key")?;
    StoreLimits::default().check(key.len(), 0, 0, 0)?;
    let value = pair.value.map(|value| Value::of(&key, &value));
    let value = value.map(|value| value.until(pair.expires_at));
    Ok((key, Entry { version, value }))
}

/// Encodes the result of a read.
pub fn to_read_result(held: Option<Entry>) -> wire::ReadResult {
    let version = held.as_ref().map_or(0, |entry| entry.version);
    let expires_at = held.as_ref().and_then(Entry::expires_at);
    let value = held.and_then(|entry| entry.value);
    wire::ReadResult::new(value.map(|value| value.to_vec()), version, expires_at)
}

/// Decodes the entry that another node returned for a read.
pub fn from_read_result(result: wire::ReadResult) -> Option<Entry> {
    let version = result.version.filter(|version| *version != 0)?;
    let value = result.value.map(Value::from);
    let value = value.map(|value| value.until(result.expires_at));
    Some(Entry { version, value })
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
            same: Some(to_buckets(page.same)),
            same_in_range: page.same_in_range.map(to_buckets),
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
        unfinished: Vec::new(),
        same: from_buckets(page.same.unwrap_or_default()),
        same_in_range: page.same_in_range.map(from_buckets),
        next: page.next_page.map(Cursor::try_from).transpose()?,
    })
}
