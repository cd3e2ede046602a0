//! [`Identity`] holds the certificate that a process presents and the CA whose certificates it trusts.
//!
//! Each cluster has its own certificate authority (CA). Both sides of every connection present a
//! certificate from that CA over TLS 1.3. Any other peer is rejected before it can make a call.
//!
//! **The name in a certificate is not compared with an address.** Any member may advertise any address, so that would
//! add no protection, but would lock out hosts whose addresses change and clients that look for a node at 127.0.0.1.
//! Only a file of users can limit the names of nodes, and clients have no such file. The CA must therefore be dedicated
//! to the cluster, and must not be a company-wide CA.
//!
//! The *extended key usage* is checked if a certificate has one. A node's certificate must allow both
//! server and client authentication. A certificate that only allows client authentication is not
//! accepted for a node, and cannot call the methods that nodes call on each other.
//!
//! TLS sessions are not resumed, so the certificate is verified for every connection. Revocation lists
//! are not supported. Use short-lived certificates, and switch to a new CA if a node's private key is
//! compromised.
//!
//! **Renewed files are picked up without a restart.** A node reads its files every second, and a client reads
//! them before it opens a connection. New contents take effect only when the three files work together, so they
//! can be replaced in any order, and a half-written file does no harm. Open connections are not affected.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use log::{info, warn};
use rustls::pki_types::ServerName;
use rustls::{ClientConnection, CommonState, ServerConnection};

use crate::auth::Certificate;
use crate::base::error::Error;
use crate::base::shutdown::Shutdown;
use crate::base::watched_file::unusable;
use crate::rpc::timed::Timed;
use crate::rpc::tls::credentials::Credentials;
use crate::rpc::tls::expiry::date;
use crate::rpc::tls::files::Files;
use crate::rpc::tls::stream::TlsStream;
use crate::rpc::watch::Watch;
use crate::sys::{ArcSwap, Instant, Mutex, TcpStream};

/// How often a node reads its files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A handshake reads the files first if nobody has read them for this long. It is above `CHECK_INTERVAL`, so
/// the handshakes of a node do not wait for a disk.
const STALE_AFTER: Duration = Duration::from_secs(2);

/// How long the files may be unusable before that is reported. They often are for a moment during a renewal.
const RENEWAL_TIME: Duration = Duration::from_secs(3);

/// How often a warning that has not changed is logged again.
const REPEAT_INTERVAL: Duration = Duration::from_hours(24);

/// Whether a port accepts clients that present no certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ClientCertificates {
    Required,
    Optional,
}

/// A certificate with its private key, and the trusted CA.
///
/// Cloning is cheap, and clones refer to the same identity.
#[derive(Clone)]
pub struct Identity {
    shared: Arc<Shared>,
}

/// Checks this process's own certificate just before it is used. The error can follow "the certificate".
type Requirement = Box<dyn Fn(&Certificate) -> Result<(), String> + Send + Sync>;

struct Shared {
    /// The credentials for new connections.
    current: ArcSwap<Credentials>,
    /// What a renewed certificate must meet. The lock is held only during a check.
    requirement: Mutex<Requirement>,
    /// Held while the files are read. Nobody waits for it, so a disk that hangs stops only one thread.
    checks: Mutex<Checks>,
    /// Since when the files have been unusable, and the latest reason. The lock is held only briefly.
    failure: Mutex<Option<(Instant, String)>>,
}

/// What earlier checks of the files have done.
struct Checks {
    checked_at: Instant,
    /// The warnings that still apply, each with the time at which it was last logged.
    logged: Vec<(String, Instant)>,
}

/// The state of an identity, for status reports and metrics.
pub(crate) struct TlsStatus {
    /// When the certificate in use expires, in seconds since 1970.
    pub expires: Option<u64>,
    /// When the certificate of its CA expires, in seconds since 1970.
    pub authority_expires: Option<u64>,
    /// The files have changed, but cannot be used.
    pub is_reload_failing: bool,
    /// A sentence for each problem that an operator has to fix.
    pub warnings: Vec<String>,
}

impl Identity {
    /// Loads an identity from three PEM files: the certificate (followed by any intermediate
    /// certificates), its private key, and the certificate of the CA. When the files are replaced, new
    /// connections use the new contents within two seconds.
    ///
    /// Logs a warning if peers will reject the certificate, or if it expires soon. A node
    /// repeats the warning at least once a day.
    ///
    /// # Errors
    /// [`Error::Usage`] if a file cannot be read or has the wrong content.
    pub fn load(certificate: &Path, key: &Path, authority: &Path) -> Result<Identity, Error> {
        let credentials = Credentials::new(Files::read(certificate, key, authority)?)?;
        let mut checks = Checks {
            checked_at: Instant::now(),
            logged: Vec::new(),
        };
        checks.log(credentials.warnings());
        let shared = Arc::new(Shared {
            current: ArcSwap::from_pointee(credentials),
            requirement: Mutex::new(Box::new(|_| Ok(()))),
            checks: Mutex::new(checks),
            failure: Mutex::new(None),
        });
        Ok(Identity { shared })
    }

    /// Checks that the certificate meets a requirement, and requires the same of every renewed certificate.
    ///
    /// # Errors
    /// [`Error::Usage`] if it does not.
    pub(crate) fn require(&self, requirement: Requirement) -> Result<(), Error> {
        if let Err(why) = requirement(&self.shared.current.load_full().own) {
            return Err(Error::Usage(format!(
                "the certificate given with --tls-cert {why}"
            )));
        }
        *self.shared.requirement.lock() = requirement;
        Ok(())
    }

