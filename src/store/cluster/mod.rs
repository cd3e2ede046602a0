//! The cluster as the other parts of the store see it.
//!
//! * [`view`] publishes the routing snapshot, decides whether this node may serve with it, and lets threads
//!   wait for the next snapshot. A [`situation`] is the part of it that concerns the waits for keys.
//! * [`peers`] holds the connections to other nodes, and the [`watchdog`] detects calls that hang on them.
//! * `other_store` recognizes the nodes with which this node must not form a cluster, and a [`survey`]
//!   asks the members before the join.
//! * [`throttle`] detects whether clients are keeping this node busy, so that a rebalance can slow down.
//!
//! This module calls `rebalance`, and reads the state of `storage` and `consensus`.

mod lineage_file;
mod other_store;
pub(super) mod peers;
pub(super) mod situation;
pub(super) mod survey;
pub(super) mod throttle;
pub(super) mod view;
pub(super) mod watchdog;
