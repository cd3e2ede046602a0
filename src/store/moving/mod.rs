//! Moving keys: the threads and calls that carry out what the [`rebalance`](super::rebalance) decides.

pub(super) mod handoff;
pub(super) mod members;
pub(super) mod puller;
pub(super) mod status_exchange;
pub(super) mod sweeper;
