//! Hashes, sets, sorted sets and lists, each of which is one stored value.
//!
//! The type is a part of the value's bytes. The table, the disk, the wire and dumps therefore need not know about it,
//! and a collection survives a downgrade intact.
//!
//! | part | job |
//! |---|---|
//! | `contents`, `display` | Tell a collection from a string, and show it. |
//! | `collection` | Reads and changes the items of a collection. |
//! | `edits`, `rope` | Hold the changes until the collection is encoded again. |
//! | `packed` | Defines the stored format. |
//! | `item` | Defines the four kinds, and their items. |

mod collection;
mod contents;
pub(crate) mod display;
mod edits;
mod item;
mod packed;
mod rope;
#[cfg(test)]
mod tests;

pub(crate) use self::collection::Collection;
pub(crate) use self::contents::{Contents, stored_string};
pub(crate) use self::item::{Item, Kind};
pub(crate) use self::packed::{Damaged, MAX_ITEM_OVERHEAD};
