//! The commands.

pub(super) mod keyspace;
pub(super) mod operation;
pub(super) mod pubsub;
pub(super) mod rights;
pub(super) mod scripts;
pub(super) mod server;
pub(super) mod syntax;
pub(super) mod table;
