//! Writing: from the node that a client calls (`writer`) to the key's `primary`.
//!
//! The writes of one key follow one another, and each gets a larger version than the one before. Calls
//! `copies` and the parts below it.
//!
//! A primary holds the lock of a key while it calls other nodes. Those calls take no such lock, so our
//! nodes cannot wait for one another in a circle. A legacy node may forward a call back to its caller,
//! which then waits until its own call times out.

pub(super) mod expiry;
pub(crate) mod forwarder;
pub(super) mod oneway_puts;
pub(super) mod primary;
pub mod primary_clocks;
pub(super) mod writer;
