//! Moves keys between nodes. The [`rebalance`](super::rebalance) module makes the decisions, and this module
//! makes the calls that carry them out.
//!
//! 1. [`members`] passes each membership change to the rebalance.
//! 2. Nodes report their progress to each other in the [`status_exchange`].
//! 3. The [`puller`] of each new replica copies keys from the [`source`] of each peer.
//! 4. Once all nodes read by the new placement, the [`sweeper`] of each former replica drops the moved keys.
//!
//! The sweeper also drops tombstones, once the members have given their [`clearance`]. A node that has missed a
//! clearance makes up for it by [`vetting`] before step 3.
//!
//! A leaving node keeps serving until the other members have switched. That wait is its [`handoff`].
//!
//! This module depends on `replication` and on the layers below it.

pub(super) mod clearance;
pub(super) mod handoff;
pub(super) mod members;
pub(super) mod puller;
pub(super) mod source;
pub(super) mod status_exchange;
pub(super) mod sweeper;
#[cfg(test)]
mod tests;
pub(super) mod vetting;
