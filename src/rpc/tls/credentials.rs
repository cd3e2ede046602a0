//! `Credentials` holds the TLS configurations that were built from one version of an identity's files.

use std::net::{IpAddr, Ipv4Addr};
use std::slice;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig,
    SignatureScheme,
};

use crate::auth::{Certificate, Purpose};
use crate::base::error::Error;
use crate::base::watched_file::unusable;
use crate::rpc::tls::errors::{SUPPORTED_KEYS, certificate_problem};
use crate::rpc::tls::expiry::Lifetime;
use crate::rpc::tls::files::{Files, certificates, private_key};
use crate::rpc::tls::provider;
use crate::rpc::tls::x509::{X509, first_to_end};

/// A certificate with its matching key, and the trusted CAs. It never changes; renewal replaces it as a whole.
pub(super) struct Credentials {
    pub files: Files,
    pub client: Arc<ClientConfig>,
    pub server: Arc<ServerConfig>,
    /// Like `server`, but also accepts clients without a certificate.
    pub lenient_server: Arc<ServerConfig>,
    pub own: Certificate,
    /// The lifetime of the certificate, or of an intermediate certificate that expires earlier.
    pub lifetime: Option<Lifetime>,
    /// The lifetime of the CA that issued it. `None` if the CA file lacks that CA.
    pub authority_lifetime: Option<Lifetime>,
    chain: Vec<CertificateDer<'static>>,
    /// Checks the certificate in the same way as peers with the same CA file do.
    verifier: Arc<dyn ClientCertVerifier>,
    nodes: AnyNodeOfCa,
}

/// Whether peers accept a certificate, from the worst case to the best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Acceptance {
    /// Every peer rejects it, for example because it has expired.
    Rejected,
    /// It was not issued by a CA in this process's own CA file. Peers with another CA file may accept it.
    Unknown,
    Accepted,
}

impl Credentials {
    /// Parses the files and checks that the key belongs to the certificate.
    ///
    /// # Errors
    /// [`Error::Usage`] if a file has the wrong contents.
    pub fn new(files: Files) -> Result<Credentials, Error> {
        let chain = certificates(&files.certificate)?;
        let key = private_key(&files.key)?;
        let authorities = certificates(&files.authority)?;
        let provider = provider();
        let Verifiers {
            callers: verifier,
            lenient,
            nodes,
        } = verifiers(&provider, &authorities).map_err(|e| unusable(&files.authority, e))?;
        // Other faults of this process's own certificate only lead to warnings.
        let mut own = read_as_node(&chain);
        if let Err(rustls::Error::InvalidCertificate(
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. },
        )) = nodes.verify(&chain)
        {
            own.purpose = Purpose::Client;
        }
        let mismatch = |e| match e {
            rustls::Error::InvalidCertificate(e) => unusable(
                &files.certificate,
                format!("it {}", own_problem(&chain, &e)),
            ),
            rustls::Error::General(_) => {
                unusable(&files.key, format!("the key must be {SUPPORTED_KEYS}"))
            }
            e => {
                let certificate = &files.certificate;
                let why = format!("it does not work with the certificate in {certificate}: {e}");
                unusable(&files.key, why)
            }
        };
        let server = server_config(&provider, verifier.clone(), chain.clone(), key.clone_key());
        let lenient_server = server_config(&provider, lenient, chain.clone(), key.clone_key());
        let client = client_config(&provider, nodes.clone(), chain.clone(), key);
        let (client, server) = (client.map_err(mismatch)?, server.map_err(mismatch)?);
        let lenient_server = Arc::new(lenient_server.map_err(mismatch)?);
        let lifetime = first_to_end(&chain, &authorities);
        // While a CA is being replaced, the file lists several. Only the ones that vouch for this certificate
        // matter, and the certificate is usable for as long as any of them is.
        let issuers = authorities.iter().filter_map(|authority| {
            let verifier = verifiers(&provider, slice::from_ref(authority))
                .ok()?
                .callers;
            verify(&*verifier, &chain, lifetime?.end).ok()?;
            Some(X509::parse(authority)?.lifetime())
        });
        Ok(Credentials {
            authority_lifetime: issuers.max_by_key(|lifetime| lifetime.end),
            files,
            client: Arc::new(client),
            server: Arc::new(server),
            lenient_server,
            own,
            nodes,
            lifetime,
            chain,
            verifier,
        })
    }

    /// Describes the certificate of a caller whose handshake has succeeded.
    pub fn describe(&self, chain: &[CertificateDer<'_>]) -> Certificate {
        let mut certificate = read_as_node(chain);
        // The whole chain counts, because an intermediate CA may be limited to clients.
        if self.nodes.verify(chain).is_err() {
            certificate.purpose = Purpose::Client;
        }
        certificate
    }

    /// Checks that peers are at least as likely to accept these credentials as the `current` ones. The certificate
    /// must be valid now and issued by a CA in the CA file, unless the current certificate has a fault that is at
    /// least as bad.
    ///
    /// Files that are replaced one after the other pass through combinations that would lock this process out,
    /// such as a new certificate next to the old CA.
    ///
    /// # Errors
    /// [`Error::Usage`], which says what is wrong with the certificate.
    pub fn check_can_replace(&self, current: &Credentials) -> Result<(), Error> {
        let now = UnixTime::now();
        let problem = self.problem(now);
        let is_worse = acceptance(problem.as_ref()) < acceptance(current.problem(now).as_ref());
        match problem {
            Some(problem) if is_worse => {
                let why = format!("it {}", own_problem(&self.chain, &problem));
                Err(unusable(&self.files.certificate, why))
            }
            _ => Ok(()),
        }
    }

    /// Returns a sentence for each reason why peers reject the certificate now or will reject it soon.
    pub fn warnings(&self) -> Vec<String> {
        let now = UnixTime::now();
        let mut warnings = Vec::new();
        let soon = self.lifetime.and_then(|lifetime| lifetime.warning(now));
        let problem = match self.problem(now) {
            None | Some(CertificateError::ExpiredContext { .. }) => None,
            Some(other) => Some(own_problem(&self.chain, &other)),
        };
        for phrase in [problem, soon].into_iter().flatten() {
            warnings.push(format!(
                "the certificate in {} {phrase}",
                self.files.certificate
            ));
        }
        // `rustls` ignores the dates of a CA, but OpenSSL does not, and so neither do Python and curl.
        if let Some(phrase) = self
            .authority_lifetime
            .and_then(|lifetime| lifetime.warning(now))
        {
            warnings.push(format!(
                "the CA certificate in {} {phrase}",
                self.files.authority
            ));
        }
        warnings
    }

    /// Returns the reason why peers with the same CA file reject the certificate, if they do.
    fn problem(&self, now: UnixTime) -> Option<CertificateError> {
        match verify(&*self.verifier, &self.chain, now) {
            Err(rustls::Error::InvalidCertificate(problem)) => Some(problem),
            _ => None,
        }
    }
}

