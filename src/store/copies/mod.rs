//! Copies of writes at the other owners of their keys, and what becomes of them if the primary dies.

pub(super) mod execution;
pub(super) mod full_disks;
pub mod key_writes;
pub(super) mod receiver;
pub(super) mod sender;
pub(super) mod stalled_writes;
