//! Defines the commands. Each file of commands begins with their list.
//!
//! | part | job |
//! |---|---|
//! | `table` | Finds a command by its name. |
//! | `strings`, `keys`, `expiry`, `keyspace` | Hold the commands on keys. |
//! | `connection`, `server`, `scripts`, `pubsub` | Hold the other commands. |
//! | `definition`, `rights` | Say what a command must declare. |
//! | `operation`, `key_state` | Say what a command can do to a key. |

pub(super) mod connection;
pub(super) mod definition;
pub(super) mod expiry;
pub(super) mod key_state;
pub(super) mod keys;
pub(super) mod keyspace;
pub(super) mod operation;
pub(super) mod pubsub;
pub(super) mod rights;
pub(super) mod scripts;
pub(super) mod server;
pub(super) mod strings;
pub(super) mod table;
