//! Splits: which calls a node refuses in one, and what it has cost. With `--on-split stop` the
//! [`consensus`](super::consensus) decides which side serves.

pub mod losses;
pub mod quorum;
pub(super) mod refusals;
