//! Tests the examples, the packages, and clients in other languages.

#[macro_use]
#[path = "../common/long.rs"]
mod long;

#[path = "../common/mod.rs"]
mod common;

mod checker;
mod clients;
mod dependencies;
mod lab;
mod languages;
mod lin_kv;
mod linearizable;
mod own_service;
mod packaging;
mod python;
mod rust;
