//! Tests clusters of real processes whose nodes cannot all reach each other.

#[macro_use]
#[path = "../common/long.rs"]
mod long;

#[path = "../common/mod.rs"]
mod common;

mod consensus;
mod containers;
mod firewalls;
mod half_alive;
mod hosts;
mod local_reads;
mod production;
mod splits;
mod store;
mod work;
