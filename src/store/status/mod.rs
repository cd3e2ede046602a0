//! Collects the status of a whole store or of a single key, for a node's web page and for the status commands.

pub mod key;
pub mod store;
