//! Reads the keys of a whole cluster, by asking each member for the keys of which it is the primary.
//!
//! - [`network_scan`] makes one pass over all keys, in the order of their points on the ring.
//! - `sorted_scan` reads only the keys in a range, in byte order.
//! - [`list`] returns one page of keys in byte order.
//! - `snapshot` lets all of them read the keys as they were at one instant.

pub mod list;
pub mod network_scan;
pub(crate) mod pages;
pub(crate) mod snapshot;
pub(crate) mod sorted_scan;
