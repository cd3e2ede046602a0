//! Keeps Lua scripts, and runs them in a sandbox.

pub(super) mod cache;
pub(super) mod interpreters;
pub(super) mod invocation;
pub(super) mod lua;
