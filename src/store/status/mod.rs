//! The status of a whole store and of one key, for the page of a node and for programs.

pub mod key;
pub mod store;
