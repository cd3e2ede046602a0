//! A write runs once, however often it is sent: its outcome is remembered by its id, looked up before
//! each attempt, and moves with its key.

pub(super) mod duplicates;
pub mod recent_writes;
pub(super) mod transfer;
