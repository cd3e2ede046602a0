//! `Authority`: a certificate authority (CA) that keeps its own files and its certificates in one directory.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};

/// The common name of the CA.
const NAME: &str = "thrifty-p2p network CA";

/// How long the CA's certificate is valid.
const CA_VALIDITY: Duration = Duration::from_hours(10 * 365 * 24);

/// Certificates are backdated by this much, so that hosts with slow clocks accept them.
const CLOCK_TOLERANCE: Duration = Duration::from_hours(1);

/// What a certificate is valid for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A node, which acts as both a TLS server and a TLS client.
    Node,
    /// A client. Its certificate is not valid for a TLS server, so it cannot be used to run a node.
    Client,
}

/// A CA. Its directory holds its certificate, `ca.pem`, and its private key, `ca.key`.
pub struct Authority {
    directory: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Opens the CA in `directory`, or creates one if there is none.
    ///
    /// # Errors
    /// Fails if a file cannot be read or written, or if `ca.key` is invalid.
    pub fn in_directory(directory: &Path) -> io::Result<Authority> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, NAME);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let file = directory.join("ca.key");
        let key = if file.exists() {
            KeyPair::from_pem(&fs::read_to_string(file)?).map_err(io::Error::other)?
        } else {
            let key = KeyPair::generate().map_err(io::Error::other)?;
            params.not_before = (SystemTime::now() - CLOCK_TOLERANCE).into();
            params.not_after = (SystemTime::now() + CA_VALIDITY).into();
            let certificate = params.self_signed(&key).map_err(io::Error::other)?;
            write(&file, &key.serialize_pem(), 0o600)?;
            write(&directory.join("ca.pem"), &certificate.pem(), 0o644)?;
            key
        };
        Ok(Authority {
            directory: directory.to_owned(),
            issuer: Issuer::new(params, key),
        })
    }

    /// Creates a certificate `NAME.pem` and its private key `NAME.key`, valid until `until`.
    ///
    /// The thrifty-p2p commands do not check the host names in certificates. Other clients may check them, so
    /// the certificate is issued for `localhost` and `127.0.0.1`.
    ///
    /// Any existing certificate and key with the same name are replaced.
    ///
    /// # Errors
    /// Fails if `name` is `ca`, or if a file cannot be written.
    pub fn issue(&self, name: &str, role: Role, until: SystemTime) -> io::Result<()> {
        self.issue_for(
            name,
            role,
            SystemTime::now().min(until) - CLOCK_TOLERANCE..until,
        )
    }

    /// Works like [`issue`](Authority::issue), but for any period.
    ///
    /// # Errors
    /// Fails in the same cases.
    pub fn issue_for(&self, name: &str, role: Role, period: Range<SystemTime>) -> io::Result<()> {
        let names = ["localhost".to_owned(), "127.0.0.1".to_owned()];
        let mut params = CertificateParams::new(names).map_err(io::Error::other)?;
        params.distinguished_name.push(DnType::CommonName, name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if role == Role::Node {
            let server = ExtendedKeyUsagePurpose::ServerAuth;
            params.extended_key_usages.push(server);
        }
        params.use_authority_key_identifier_extension = true;
        params.not_before = period.start.into();
        params.not_after = period.end.into();
        let key = KeyPair::generate().map_err(io::Error::other)?;
        let signed = params.signed_by(&key, &self.issuer);
        let signed = signed.map_err(io::Error::other)?;
        let file = |ending| self.directory.join(format!("{name}.{ending}"));
        if name == "ca" {
            return Err(io::Error::other(
                "the name `ca` is reserved for the CA's own files; choose another name",
            ));
        }
        for ending in ["key", "pem"] {
            match fs::remove_file(file(ending)) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
                _ => (),
            }
        }
        write(&file("key"), &key.serialize_pem(), 0o600)?;
        write(&file("pem"), &signed.pem(), 0o644)
    }
}

/// Creates a file and writes `text` into it. The file must not exist.
fn write(file: &Path, text: &str, mode: u32) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let opened = options.write(true).create_new(true).mode(mode).open(file);
    opened
        .and_then(|mut file| file.write_all(text.as_bytes()))
        .map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", file.display())))
}
