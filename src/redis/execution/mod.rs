//! Runs commands against the store.

pub(super) mod batch;
pub(super) mod evaluation;
pub(super) mod exec;
pub(super) mod group;
pub(super) mod memory;
pub(super) mod need;
pub(super) mod pipeline;
pub(super) mod script_host;
pub(super) mod task;
pub(super) mod transaction;
pub(super) mod updater;
pub(super) mod writes;
