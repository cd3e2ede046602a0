//! TLS to a Redis server, which is independent of the store's own certificates.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::ServerName;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, ClientConnection, InconsistentKeys, RootCertStore};

use super::url::Url;
use crate::base::error::Error;
use crate::base::watched_file::WatchedFile;
use crate::rpc::tls::{Homemade, certificates, private_key, provider};

#[derive(Args, Default, PartialEq)]
pub(super) struct SourceTls {
    /// PEM file with the CA of a rediss:// server [default: the CAs that this system trusts]
    ///
    /// The file may also hold the certificate of the server itself, such as a self-signed one.
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,

    /// Accept any certificate from --source-ca
    ///
    /// The certificate need not name the host in the URL.
    #[arg(long, requires = "source_ca")]
    source_any_name: bool,

    /// Client certificate (PEM) for rediss://
    #[arg(long, value_name = "FILE", requires = "source_key")]
    source_cert: Option<PathBuf>,

    /// Private key (PEM) of --source-cert
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    source_key: Option<PathBuf>,
}

impl SourceTls {
    /// Returns a new TLS session, if the URL asks for one.
    pub fn session(&self, url: &Url) -> Result<Option<ClientConnection>, Error> {
        if !url.has_tls {
            if *self != SourceTls::default() {
                return Err(unusable("the URL must start with rediss://"));
            }
            return Ok(None);
        }
        let provider = provider();
        let trusted = match &self.source_ca {
            Some(path) => certificates(&WatchedFile::read(path)?)?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let strict = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone())
            .build()
            .map_err(|_| {
                unusable("no usable CA was found; --source-ca must name a PEM file with one")
            })?;
        let verifier: Arc<dyn ServerCertVerifier> = match self.source_ca {
            Some(_) => Arc::new(Homemade {
                trusted,
                strict,
                algorithms: provider.signature_verification_algorithms,
                checks_name: !self.source_any_name,
            }),
            None => strict,
        };
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(unusable)?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let config = match (&self.source_cert, &self.source_key) {
            (Some(chain), Some(key)) => {
                let chain = certificates(&WatchedFile::read(chain)?)?;
                let key = private_key(&WatchedFile::read(key)?)?;
                let key = provider
                    .key_provider
                    .load_private_key(key)
                    .map_err(unusable)?;
                let identity = CertifiedKey::new(chain, key);
                // rustls cannot parse a certificate of version 1, which is for the server to judge.
                if identity.keys_match() == Err(InconsistentKeys::KeyMismatch.into()) {
                    return Err(unusable("--source-key is not the key of --source-cert"));
                }
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
            _ => builder.with_no_client_auth(),
        };
        let name = ServerName::try_from(url.location.address().to_owned()).map_err(unusable)?;
        ClientConnection::new(config.into(), name)
            .map(Some)
            .map_err(unusable)
    }
}

fn unusable(why: impl std::fmt::Display) -> Error {
    Error::Usage(format!("cannot use TLS with the Redis server: {why}"))
}

/// Returns a message with advice if TLS has caused the error.
pub(super) fn explain(error: &io::Error) -> Option<String> {
    use CertificateError::{
        Expired, ExpiredContext, NotValidForName, NotValidForNameContext, NotValidYet,
        NotValidYetContext,
    };
    let failure = error.get_ref()?.downcast_ref()?;
    let advice = match failure {
        rustls::Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. }) => {
            "put the certificate's name into the URL, or give --source-any-name"
        }
        rustls::Error::InvalidCertificate(
            Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
        ) => "renew the server's certificate, or correct this host's clock",
        rustls::Error::InvalidCertificate(_) => {
            "the file of --source-ca must hold the CA that has signed the server's certificate, or that certificate"
        }
        rustls::Error::AlertReceived(_) => "check --source-cert and --source-key",
        _ => "use redis:// for a server without TLS",
    };
    Some(format!("{failure}; {advice}"))
}
