//! `Packed`: a collection in encoding 1 or 2, which is read in place.
//!
//! These parts follow the [header](crate::protocol::header). Each *number* is little-endian, and has W bytes.
//!
//! | part | content |
//! |---|---|
//! | one byte | W, which is 1, 2 or 3 in encoding 1, and 4 in encoding 2 |
//! | a number | the count of the items, at least 1 |
//! | the ends | for each item, where it ends in the data; in a hash, first where its name ends |
//! | the index | the items' positions, ordered by [`hash_of`] their names and then by name; not in lists and streams |
//! | the data | the name and the value of each item |
//!
//! A sorted set is ordered by score and then by name. A hash and a set keep the order of insertion, as small ones do
//! in Redis, because scripts rely on the order of `HGETALL`.
//!
//! Encoding 2 is needed only above 16 MiB, so it occurs in dumps but not in a node.
//!
//! A Thrift client can write any bytes, so every number is checked when it is used.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::item::{Item, Kind};
use crate::protocol::header::{ENCODING, HEADER_LEN, Header, begin_value};
use crate::protocol::versions::Value;

const MAX_WIDTH: usize = 4;
const WIDEST_ENCODING: u8 = 2;

/// The most bytes that an item takes in addition to its name and, in a hash, its value.
pub(crate) const MAX_ITEM_OVERHEAD: usize = 2 * MAX_WIDTH + size_of::<f64>();

/// Returns the low 32 bits of a name's XXH3. They order the index, so that they can be the cursor of a scan.
///
/// Only both ends of a long name are hashed, because a search hashes every name that it passes.
pub(super) fn hash_of(name: &[u8]) -> u32 {
    const END: usize = 512;
    if name.len() <= 2 * END {
        return xxh3_64(name) as u32;
    }
    xxh3_64_with_seed(&name[name.len() - END..], xxh3_64(&name[..END])) as u32
}

/// Where the parts of an encoded collection are.
#[derive(Debug, Clone, Copy)]
pub(super) struct Layout {
    pub kind: Kind,
    pub count: usize,
    pub data_len: usize,
    width: usize,
}

impl Layout {
    /// Returns the shortest layout for `count` items that have `data_len` bytes together.
    pub fn new(kind: Kind, count: usize, data_len: usize) -> Layout {
        let width = match count.max(data_len) {
            0..0x100 => 1,
            0x100..0x1_0000 => 2,
            0x1_0000..0x100_0000 => 3,
            _ => MAX_WIDTH,
        };
        Layout {
            kind,
            count,
            data_len,
            width,
        }
    }

    pub fn len(self) -> usize {
        self.data_at() + self.data_len
    }

    /// Returns the length that the same items would take in a large collection.
    pub fn widest_len(self) -> usize {
        Layout {
            width: MAX_WIDTH,
            ..self
        }
        .len()
    }

    fn encoding(self) -> u8 {
        if self.width == MAX_WIDTH {
            WIDEST_ENCODING
        } else {
            ENCODING
        }
    }

    /// Returns which number is the first of the index. The count is number 0.
    fn first_of_index(self) -> usize {
        1 + self.count * if self.kind == Kind::Hash { 2 } else { 1 }
    }

    fn offset_of(self, number: usize) -> usize {
        HEADER_LEN + 1 + number * self.width
    }

    fn data_at(self) -> usize {
        self.offset_of(self.first_of_index() + self.count * usize::from(self.kind.has_index()))
    }

    fn read(self, bytes: &[u8], number: usize) -> Option<usize> {
        let padded = match (self.width, bytes.get(self.offset_of(number)..)?) {
            (1, &[low, ..]) => [low, 0, 0, 0],
            (2, &[low, high, ..]) => [low, high, 0, 0],
            (3, &[low, middle, high, ..]) => [low, middle, high, 0],
            (4, &[low, second, third, high, ..]) => [low, second, third, high],
            _ => return None,
        };
        Some(u32::from_le_bytes(padded) as usize)
    }

    fn write(self, bytes: &mut [u8], number: usize, mut value: usize) {
        for byte in &mut bytes[self.offset_of(number)..][..self.width] {
            *byte = value as u8;
            value >>= 8;
        }
        assert_eq!(value, 0, "a number must fit into its width");
    }

