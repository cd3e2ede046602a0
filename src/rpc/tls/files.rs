//! `Files` reads the three PEM files of an identity, and parses them.

use std::path::Path;

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::base::error::Error;
use crate::base::watched_file::{WatchedFile, unusable};

/// The files of an identity, with the contents that they had when they were read.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Files {
    pub certificate: WatchedFile,
    pub key: WatchedFile,
    pub authority: WatchedFile,
}

impl Files {
    pub fn read(certificate: &Path, key: &Path, authority: &Path) -> Result<Files, Error> {
        Ok(Files {
            certificate: WatchedFile::read(certificate)?,
            key: WatchedFile::read(key)?,
            authority: WatchedFile::read(authority)?,
        })
    }

    /// Returns the same files with their present contents.
    pub fn read_again(&self) -> Result<Files, Error> {
        Ok(Files {
            certificate: self.certificate.read_again()?,
            key: self.key.read_again()?,
            authority: self.authority.read_again()?,
        })
    }
}

/// Returns the certificates in the file, of which there is at least one.
pub(super) fn certificates(file: &WatchedFile) -> Result<Vec<CertificateDer<'static>>, Error> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&file.contents).collect();
    let certificates = parsed.map_err(|e| malformed(file, e))?;
    if certificates.is_empty() {
        return Err(unusable(file, "it contains no certificate in PEM format"));
    }
    Ok(certificates)
}

pub(super) fn private_key(file: &WatchedFile) -> Result<PrivateKeyDer<'static>, Error> {
    let none = "it contains no private key in PEM format (encrypted keys are not supported)";
    PrivateKeyDer::from_pem_slice(&file.contents).map_err(|e| match e {
        pem::Error::NoItemsFound => unusable(file, none),
        other => malformed(file, other),
    })
}

fn malformed(file: &WatchedFile, error: pem::Error) -> Error {
    match error {
        pem::Error::MissingSectionEnd { .. } => {
            unusable(file, "it is incomplete, because an END line is missing")
        }
        other => unusable(file, other),
    }
}
