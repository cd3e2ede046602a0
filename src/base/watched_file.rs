//! `WatchedFile`: a small file that a process reads again and again, to pick up changes.
//!
//! Changes are detected by comparing the contents. File names, times and sizes would miss some of the ways in
//! which tools replace a file, such as switching a symbolic link to another directory.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::{self, Path, PathBuf};

use crate::base::error::Error;

/// The maximum size of a file, in bytes.
const MAX_SIZE: u64 = 4 << 20;

/// One file and its contents. It is displayed as the path that the user gave.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct WatchedFile {
    name: PathBuf,
    /// The path stays valid if the process changes its working directory. Symbolic links in it are not resolved,
    /// because they may lead to another file next time.
    absolute: PathBuf,
    /// False for a pipe, as in `--tls-key <(command)`, which can be read only once.
    is_regular: bool,
    pub contents: Vec<u8>,
}

impl WatchedFile {
    pub fn read(name: &Path) -> Result<WatchedFile, Error> {
        let failed = |e| unusable(name.display(), e);
        let absolute = path::absolute(name).map_err(failed)?;
        Ok(WatchedFile {
            name: name.to_owned(),
            is_regular: absolute.is_file(),
            contents: read_limited(&absolute).map_err(failed)?,
            absolute,
        })
    }

    pub fn read_again(&self) -> Result<WatchedFile, Error> {
        let mut file = self.clone();
        if self.is_regular {
            file.contents = read_limited(&self.absolute).map_err(|e| unusable(self, e))?;
        }
        Ok(file)
    }
}

impl fmt::Display for WatchedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.display().fmt(f)
    }
}

/// Returns the error for a file that cannot be read or has the wrong contents.
pub(crate) fn unusable(file: impl fmt::Display, why: impl fmt::Display) -> Error {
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
