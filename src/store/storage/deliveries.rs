//! Recognizes the writes that deliver the entries of a stream, for which a full node has a
//! [reserve](super::memory).
//!
//! A replica gets values and not commands, so it compares the value with the one that it has stored.

use super::written_value;
use crate::protocol::collections::stream::Stream;
use crate::protocol::collections::{Collection, Kind};
use crate::protocol::large::{Attachment, Link};
use crate::protocol::versions::Entry;

/// Returns true if `stored` holds a stream, and `written` holds that stream without any new entries.
///
/// A large value also passes while its content is missing. The replica repeats the check with the content.
pub(crate) fn is_delivery(stored: &Entry, written: &Entry) -> bool {
    let (Some(value), attachment) = (written_value(written), written.attachment()) else {
        return false;
    };
    let stream = stored.value.as_deref();
    let Some(before) = stream.and_then(|it| entries_added(it, stored.attachment())) else {
        return false;
    };
    if let Some(link) = Link::within(value)
        && attachment.is_none_or(|it| it.content(&link).is_none())
    {
        return true;
    }
    entries_added(value, attachment) == Some(before)
}

/// Returns the number of entries that a stream has ever had, or None if the value is not a stream.
fn entries_added(value: &[u8], attachment: Option<&Attachment>) -> Option<i64> {
    let records = Collection::stored(value, attachment).filter(|it| it.kind() == Kind::Stream)?;
    let header = Stream(&records).header();
    records.check().ok()?;
    Some(header.entries_added)
}
