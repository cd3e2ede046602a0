//! The status of a whole cluster: whether its members agree on the membership ([`network`]), and what the nodes
//! of a store hold ([`store`]).
//!
//! Nodes serve the same information over HTTP, so these modules are defined next to the node and the store, and
//! are re-exported here.

pub mod follow;

pub use crate::node::status::network;
pub use crate::store::status::{key, store};