    /// Describes the certificate that the peer of a connection has presented, if any.
    pub(crate) fn certificate_of(&self, connection: &CommonState) -> Option<Certificate> {
        Some(
            self.shared
                .current
                .load()
                .describe(connection.peer_certificates()?),
        )
    }

    /// Returns the expiry dates and the problems of the credentials in use. Reads no file.
    pub(crate) fn status(&self) -> TlsStatus {
        let current = self.shared.current.load();
        let mut warnings = current.warnings();
        let failure = self.shared.failure.lock().clone();
        let failure = failure.filter(|(since, _)| since.elapsed() >= RENEWAL_TIME);
        if let Some((_, why)) = &failure {
            warnings.push(format!("the previous TLS files stay in use, because {why}"));
        }
        TlsStatus {
            expires: current.lifetime.map(|lifetime| lifetime.end.as_secs()),
            authority_expires: current
                .authority_lifetime
                .map(|lifetime| lifetime.end.as_secs()),
            is_reload_failing: failure.is_some(),
            warnings,
        }
    }

    /// Keeps checking the files until `shutdown` is requested, so that even a node without connections logs
    /// renewals and warnings on time.
    pub(crate) fn follow_files(&self, shutdown: &Shutdown) {
        while !shutdown.wait_for(CHECK_INTERVAL) {
            self.check_files(Duration::ZERO);
        }
    }

    /// Switches to renewed files and logs new warnings, unless the last check is less than `max_age` ago.
    fn check_files(&self, max_age: Duration) {
        let Some(mut checks) = self.shared.checks.try_lock() else {
            return;
        };
        if checks.checked_at.elapsed() < max_age {
            return;
        }
        checks.checked_at = Instant::now();
        let reloaded = self.reload();
        let mut failure = self.shared.failure.lock();
        let since = failure.take().map_or(checks.checked_at, |(since, _)| since);
        *failure = reloaded.err().map(|e| (since, e.to_string()));
        drop(failure);
        checks.log(self.status().warnings);
    }

    /// Replaces the credentials if the files have changed. Files that were refused are examined again by every
    /// call, because a certificate that is not valid yet becomes usable without any change.
    ///
    /// # Errors
    /// [`Error::Usage`] if the files cannot be used. The credentials then stay as they are.
    fn reload(&self) -> Result<(), Error> {
        let current = self.shared.current.load_full();
        let files = current.files.read_again()?;
        if files == current.files {
            return Ok(());
        }
        let renewed = Credentials::new(files)?;
        renewed.check_can_replace(&current)?;
        let file = &renewed.files.certificate;
        if let Err(why) = self.shared.requirement.lock()(&renewed.own) {
            return Err(unusable(file, format!("it {why}")));
        }
        let mut line = "reloaded the TLS files".to_owned();
        if let Some(lifetime) = renewed.lifetime {
            line += &format!(
                "; the certificate in {file} is valid until {}",
                date(lifetime.end)
            );
        }
        self.shared.current.store(Arc::new(renewed));
        info!("{line}");
        Ok(())
    }

    /// Returns the credentials for a new connection.
    fn credentials(&self) -> Arc<Credentials> {
        self.check_files(STALE_AFTER);
        self.shared.current.load_full()
    }

    /// Performs the client side of the handshake on a new connection. Blocks for at most twice
    /// `timeout`.
    pub(crate) fn connect(
        &self,
        tcp: Arc<TcpStream>,
        timeout: Duration,
        watch: Option<Arc<Watch>>,
    ) -> io::Result<Arc<TlsStream>> {
        let config = self.credentials().client.clone();
        let name = ServerName::from(tcp.peer_addr()?.ip());
        let tls = ClientConnection::new(config, name).map_err(io::Error::other)?;
        TlsStream::handshake(tcp, tls.into(), timeout, timeout, watch)
    }

    /// Performs the server side of the handshake. Returns `None` if the peer closed the connection
    /// without sending anything.
    pub(crate) fn accept(
        &self,
        tcp: Arc<TcpStream>,
        timeout: Duration,
        record_timeout: Duration,
        clients: ClientCertificates,
    ) -> io::Result<Option<Arc<TlsStream>>> {
        if Timed::new(&tcp, timeout).is_closed()? {
            return Ok(None);
        }
        let tls = self.server_side(clients)?;
        TlsStream::handshake(tcp, tls.into(), timeout, record_timeout, None).map(Some)
    }

    /// Returns the server's state for a connection whose handshake has yet to begin. May read the files.
    pub(crate) fn server_side(&self, clients: ClientCertificates) -> io::Result<ServerConnection> {
        let config = match clients {
            ClientCertificates::Required => self.credentials().server.clone(),
            ClientCertificates::Optional => self.credentials().lenient_server.clone(),
        };
        ServerConnection::new(config).map_err(io::Error::other)
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Identity")
    }
}

impl Checks {
    /// Logs the warnings that are new or are due to be repeated, and forgets warnings that no longer apply.
    fn log(&mut self, warnings: Vec<String>) {
        self.logged
            .retain(|(text, at)| warnings.contains(text) && at.elapsed() < REPEAT_INTERVAL);
        for warning in warnings {
            if self.logged.iter().all(|(text, _)| *text != warning) {
                warn!("{warning}");
                self.logged.push((warning, Instant::now()));
            }
        }
    }
}

#[cfg(test)]
mod tests;
