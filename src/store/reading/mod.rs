//! Reading for clients: a `fetch` of keys, or a [`list`] of all keys of the network.
//!
//! A client gets no expired value, and is not told that a key is missing which may be on the other side
//! of a split. Calls `lookup` and `splits`, and `writing` to delete what has expired.

pub(super) mod fetch;
pub mod list;
pub mod network_scan;
pub(super) mod scan;