    /// Encodes the items for which this layout was made.
    pub fn encode<'a>(
        self,
        items: impl Iterator<Item = Item<'a>>,
        index: impl Iterator<Item = usize>,
    ) -> Vec<u8> {
        let (mut bytes, data_at) = (
            begin_value(self.kind as u8, self.encoding(), self.len()),
            self.data_at(),
        );
        bytes.push(self.width as u8);
        bytes.resize(data_at, 0);
        let mut numbers = 0;
        let mut add_number = |bytes: &mut [u8], value: usize| {
            self.write(bytes, numbers, value);
            numbers += 1;
        };
        add_number(&mut bytes, self.count);
        for item in items {
            let start = bytes.len() - data_at;
            bytes.extend_from_slice(item.name);
            bytes.extend_from_slice(item.value);
            if self.kind == Kind::Hash {
                add_number(&mut bytes, start + item.name.len());
            }
            add_number(&mut bytes, start + item.len());
        }
        for position in index {
            add_number(&mut bytes, position);
        }
        assert_eq!(
            (self.offset_of(numbers), bytes.len()),
            (data_at, self.len()),
            "the items must fill the layout"
        );
        bytes
    }
}

/// The bytes of a stored collection.
#[derive(Debug, Clone)]
pub(super) enum Source<'a> {
    Borrowed(&'a [u8]),
    Owned(Value),
}

impl Source<'_> {
    fn bytes(&self) -> &[u8] {
        match self {
            Source::Borrowed(bytes) => bytes,
            Source::Owned(value) => value,
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct Packed<'a> {
    source: Source<'a>,
    pub layout: Layout,
}

impl<'a> Packed<'a> {
    pub fn empty(kind: Kind) -> Packed<'a> {
        Packed {
            source: Source::Borrowed(b""),
            layout: Layout::new(kind, 0, 0),
        }
    }

    /// Returns None unless the bytes have the header of a collection in these encodings, and parts that fill them.
    pub fn open(source: Source<'a>) -> Option<Packed<'a>> {
        let value = source.bytes();
        let header = Header::of(value)?;
        let kind = Kind::numbered(header.type_number)?;
        let width = usize::from(*value.get(HEADER_LEN)?);
        let mut layout = Layout {
            kind,
            count: 0,
            data_len: 0,
            width,
        };
        let is_possible = |number: &usize| *number < value.len();
        layout.count = layout.read(value, 0).filter(is_possible)?;
        layout.data_len = layout
            .read(value, layout.first_of_index() - 1)
            .filter(is_possible)?;
        if layout.count == 0 || layout.len() != value.len() || layout.encoding() != header.encoding
        {
            return None;
        }
        Some(Packed { source, layout })
    }

    pub fn bytes(&self) -> &[u8] {
        self.source.bytes()
    }

    /// Returns the item at a position below the count, or None if it is damaged.
    pub fn get(&self, position: usize) -> Option<Item<'_>> {
        let (layout, bytes) = (self.layout, self.bytes());
        let data = &bytes[bytes.len() - layout.data_len..];
        let string = |nth: usize| {
            let start = if nth == 0 {
                0
            } else {
                layout.read(bytes, nth)?
            };
            data.get(start..layout.read(bytes, nth + 1)?)
        };
        let (name, value) = match layout.kind {
            Kind::Hash => (string(2 * position)?, string(2 * position + 1)?),
            Kind::Set | Kind::List | Kind::Stream => (string(position)?, &b""[..]),
            Kind::SortedSet => {
                let (name, score) = string(position)?.split_last_chunk()?;
                if f64::from_le_bytes(*score).is_nan() {
                    return None;
                }
                (name, &score[..])
            }
        };
        Some(Item { name, value })
    }

    /// Returns the position that a slot of the index holds, or None if it is damaged.
    pub fn indexed(&self, slot: usize) -> Option<usize> {
        let position = self
            .layout
            .read(self.bytes(), self.layout.first_of_index() + slot)?;
        (position < self.layout.count).then_some(position)
    }
}
