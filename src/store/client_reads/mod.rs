//! Reads for clients: fetching keys, and listing all keys of the cluster.
//!
//! - `fetch` answers a client's read of one key or several keys.
//! - `scan` returns this node's share of all keys, page by page.
//! - [`network_scan`] combines the scans of all members into one pass over the whole store.
//! - `sorted_scan` does the same in the order of the keys, and reads only the keys in a range.
//! - [`list`] returns one page of keys in sorted order.
//!
//! These modules add two guarantees to a plain lookup. A client never gets a value that has expired, and it is
//! never told that a key is missing if the key may exist on the other side of a network partition.
//!
//! This module calls `lookup` and `partitions`, and it calls `writing` to delete expired values.

pub(super) mod fetch;
pub(crate) mod scan;
