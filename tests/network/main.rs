//! Tests how nodes join a cluster, follow its changes, authenticate each other and report their status.

#[macro_use]
#[path = "../common/long.rs"]
mod long;

#[path = "../common/mod.rs"]
mod common;

mod events;
mod http;
mod joining;
mod local_methods;
mod locatekeys;
mod locationstatus;
mod renewal;
mod ten_nodes;
mod tls;
mod trust;
mod zones;
