//! Tests that a node withstands bad input and faults of its host.

#[macro_use]
#[path = "../common/long.rs"]
mod long;

#[path = "../common/mod.rs"]
mod common;

mod container;
mod host;
mod input;
mod stalled_stderr;
mod store_input;
