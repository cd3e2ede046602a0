//! What the store and its clients share.

pub mod features;
pub(crate) mod forwarder;
pub mod limits;
pub mod placement;
pub mod primary_clocks;
pub mod request;
pub mod scan;
pub mod types;
pub mod updates;
pub mod versions;
pub mod wire;
