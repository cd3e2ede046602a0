//! The commands on streams.
//!
//! | part | job |
//! |---|---|
//! | `entries` | Adds, lists and removes entries. |
//! | `reading` | Holds the two commands that can wait for entries. |
//! | `groups`, `pending` | Manage the consumer groups, and the entries that they have delivered. |
//! | `info` | Describes a stream. |
//! | `progress` | Works out how far a group has come. |
//! | `common` | Parses ids, and builds the replies that several commands have. |

mod common;
pub(super) mod entries;
pub(super) mod groups;
pub(super) mod info;
pub(super) mod pending;
mod progress;
pub(super) mod reading;
