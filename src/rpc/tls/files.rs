//! `Files` reads the three PEM files of an identity, and parses them.
//!
//! Changes are detected by comparing the contents. File names, times and sizes would miss some of the ways in
//! which tools replace a file, such as switching a symbolic link to another directory.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::{self, Path, PathBuf};

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::base::error::Error;

/// The maximum size of a file, in bytes.
const MAX_SIZE: u64 = 4 << 20;

/// The files of an identity, with the contents that they had when they were read.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Files {
    pub certificate: PemFile,
    pub key: PemFile,
    pub authority: PemFile,
}

/// One file and its contents. It is displayed as the path that the user gave.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct PemFile {
    name: PathBuf,
    /// The path stays valid if the process changes its working directory. Symbolic links in it are not resolved,
    /// because they may lead to another file next time.
    absolute: PathBuf,
    /// False for a pipe, as in `--tls-key <(command)`, which can be read only once.
    is_regular: bool,
    contents: Vec<u8>,
}

impl Files {
    pub fn read(certificate: &Path, key: &Path, authority: &Path) -> Result<Files, Error> {
        Ok(Files {
            certificate: PemFile::read(certificate)?,
            key: PemFile::read(key)?,
            authority: PemFile::read(authority)?,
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

impl PemFile {
    fn read(name: &Path) -> Result<PemFile, Error> {
        let failed = |e| unusable(name.display(), e);
        let absolute = path::absolute(name).map_err(failed)?;
        Ok(PemFile {
            name: name.to_owned(),
            is_regular: absolute.is_file(),
            contents: read_limited(&absolute).map_err(failed)?,
            absolute,
        })
    }

    fn read_again(&self) -> Result<PemFile, Error> {
        let mut file = self.clone();
        if self.is_regular {
            file.contents = read_limited(&self.absolute).map_err(|e| unusable(self, e))?;
        }
        Ok(file)
    }

    /// Returns the certificates in the file, of which there is at least one.
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, Error> {
        let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.contents).collect();
        let certificates = parsed.map_err(|e| self.malformed(e))?;
        if certificates.is_empty() {
            return Err(unusable(self, "it contains no certificate in PEM format"));
        }
        Ok(certificates)
    }

    pub fn private_key(&self) -> Result<PrivateKeyDer<'static>, Error> {
        let none = "it contains no private key in PEM format (encrypted keys are not supported)";
        PrivateKeyDer::from_pem_slice(&self.contents).map_err(|e| match e {
            pem::Error::NoItemsFound => unusable(self, none),
            other => self.malformed(other),
        })
    }

    fn malformed(&self, error: pem::Error) -> Error {
        match error {
            pem::Error::MissingSectionEnd { .. } => {
                unusable(self, "it is incomplete, because an END line is missing")
            }
            other => unusable(self, other),
        }
    }
}

impl fmt::Display for PemFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.display().fmt(f)
    }
}

/// Returns the error for a file that cannot be read or has the wrong contents.
pub(super) fn unusable(file: impl fmt::Display, why: impl fmt::Display) -> Error {
    Error::Usage(format!("{file} cannot be used: {why}"))
}

fn read_limited(path: &Path) -> io::Result<Vec<u8>> {
    let mut contents = Vec::new();
    File::open(path)?
        .take(MAX_SIZE + 1)
        .read_to_end(&mut contents)?;
    if contents.len() as u64 > MAX_SIZE {
        return Err(io::Error::other(format!(
            "it has more than {MAX_SIZE} bytes"
        )));
    }
    Ok(contents)
}
