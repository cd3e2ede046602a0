//! What all layers need: addresses, errors, and small helpers for threads, retries and messages.

pub(crate) mod batches;
pub(crate) mod budget;
pub(crate) mod closer;
pub(crate) mod collector;
pub(crate) mod encoding;
pub mod error;
pub(crate) mod incidents;
pub mod location;
pub(crate) mod log_limit;
pub mod parallel;
pub mod plural;
pub mod refusal;
pub mod retry;
pub(crate) mod rng;
pub mod shutdown;
pub(crate) mod watched_file;
