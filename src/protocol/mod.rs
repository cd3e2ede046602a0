//! What the store and its clients share. Nothing here holds keys or runs a node.
//!
//! | modules | what they define |
//! |---|---|
//! | `placement`, `stripes` | Where a key is: on which nodes, and in which part of their tables. |
//! | `databases` | How the keys of the Redis databases are kept apart. |
//! | `collections`, `header` | How a hash, a set, a sorted set or a list is stored in a value. |
//! | `large` | How a value is changed without being copied. |
//! | `versions`, `limits` | Entries with their versions, and how large they may be. |
//! | `request`, `updates`, `lifetime` | What a caller can ask of a write, and the result. |
//! | `transactions` | What a transaction on several keys stores while it commits. |
//! | `wire`, `types`, `features` | The Thrift form of those types, the timeouts, and what some clusters lack. |
//! | `write_queue`, `forwarder`, `primary_clocks` | How a write is sent to its primary. |
//! | `scan` | How the keys of all members are read. |

pub(crate) mod collections;
pub(crate) mod databases;
pub(crate) mod features;
pub(crate) mod forwarder;
pub(crate) mod header;
pub(crate) mod large;
pub(crate) mod lifetime;
pub mod limits;
pub(crate) mod lock_holder;
pub mod placement;
pub(crate) mod primary_clocks;
pub(crate) mod ranges;
pub(crate) mod request;
pub(crate) mod rights;
pub(crate) mod scan;
pub(crate) mod stripes;
pub(crate) mod transactions;
pub(crate) mod types;
pub(crate) mod updates;
pub(crate) mod versions;
pub(crate) mod wire;
pub(crate) mod write_queue;

/// The number of the protocol between store nodes. Raise it for any change that other nodes cannot ignore.
pub const PROTOCOL: i32 = 7;

/// The store's service type, which nodes and clients check.
pub const SERVICE: &str = "diststore.Store";
