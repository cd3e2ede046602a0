//! The state of a whole network, for programs that show it: which members agree on the
//! membership ([`network`]), and what the nodes of a store hold ([`store`]).
//!
//! A node shows the same by HTTP, so these are defined beside the node and the store.

pub mod follow;

pub use crate::node::status::network;
pub use crate::store::status::{key, store};
