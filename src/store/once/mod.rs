//! A write runs once, however often it is sent.
//!
//! Its outcome is remembered by its id ([`recent_writes`]), is looked up before each attempt
//! (`duplicates`), and moves with its key ([`transfer`]). Calls `cluster`, `storage` and `lookup`.

pub(super) mod duplicates;
pub mod recent_writes;
pub mod transfer;
