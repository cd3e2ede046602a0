//! Writing: from the node that a client calls (`write`) to the key's `primary`, which gives the write
//! its version and sends the copies.

pub(super) mod expiry;
pub(crate) mod forwarder;
pub(super) mod open_writes;
pub(super) mod primary;
pub mod primary_clocks;
pub(super) mod retrier;
pub(super) mod writer;
