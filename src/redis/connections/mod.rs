//! Serves the sockets, and routes their requests.

pub(super) mod connection;
pub(super) mod event_loop;
mod forwarder;
pub(super) mod mailbox;
pub(super) mod session;
