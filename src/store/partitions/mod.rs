//! Splits: which calls a node refuses in one, and what it has cost.
//!
//! A member that is out of reach may serve clients on the other side of a split. By default both sides go
//! on. Afterwards the larger version of each key wins, and the [`losses`] are counted.
//!
//! With `--on-split stop` a node serves only with a lease of the [`consensus`](super::consensus). While a
//! member runs an older program, it needs `confirmations` instead, by the rules in [`quorum`].
//!
//! Calls `cluster`. Promises that no key is called missing which may be on the other side (`guard`).

pub(super) mod confirmations;
pub(super) mod guard;
pub mod losses;
pub mod quorum;
