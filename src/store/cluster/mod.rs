//! The cluster as the other parts see it.
//!
//! * [`view`]: the routing snapshot, whether this node may act by it, and the wait for the next one.
//! * [`peers`]: the connections to other nodes. The [`watchdog`] finds calls on them that hang.
//! * [`throttle`]: whether clients keep this node busy.
//!
//! Calls `rebalance`, and reads the state of `storage` and `consensus`.

pub(super) mod peers;
pub(super) mod throttle;
pub(super) mod view;
pub(super) mod watchdog;
