//! The status of a whole cluster: whether its members agree on the membership (`network`), and what the nodes
//! of a store hold ([`store`]).
//!
//! The status commands print these reports, and nodes serve them over HTTP.

pub(crate) mod calls;
pub mod follow;
pub(crate) mod key;
pub(crate) mod network;
pub mod store;
mod table;
