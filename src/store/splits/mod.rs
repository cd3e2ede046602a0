//! Splits: which calls a node refuses in one, and what it has cost. With `--on-split stop` the
//! [`consensus`](super::consensus) decides which side serves.

pub(super) mod admission;
pub mod losses;
pub mod quorum;
