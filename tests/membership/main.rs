//! Does the membership core keep its promises? It runs in one process, without sockets and clocks.

#[macro_use]
#[path = "../common/long.rs"]
mod long;

mod budgets;
mod cases;
mod consensus;
mod records;
mod simulation;
mod simulator;
