//! Large values: collections and strings for which a write costs what it changes.
//!
//! The content of a large value is a [`Tree`] of byte strings, which are called *records*. The tree is immutable, and a
//! new version shares all unchanged chunks with the old one. The entry holds only a short [`Link`], which names that
//! version of the content. Replication, rebalancing and transactions handle the link like any other value, and the
//! content is [attached](Attachment) to it.
//!
//! A write carries a [`Patch`], which turns the previous content into the new one. A node that lacks the previous
//! content copies it in *pieces*, and a node that only reads a little of it fetches single chunks. Every version has a
//! random id, and every result is compared with the checksum in its link, so a wrong guess costs only a copy.
//!
//! Sending the changed chunks instead of a patch would need no base, but one `ZINCRBY` changes three leaves and all
//! branches above them. Each link and each disk would get kilobytes for a change of a few dozen bytes.
//!
//! | part | job |
//! |---|---|
//! | `attachment` | Holds what travels with a link. |
//! | `draft` | Changes a content, and records the patch. |
//! | `content`, `patch` | Define one version of a content, and the step from one version to the next. |
//! | `tree`, `chunk`, `records` | Store a sequence of records. |
//! | `link`, `sizes` | Define the stored name of a content, and the sizes of chunks. |
//!
//! [`collections`](super::collections) decides what the records mean.

mod attachment;
mod chunk;
mod content;
mod draft;
mod link;
mod patch;
mod records;
mod sizes;
#[cfg(test)]
mod tests;
mod tree;

pub(crate) use self::attachment::Attachment;
pub(crate) use self::chunk::{ChunkRequest, Head, Source};
pub(crate) use self::content::{Assembly, Content};
pub(crate) use self::draft::Draft;
pub(crate) use self::link::{ContentId, LINK_LEN, Link};
pub(crate) use self::patch::Patch;
pub(crate) use self::records::{Damaged, Records, put_record};
pub(crate) use self::sizes::sizes;
pub(crate) use self::tree::{Cursor, Tree};
