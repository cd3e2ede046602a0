//! Tests that each client gets only the access that its certificate and the file of users give it.

#[macro_use]
#[path = "../common/long.rs"]
mod long;

#[path = "../common/mod.rs"]
mod common;

#[path = "../fuzzing/methods.rs"]
mod methods;
#[path = "../redis/resp.rs"]
#[allow(dead_code)] // The tables have their scripts inline.
mod resp;

mod anonymous;
mod authorities;
mod changes;
mod clients;
mod closing;
mod diagnostics;
mod logins;
mod setup;
mod site;
mod table;
