//! Reading: one key, several, or all keys of the network.

pub(super) mod forwarder;
pub mod list;
pub mod network_scan;
pub(super) mod read;
pub(super) mod scan;
