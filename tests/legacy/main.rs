//! Tests that legacy nodes and our nodes form one cluster and one store.

#[macro_use]
#[path = "../common/long.rs"]
mod long;

#[path = "../common/mod.rs"]
mod common;

mod aliases;
mod hash_ring;
mod networks;
mod stores;
mod wire;
