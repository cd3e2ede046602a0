//! [`Identity`] holds the certificate that a process presents and the CA whose certificates it trusts.
//!
//! Each cluster has its own certificate authority (CA). Both sides of every connection present a
//! certificate from that CA over TLS 1.3. Any other peer is rejected before it can make a call.
//!
//! **Names in certificates are not checked.** A node is identified by its IP address, and any member
//! may advertise any address. A process with a certificate from the CA can join as a node and receive
//! keys, whatever name its certificate has. Checking names would add no protection, but would lock out
//! hosts whose addresses change and clients that look for a node at 127.0.0.1. The CA must therefore be
//! dedicated to the cluster, and must not be a company-wide CA.
//!
//! The *extended key usage* is checked if a certificate has one. A node's certificate must allow both
//! server and client authentication. A certificate that only allows client authentication is not
//! accepted for a node.
//!
//! TLS sessions are not resumed, so the certificate is verified for every connection. Revocation lists
//! are not supported. Use short-lived certificates, and switch to a new CA if a private key is
//! compromised. The files are read once, at startup.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use log::warn;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, RootCertStore,
    ServerConfig, ServerConnection, SignatureScheme,
};

use crate::error::Error;
use crate::plural::counted;
use crate::rpc::timed::Timed;
use crate::rpc::tls::errors::certificate_problem;
use crate::rpc::tls::stream::TlsStream;
use crate::rpc::watch::Watch;
use crate::sys::{Instant, Mutex, TcpStream};

/// One day.
const DAY: Duration = Duration::from_secs(24 * 3600);

/// How many days before a certificate expires warnings start.
const EXPIRY_DAYS: u32 = 14;

/// A certificate with its private key, and the trusted CA.
///
/// Cloning is cheap, and clones refer to the same identity.
#[derive(Clone)]
pub struct Identity {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    own: Arc<OwnCertificate>,
    /// The certificate is not usable by a node.
    is_client_only: bool,
}

/// The certificate that this side presents, and a verifier that checks it in the same way as peers do.
struct OwnCertificate {
    file: PathBuf,
    chain: Vec<CertificateDer<'static>>,
    peers: Arc<dyn ClientCertVerifier>,
    checked_at: Mutex<Instant>,
}

impl Identity {
    /// Loads an identity from three PEM files: the certificate (followed by any intermediate
    /// certificates), its private key, and the certificate of the CA.
    ///
    /// Logs a warning if peers will reject the certificate, or if it expires within two weeks. A node
    /// repeats the warning once a day.
    ///
    /// # Errors
    /// [`Error::Usage`] if a file cannot be read or has the wrong content.
    pub fn load(certificate: &Path, key: &Path, authority: &Path) -> Result<Identity, Error> {
        let chain = certificates(certificate)?;
        let private = private_key(key)?;
        let roots = Arc::new(roots(authority)?);
        let provider = Arc::new(ring::default_provider());
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
            .build()
            .map_err(|e| unusable(authority, e))?;
        let own = OwnCertificate {
            file: certificate.to_owned(),
            chain: chain.clone(),
            peers: clients.clone(),
            checked_at: Mutex::new(Instant::now()),
        };
        let nodes = WebPkiServerVerifier::builder_with_provider(roots, provider.clone()).build();
        let nodes = AnyNodeOfCa(nodes.map_err(|e| unusable(authority, e))?);
        let is_client_only = nodes.is_client_certificate(&chain);
        let mismatch = |e| match e {
            rustls::Error::InvalidCertificate(e) => {
                unusable(certificate, format!("it {}", certificate_problem(&e)))
            }
            e => unusable(
                key,
                format!(
                    "it does not work with the certificate in {}: {e}",
                    certificate.display()
                ),
            ),
        };
        let server = server_config(&provider, clients, chain.clone(), private.clone_key());
        let client = client_config(&provider, nodes, chain, private);
        let (client, server) = (client.map_err(mismatch)?, server.map_err(mismatch)?);
        own.warn_of_problems();
        Ok(Identity {
            client: Arc::new(client),
            server: Arc::new(server),
            own: Arc::new(own),
            is_client_only,
        })
    }

    /// Checks that a node can use this identity.
    ///
    /// # Errors
    /// [`Error::Usage`]: the certificate allows client authentication only.
    pub(crate) fn check_usable_by_node(&self) -> Result<(), Error> {
        if self.is_client_only {
            return Err(Error::Usage(
                "the certificate given with --tls-cert is a client certificate: a node \
                 needs a certificate that also allows server authentication"
                    .into(),
            ));
        }
        Ok(())
    }

