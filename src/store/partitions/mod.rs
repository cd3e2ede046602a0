//! Network partitions: which requests a node refuses while members are out of reach.
//!
//! A node serves only while it holds a lease from the [`consensus`](super::consensus). Until the consensus has started,
//! every member must be in reach instead.
//!
//! `guard` refuses the calls that this node may not serve, and `hidden_keys` recognizes the keys that absent members
//! may hold. This module depends on `cluster`.

pub(super) mod guard;
pub(super) mod hidden_keys;
