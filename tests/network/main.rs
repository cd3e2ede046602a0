//! Do nodes find, follow and trust each other, and show what they know?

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
mod zones;
