//! Tests the membership and consensus protocols in one process, without sockets or clocks.

#[macro_use]
#[path = "../common/long.rs"]
mod long;

mod budgets;
mod cases;
mod consensus;
mod records;
mod simulation;
mod simulator;