/// Works like [`certificate_problem`], but can give more detail because it has the certificate.
fn own_problem(chain: &[CertificateDer<'_>], problem: &CertificateError) -> String {
    let flaw = chain.first().and_then(|own| X509::parse(own)?.flaw());
    flaw.unwrap_or_else(|| certificate_problem(problem))
}

fn acceptance(problem: Option<&CertificateError>) -> Acceptance {
    match problem {
        None => Acceptance::Accepted,
        Some(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            Acceptance::Unknown
        }
        Some(_) => Acceptance::Rejected,
    }
}

fn verify(
    verifier: &dyn ClientCertVerifier,
    chain: &[CertificateDer<'_>],
    at: UnixTime,
) -> Result<(), rustls::Error> {
    let (own, intermediates) = chain
        .split_first()
        .ok_or(rustls::Error::NoCertificatesPresented)?;
    verifier
        .verify_client_cert(own, intermediates, at)
        .map(drop)
}

/// Describes a certificate on the assumption that it is valid for a TLS server.
fn read_as_node(chain: &[CertificateDer<'_>]) -> Certificate {
    let own = chain.first().and_then(X509::parse);
    let states_usage = own.as_ref().is_some_and(X509::has_extended_key_usage);
    Certificate {
        names: own.as_ref().map(X509::names).unwrap_or_default(),
        purpose: if states_usage {
            Purpose::Server
        } else {
            Purpose::Unstated
        },
    }
}

/// The verifiers for the certificates of callers, of callers that need none, and of called nodes.
struct Verifiers {
    callers: Arc<dyn ClientCertVerifier>,
    lenient: Arc<dyn ClientCertVerifier>,
    nodes: AnyNodeOfCa,
}

fn verifiers(
    provider: &Arc<CryptoProvider>,
    authorities: &[CertificateDer<'static>],
) -> Result<Verifiers, Box<dyn std::error::Error>> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.clone())?;
    }
    let roots = Arc::new(roots);
    let callers = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let nodes = WebPkiServerVerifier::builder_with_provider(roots, provider.clone());
    Ok(Verifiers {
        lenient: callers.clone().allow_unauthenticated().build()?,
        callers: callers.build()?,
        nodes: AnyNodeOfCa(nodes.build()?),
    })
}

fn client_config(
    provider: &Arc<CryptoProvider>,
    nodes: AnyNodeOfCa,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ClientConfig, rustls::Error> {
    let mut config = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(nodes))
        .with_client_auth_cert(chain, key)?;
    // Without resumption, the certificate is checked on every connection.
    config.resumption = Resumption::disabled();
    Ok(config)
}

fn server_config(
    provider: &Arc<CryptoProvider>,
    clients: Arc<dyn ClientCertVerifier>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ServerConfig, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(clients)
        .with_single_cert(chain, key)?;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    // Send no session tickets. A client that makes a oneway call would leave them unread, which resets
    // the connection when it is closed and could lose the call.
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Accepts every node with a certificate of the CA, whatever its name (see [`identity`](super::identity)).
#[derive(Debug, Clone)]
struct AnyNodeOfCa(Arc<WebPkiServerVerifier>);

impl AnyNodeOfCa {
    /// Checks that a node could serve with this certificate now.
    fn verify(&self, chain: &[CertificateDer<'_>]) -> Result<ServerCertVerified, rustls::Error> {
        let (own, intermediates) = chain
            .split_first()
            .ok_or(rustls::Error::NoCertificatesPresented)?;
        let name = ServerName::from(IpAddr::from(Ipv4Addr::LOCALHOST));
        self.verify_server_cert(own, intermediates, &name, &[], UnixTime::now())
    }
}

impl ServerCertVerifier for AnyNodeOfCa {
    fn verify_server_cert(
        &self,
        node: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        use CertificateError::{NotValidForName, NotValidForNameContext};
        match self
            .0
            .verify_server_cert(node, intermediates, name, ocsp_response, now)
        {
            // The name is checked last, so this error means that all other checks have passed.
            Err(rustls::Error::InvalidCertificate(
                NotValidForName | NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            other => other,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        node: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls12_signature(message, node, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        node: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0.verify_tls13_signature(message, node, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
