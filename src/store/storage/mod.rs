//! What this node holds.

pub(super) mod key_locks;
pub mod unfinished_copies;
