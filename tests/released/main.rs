//! Does what was released keep working? `src/guide/upgrades.md` says what is promised.

#[macro_use]
#[path = "../common/long.rs"]
mod long;

#[path = "../common/mod.rs"]
mod common;

// Never edited, not even formatted.
#[rustfmt::skip]
mod api;
mod directories;
mod interface;
mod mixed;
