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

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

pub(crate) use files::{certificates, private_key};
pub(crate) use homemade::Homemade;

/// Returns the cryptography of every TLS connection.
#[expect(
    deprecated,
    reason = "ring has no post-quantum key exchange, but AWS-LC would add a large C library to every build"
)]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
