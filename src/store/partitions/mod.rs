//! Network partitions: which requests a node refuses during a partition, and which writes a partition loses.
//!
//! A member that this node cannot reach may still be serving clients on the other side of a partition. By
//! default both sides keep serving. When the partition heals, the higher version of each key wins, and
//! [`losses`] counts the keys that lost a value.
//!
//! With `--on-split stop`, a node serves only while it holds a lease from the
//! [`consensus`](super::consensus). If any member runs a version without consensus, nodes need confirmations
//! from a majority instead. [`quorum`] has the rules for those, and `confirmations` makes the calls.
//!
//! In both modes, `guard` keeps a node from reporting a key as missing if the key may exist on the other side
//! of a partition, or with other members that `absences` lists. This module depends on `cluster` and `storage`.

mod absences;
pub(super) mod confirmations;
pub(super) mod guard;
mod leftovers;
pub mod losses;
pub mod quorum;
