//! Copies: how a write gets to all owners of its key.
//!
//! The `coordinator` of a write is its primary or, after that has died, an owner that makes a `replay`. It
//! sends copies (`sender`) until each other owner has kept one (`receiver`), or the write is undone
//! ([`key_writes`]). Only then does it apply the write itself, so what can be read is on all owners. An owner
//! that does not reply causes `stalled_writes`; one without room is known in `full_disks`.
//!
//! Calls `cluster`, `storage`, `splits`, `legacy` and `once`.

pub(super) mod coordinator;
pub(super) mod execution;
mod full_disks;
pub mod key_writes;
pub(super) mod receiver;
mod replay;
mod sender;
pub(super) mod stalled_writes;
