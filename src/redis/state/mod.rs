//! What the port and each of its clients remember between two commands.

pub(super) mod blocked;
pub(super) mod client;
pub(super) mod clients;
pub(super) mod cursors;
pub(super) mod logins;
pub(super) mod password;
pub(super) mod service;
pub(super) mod slow_log;
pub(super) mod statistics;
pub(super) mod waiters;
