//! Reading: one key, several, or all keys of the network.

pub(super) mod fetch;
pub mod list;
pub mod network_scan;
pub(super) mod scan;
