//! The row that names the segments of one key. It is written in the same batch as the key's own row.
//!
//! | bytes | content |
//! |---|---|
//! | 4 | the length of the key as it is on disk, and then that key |
//! | 16, 1 | for each link in the key's value: its id, and the count of its segments |
//! | 8 | after each count, the numbers of those segments, oldest first |
//!
//! The numbers are big-endian.

use crate::protocol::large::ContentId;

/// The id of a content, and the numbers of its segments.
pub(super) type Listing = (ContentId, Vec<u64>);

pub(super) fn encode(key: &[u8], listings: impl Iterator<Item = Listing>) -> Vec<u8> {
    let mut bytes = [&(key.len() as u32).to_be_bytes(), key].concat();
    for (id, numbers) in listings {
        bytes.extend(id);
        bytes.push(u8::try_from(numbers.len()).expect("a value has only a few segments"));
        bytes.extend(numbers.iter().flat_map(|number| number.to_be_bytes()));
    }
    bytes
}

pub(super) fn decode(mut bytes: &[u8]) -> Option<(Vec<u8>, Vec<Listing>)> {
    let length = u32::from_be_bytes(bytes.split_off(..4)?.try_into().ok()?);
    let (key, mut listings) = (bytes.split_off(..length as usize)?.to_vec(), Vec::new());
    while !bytes.is_empty() {
        let id = bytes.split_off(..size_of::<ContentId>())?.try_into().ok()?;
        let count = usize::from(*bytes.split_off_first().filter(|count| **count > 0)?);
        let (numbers, _) = bytes.split_off(..count * size_of::<u64>())?.as_chunks();
        listings.push((
            id,
            numbers.iter().copied().map(u64::from_be_bytes).collect(),
        ));
    }
    Some((key, listings))
}
