//! What turns a node into a service: the traits of a Thrift handler, the loop that serves a handler, and the HTTP
//! port. The store is one such service, and users write their own.

pub mod handler;
pub(crate) mod http;
pub(crate) mod plain_locator;
