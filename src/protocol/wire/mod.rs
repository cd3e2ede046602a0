//! Converts between the generated Thrift structs and the store's own types.
//!
//! A message is refused with an explanation if its sender is missing, or if it has an invalid cursor or
//! version. Other missing fields default to zero or empty.

pub(crate) mod primary_call;
mod updates;
mod writes;

use crate::base::location::Location;
use crate::base::refusal::RefusalKind;
use crate::diststore::{self as wire};
use crate::locator;
use crate::protocol::placement::{Key, Placement, ProcessId};
use crate::protocol::stripes::{Cursor, STRIPES, stripe_of};
use crate::protocol::versions::{Entry, Value};

pub(crate) use self::updates::take_attachment;
pub use self::updates::{from_update, has_updates, to_updates};
pub(crate) use self::writes::request_decoder;
pub use self::writes::{from_request, to_requests};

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

impl From<&ProcessId> for wire::NodeId {
    fn from(node: &ProcessId) -> wire::NodeId {
        let zone = node.zone.map(|zone| zone as i32);
        wire::NodeId::new(
            locator::Location::from(&node.location),
            node.generation,
            zone,
        )
    }
}

impl TryFrom<wire::NodeId> for ProcessId {
    type Error = DecodeError;

    fn try_from(node: wire::NodeId) -> Result<ProcessId, DecodeError> {
        let location = node.location.unwrap_or_default();
        let location = Location::try_from(&location).map_err(|e| e.to_string())?;
        Ok(ProcessId {
            zone: node.zone.map(|zone| zone as u32),
            ..ProcessId::new(location, node.generation.unwrap_or(0))
        })
    }
}

/// Decodes a list of node ids. Malformed ids, and ids beyond the maximum count, are skipped.
pub(crate) fn process_ids(nodes: Option<Vec<wire::NodeId>>) -> Vec<ProcessId> {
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
