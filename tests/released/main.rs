//! Tests that the data of every release opens, and that the commands and programs of the last release keep working.
//!
//! `src/guide/upgrades.md` says what is promised, and `src/guide/contributing.md` how to build that release.

#[macro_use]
#[path = "../common/long.rs"]
mod long;

#[path = "../common/mod.rs"]
mod common;

mod access;
mod commands;
mod directories;
mod interface;
mod mixed;
mod programs;
