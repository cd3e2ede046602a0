//! `Link`: what an entry holds in the place of a large value. Its numbers are little-endian.
//!
//! | bytes | content |
//! |---|---|
//! | 22 | the [header](crate::protocol::header), with the type 254 and the encoding 1 |
//! | 1 | the type of the content, as in the header of a flat value |
//! | 16 | the id |
//! | 4 | the size |
//! | 4, 4, 8 | the [`Totals`]: the number of records, their bytes and their checksum |

use super::records::Totals;
use super::sizes::sizes;
use crate::protocol::header::{HEADER_LEN, Header, begin_value};
use crate::sys::random_bits;

const LINK_TYPE: u8 = 254;
const LINK_ENCODING: u8 = 1;

pub(crate) const LINK_LEN: usize = HEADER_LEN + 37;

/// Identifies one version of one content. It is drawn at random.
pub(crate) type ContentId = [u8; 16];

pub(super) fn new_id() -> ContentId {
    random_bits().to_le_bytes()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Link {
    pub type_number: u8,
    pub id: ContentId,
    /// The length of the *flat* value, which is what clients see and what limits apply to.
    pub size: usize,
    pub totals: Totals,
}

impl Link {
    /// Returns the link that a stored value is, if it is one.
    #[inline]
    pub fn within(value: &[u8]) -> Option<Link> {
        let header = Header::of(value)?;
        if (header.type_number, header.encoding, value.len())
            != (LINK_TYPE, LINK_ENCODING, LINK_LEN)
        {
            return None;
        }
        let (type_number, rest) = value[HEADER_LEN..].split_first()?;
        let (id, rest) = rest.split_first_chunk()?;
        let (numbers, checksum) = rest.split_last_chunk()?;
        let number = |nth: usize| u32::from_le_bytes(numbers.as_chunks().0[nth]) as usize;
        Some(Link {
            type_number: *type_number,
            id: *id,
            size: number(0),
            totals: Totals {
                records: number(1),
                bytes: number(2),
                checksum: u64::from_le_bytes(*checksum),
            },
        })
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = begin_value(LINK_TYPE, LINK_ENCODING, LINK_LEN);
        bytes.push(self.type_number);
        bytes.extend(self.id);
        for number in [self.size, self.totals.records, self.totals.bytes] {
            let number = u32::try_from(number).expect("the limit on collections leaves room");
            bytes.extend(number.to_le_bytes());
        }
        bytes.extend(self.totals.checksum.to_le_bytes());
        bytes
    }

    /// Returns true if other keys must not wait while the content is copied or saved.
    pub fn is_long(&self) -> bool {
        self.totals.bytes > sizes().brief_work()
    }

    /// Returns the estimated memory of the content: its records with their lengths, and the branches above them.
    pub fn memory(&self) -> usize {
        let leaves = self.totals.bytes.saturating_add(self.totals.records);
        leaves.saturating_add(leaves / 8)
    }
}
