//! The interface of the `visits` service, shared by its node and its clients.
//!
//! To regenerate the stubs, run `thrift -I THRIFTY_P2P/thrift -out src/gen --gen rs visits.thrift`.

// The generated code expects each included Thrift file to be a module at the crate root.
pub use thrifty_p2p::locator;

#[path = "gen/visits.rs"]
#[allow(warnings, clippy::all)]
pub mod visits;
