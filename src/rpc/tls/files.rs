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
pub(crate) fn certificates(file: &WatchedFile) -> Result<Vec<CertificateDer<'static>>, Error> {
    let parsed: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(text_of(file).as_bytes()).collect();
    let certificates = parsed.map_err(|e| malformed(file, e))?;
    if certificates.is_empty() {
        return Err(unusable(file, "it contains no certificate in PEM format"));
    }
    Ok(certificates)
}

pub(crate) fn private_key(file: &WatchedFile) -> Result<PrivateKeyDer<'static>, Error> {
    let text = text_of(file);
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|e| match e {
        _ if text.contains("ENCRYPTED") => unusable(
            file,
            "encrypted keys are not supported; decrypt it with `openssl pkey`",
        ),
        pem::Error::NoItemsFound => unusable(file, "it contains no private key in PEM format"),
        other => malformed(file, other),
    })
}

/// Returns the file's text with each section at the start of a line, because the parser silently skips any other.
/// Editors add a byte order mark, and Vault prints no final newline, so that `cat` joins two sections in one line.
fn text_of(file: &WatchedFile) -> String {
    let (text, ..) = encoding_rs::UTF_8.decode(&file.contents);
    text.replace('\u{feff}', "")
        .replace("----------BEGIN", "-----\n-----BEGIN")
}

fn malformed(file: &WatchedFile, error: pem::Error) -> Error {
    match error {
        pem::Error::MissingSectionEnd { .. } => {
            unusable(file, "it is incomplete, because an END line is missing")
        }
        other => unusable(file, other),
    }
}
