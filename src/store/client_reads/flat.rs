//! Gives the clients of the Thrift port the flat form of [large values](crate::protocol::large).

use crate::base::batches::fitting;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::protocol::collections::to_flat;
use crate::protocol::limits::MAX_VALUE;
use crate::protocol::scan::pages::PAGE;
use crate::protocol::types::call_deadline;
use crate::protocol::versions::Entry;
use crate::sys::Instant;

/// Returns the entries that `read` finds, with flat values. It reads again if a replica fails or drops a version
/// before this node has all its chunks.
///
/// # Errors
/// Fails if `read` fails, or if a value has more than 16 MiB.
pub(crate) fn read_flat<T: AsMut<[Option<Entry>]>>(
    read: impl Fn() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    let mut deadline = None;
    loop {
        let mut entries = read()?;
        match entries.as_mut().iter_mut().flatten().try_for_each(flatten) {
            Err(e)
                if e.kind() == RefusalKind::Unavailable
                    && Instant::now() < *deadline.get_or_insert_with(call_deadline) => {}
            result => return result.map(|()| entries),
        }
    }
}

/// Works like [`read_flat`] for one key.
pub(crate) fn read_one_flat(
    read: impl Fn() -> Result<Option<Entry>, StoreError>,
) -> Result<Option<Entry>, StoreError> {
    let [entry] = read_flat(|| Ok([read()?]))?;
    Ok(entry)
}

/// Keeps the first entries whose flat values fit into one reply, and at least one.
pub(crate) fn first_that_fit(mut entries: Vec<Option<Entry>>) -> Vec<Option<Entry>> {
    let sizes = entries
        .iter()
        .map(|entry| entry.as_ref().map_or(0, Entry::size));
    entries.truncate(fitting(sizes, PAGE));
    entries
}

fn flatten(entry: &mut Entry) -> Result<(), StoreError> {
    entry.value = entry
        .value
        .take()
        .map(|value| to_flat(value, MAX_VALUE))
        .transpose()?;
    Ok(())
}
