//! The latest entry of a key.

pub(super) mod forwarder;
