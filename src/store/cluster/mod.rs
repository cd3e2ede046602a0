//! The other nodes.

pub(super) mod throttle;
pub(super) mod watchdog;
