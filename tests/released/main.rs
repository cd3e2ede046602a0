//! Tests that released commands, users' programs and data keep working. `src/guide/upgrades.md` says what is promised.
//!
//! The tests compile code written against each released Rust API, open released data directories, and upgrade and
//! downgrade a store under load. `src/guide/contributing.md` explains how to run them with a release's commands.

#[macro_use]
#[path = "../common/long.rs"]
mod long;

#[path = "../common/mod.rs"]
mod common;

#[path = "../redis/resp.rs"]
mod resp;

#[path = "../redis/transaction_workload.rs"]
#[allow(dead_code)] // These tests check no dump.
mod transaction_workload;

// These programs were written against the releases, `api` against 659c03a. They are never edited, not even formatted.
#[rustfmt::skip]
mod api;
#[rustfmt::skip]
mod api_a2023ba;
#[rustfmt::skip]
mod api_b845df0;
#[rustfmt::skip]
mod api_a4b07b1;
mod access;
mod commands;
mod directories;
mod features;
mod interface;
mod large_values;
mod mixed;
mod retired;
mod transactions;
