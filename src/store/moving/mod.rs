//! Moving keys: the threads and calls that carry out what the [`rebalance`](super::rebalance) decides.

pub(super) mod announcer;
pub(super) mod handoff;
pub(super) mod puller;
pub(super) mod sweeper;
