//! Hashes, sets, sorted sets, lists and streams, each of which is one stored value.
//!
//! The type is a part of the value's bytes. The table, the disk, the wire and dumps therefore need not know about it.
//! A small collection is *flat*, and each write replaces all its bytes. A collection or a string that has outgrown
//! that becomes a [large value](super::large). Clients of the Thrift port see only the flat form.
//!
//! | part | job |
//! |---|---|
//! | `forms` | Converts between flat and large values. |
//! | `contents`, `display` | Tell a collection from a string, and show it. |
//! | `stream` | Gives the items of a stream their meaning. |
//! | `collection` | Reads and changes the items of a collection in any form. |
//! | `large_collection`, `large_string` | Define the records of large values, and change them. |
//! | `edits`, `rope` | Hold the changes to a flat collection until it is encoded again. |
//! | `packed` | Defines the flat format. |
//! | `item` | Defines the five kinds, and their items. |

mod collection;
mod contents;
pub(crate) mod display;
mod edits;
mod forms;
mod item;
mod large_collection;
mod large_string;
mod packed;
mod rope;
pub(crate) mod stream;
#[cfg(test)]
mod tests;

pub(crate) use self::collection::Collection;
pub(crate) use self::contents::{Contents, stored_string};
pub(crate) use self::forms::{flat_bytes, to_flat, to_large, verify};
pub(crate) use self::item::{Item, Kind};
pub(crate) use self::large_collection::MAX_ITEM;
pub(crate) use self::large_string::LargeString;
pub(crate) use self::packed::MAX_ITEM_OVERHEAD;
pub(crate) use super::large::Damaged;
