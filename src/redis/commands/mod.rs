//! The commands.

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
