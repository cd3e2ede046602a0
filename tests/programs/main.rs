//! Tests that the commands behave as their help, the README and the guide describe.

#[macro_use]
#[path = "../common/long.rs"]
mod long;

#[path = "../common/mod.rs"]
mod common;

mod command_line;
mod files;
mod first_hour;
mod json_schema;
mod layers;
mod mistakes;
mod output;
mod page;
mod readme;
mod shell;
mod signals;
mod storebench;
mod storelock;
mod storework;
mod terminal;
mod updates;
mod walk_through;
