//! TLS 1.3 between the nodes and clients of a cluster, with identities, streams and readable error
//! messages.

pub(crate) mod errors;
pub mod identity;
pub(crate) mod stream;
