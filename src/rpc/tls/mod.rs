//! TLS 1.3 between the nodes and clients of a cluster, with identities, streams and readable error
//! messages.

mod credentials;
pub(crate) mod errors;
mod expiry;
mod files;
mod homemade;
pub mod identity;
pub(crate) mod stream;
mod x509;

pub(crate) use files::{certificates, private_key};
pub(crate) use homemade::Homemade;
