//! Streams: entries with ascending ids, and the consumer groups that read them.
//!
//! A stream is a [`Collection`] that is laid out like a list, and whose elements are ordered [`records`]. Finding or
//! changing a record therefore takes logarithmic time, and a stream becomes large and small as a list does. Its header
//! is a record too, so a stream without entries still exists.
//!
//! | part | job |
//! |---|---|
//! | `editor` | Changes a stream. |
//! | `reader` | Reads a stream. Like its collection, it must be [checked](Collection::check) afterwards. |
//! | `records`, `id` | Define the stored format, and the ids of entries. |
//!
//! [`Collection`]: super::Collection
//! [`Collection::check`]: super::Collection::check

mod editor;
mod id;
mod reader;
mod records;
#[cfg(test)]
mod tests;

pub(crate) use self::editor::StreamEditor;
pub(crate) use self::id::{ALL_IDS, Id};
pub(crate) use self::reader::Stream;
pub(crate) use self::records::{Consumer, Delivery, Entry, Group, Header};
