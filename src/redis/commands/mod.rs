//! Defines the commands. Each file of commands begins with their list.
//!
//! | part | job |
//! |---|---|
//! | `table` | Finds a command by its name. |
//! | `strings`, `hashes`, `sets`, `sorted_sets`, `lists`, `streams` | Hold the commands of each type. |
//! | `algebra`, `lcs` | Hold the commands that combine sets or sorted sets, and that compare strings. |
//! | `bitmaps`, `hyperloglog`, `geo` | Hold the commands that give strings and sorted sets another meaning. |
//! | `keys`, `expiry`, `object`, `sort`, `keyspace`, `flush` | Hold the commands on keys of several types. |
//! | `clients`, `diagnostics` | Hold the commands that show what the clients do. |
//! | `connection`, `server`, `info`, `role`, `sentinel`, `scripts`, `pubsub` | Hold the other commands. |
//! | `collections`, `blocking` | Hold what the types of collection share, and what the blocking commands share. |
//! | `definition`, `rights` | Say what a command must declare. |
//! | `operation`, `procedure`, `key_state`, `meter` | Say what a command can do to keys, and what that may cost. |

pub(super) mod algebra;
pub(super) mod bitmaps;
pub(super) mod blocking;
pub(super) mod clients;
pub(super) mod collections;
pub(super) mod connection;
pub(super) mod definition;
pub(super) mod diagnostics;
pub(super) mod expiry;
pub(super) mod flush;
pub(super) mod geo;
pub(super) mod hashes;
pub(super) mod hyperloglog;
pub(super) mod info;
pub(super) mod key_state;
pub(super) mod keys;
pub(super) mod keyspace;
pub(super) mod lcs;
pub(super) mod lists;
pub(super) mod meter;
pub(super) mod object;
pub(super) mod operation;
pub(super) mod pubsub;
pub(super) mod rights;
pub(super) mod role;
pub(super) mod scripts;
pub(super) mod sentinel;
pub(super) mod server;
pub(super) mod sets;
pub(super) mod sort;
pub(super) mod sorted_sets;
pub(super) mod streams;
pub(super) mod strings;
pub(super) mod table;
