//! A write runs once, however often it is sent.
//!
//! Its outcome is remembered by its id ([`recent_writes`]), is looked up before each attempt
//! (`duplicates`), moves with its key ([`transfer`]), and is forgotten if the write was `skipped`.
//! Calls `cluster`, `storage` and `lookup`.

pub(super) mod deduplicator;
pub mod result_cache;
pub(super) mod skipped;
pub mod transfer;
