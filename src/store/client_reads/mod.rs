//! Answers the reads of clients.
//!
//! - `fetch` reads one key or several keys.
//! - `scan` returns this node's share of all keys, page by page.
//! - `local` returns whatever this node holds, for an operator who accepts stale values.
//! - `lister` combines the shares of all members, for a client that calls only this node.
//! - `walk` goes through all keys with a prefix, for the Redis port.
//! - `turn_taker` reads a busy key in a turn that its primary grants.
//!
//! These modules add guarantees to `replica_reads`. A client never gets an intent or a value that has expired, and
//! except by `local` it is never told that a key is missing if the key may exist on the other side of a network
//! partition.

pub(super) mod fetch;
pub(super) mod flat;
pub(super) mod lister;
mod local;
pub(super) mod pages;
pub(super) mod scan;
pub(super) mod turn_taker;
pub(super) mod walk;
