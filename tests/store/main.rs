//! Tests the store's guarantees with real processes.

#[macro_use]
#[path = "../common/long.rs"]
mod long;

#[path = "../common/mod.rs"]
mod common;

mod bulk;
mod busy_host;
#[cfg(target_os = "linux")]
mod clocks;
mod crashes;
mod data_directory;
mod durable;
mod expiry;
mod forks;
mod full_disks;
mod joins;
mod large_calls;
mod leaves;
mod listing;
#[cfg(target_os = "linux")]
mod memory;
mod placement;
mod power_cuts;
mod ring_client;
mod values;
