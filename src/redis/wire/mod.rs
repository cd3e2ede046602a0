//! The wire format: parses requests and encodes replies, without any I/O.

pub(super) mod arguments;
pub(super) mod excerpt;
pub(super) mod float;
pub(super) mod glob;
pub(super) mod input;
pub(super) mod output;
pub(super) mod reply;
pub mod request;