    /// Performs the client side of the handshake on a new connection. Blocks for at most twice
    /// `timeout`.
    pub(crate) fn connect(
        &self,
        tcp: Arc<TcpStream>,
        timeout: Duration,
        watch: Option<Arc<Watch>>,
    ) -> io::Result<Arc<TlsStream>> {
        let name = ServerName::from(tcp.peer_addr()?.ip());
        let tls = ClientConnection::new(self.client.clone(), name).map_err(io::Error::other)?;
        TlsStream::handshake(tcp, tls.into(), timeout, timeout, watch)
    }

    /// Performs the server side of the handshake. Returns `None` if the peer closed the connection
    /// without sending anything.
    pub(crate) fn accept(
        &self,
        tcp: Arc<TcpStream>,
        timeout: Duration,
        record_timeout: Duration,
    ) -> io::Result<Option<Arc<TlsStream>>> {
        self.own.warn_daily();
        if Timed::new(&tcp, timeout).is_closed()? {
            return Ok(None);
        }
        let tls = ServerConnection::new(self.server.clone()).map_err(io::Error::other)?;
        TlsStream::handshake(tcp, tls.into(), timeout, record_timeout, None).map(Some)
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Identity")
    }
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

impl OwnCertificate {
    /// Logs a warning if peers reject this certificate now or will reject it soon.
    fn warn_of_problems(&self) {
        let expires = (1..=EXPIRY_DAYS).find(|days| self.problem_in(DAY * *days).is_some());
        let soon = || {
            expires.map(|days| format!("expires in less than {}: renew it", counted(days, "day")))
        };
        if let Some(problem) = self.problem_in(Duration::ZERO).or_else(soon) {
            warn!("the certificate in {} {problem}", self.file.display());
        }
    }

    fn warn_daily(&self) {
        let mut checked_at = self.checked_at.lock();
        if checked_at.elapsed() > DAY {
            *checked_at = Instant::now();
            drop(checked_at);
            self.warn_of_problems();
        }
    }

    /// Returns the reason why peers will reject the certificate at `time` from now, or `None` if they
    /// will accept it.
    fn problem_in(&self, time: Duration) -> Option<String> {
        let (own, intermediates) = self.chain.split_first()?;
        let at = Duration::from_secs(UnixTime::now().as_secs()) + time;
        let at = UnixTime::since_unix_epoch(at);
        match self.peers.verify_client_cert(own, intermediates, at) {
            Err(rustls::Error::InvalidCertificate(e)) => Some(certificate_problem(&e)),
            _ => None,
        }
    }
}

/// Accepts every node with a certificate of the CA, whatever its name (see above).
#[derive(Debug)]
struct AnyNodeOfCa(Arc<WebPkiServerVerifier>);

impl AnyNodeOfCa {
    /// Returns true if the certificate is valid but does not allow server authentication, which a node
    /// needs.
    fn is_client_certificate(&self, chain: &[CertificateDer<'_>]) -> bool {
        use CertificateError::{InvalidPurpose, InvalidPurposeContext};
        let Some((own, intermediates)) = chain.split_first() else {
            return false;
        };
        let name = ServerName::from(IpAddr::from(Ipv4Addr::LOCALHOST));
        let verified = self.verify_server_cert(own, intermediates, &name, &[], UnixTime::now());
        matches!(
            verified,
            Err(rustls::Error::InvalidCertificate(
                InvalidPurpose | InvalidPurposeContext { .. }
            ))
        )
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

fn unusable(file: &Path, why: impl fmt::Display) -> Error {
    Error::Usage(format!("{} cannot be used: {why}", file.display()))
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let read = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
    let chain: Vec<_> = read.map_err(|e| unusable(file, e))?;
    if chain.is_empty() {
        return Err(unusable(file, "it contains no certificate in PEM format"));
    }
    Ok(chain)
}

fn private_key(file: &Path) -> Result<PrivateKeyDer<'static>, Error> {
    let none = "it contains no private key in PEM format (encrypted keys are not supported)";
    PrivateKeyDer::from_pem_file(file).map_err(|e| match e {
        rustls::pki_types::pem::Error::NoItemsFound => unusable(file, none),
        other => unusable(file, other),
    })
}

fn roots(file: &Path) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for authority in certificates(file)? {
        roots.add(authority).map_err(|e| unusable(file, e))?;
    }
    Ok(roots)
}
