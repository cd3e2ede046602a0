//! Copies of writes at the other owners of their keys, and what becomes of them if the primary dies.

pub(super) mod finisher;
pub(super) mod replica;
pub mod unfinished;
