//! Where a dump goes. No reader sees it before it is complete, because it may have to start again.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, IsTerminal, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use nix::errno::Errno;
use tempfile::SpooledTempFile;

use crate::base::error::Error;
use crate::client::bulk::dump::{DumpFormat, Dumped};
use crate::client::bulk::tsv;
use crate::client::snapshot::restarting;
use crate::programs::cli;
use crate::sys::sync_all;

/// The bytes of a dump for a stream that wait in memory. A larger dump waits in a temporary file.
const MAX_IN_MEMORY: usize = 64 * 1024 * 1024;

/// Makes one attempt to write the whole dump.
pub(super) type Dump<'a> = &'a dyn Fn(&mut dyn Write) -> Result<Dumped, Error>;

/// Prints the begin marker when it is dropped or the process is interrupted. Without that, a failed dump on stdout
/// would look like one of an empty store.
pub(super) struct FailureMark {
    is_needed: Arc<AtomicBool>,
    _undo: cli::Undo,
}

impl FailureMark {
    pub fn new(format: DumpFormat) -> FailureMark {
        let is_needed = Arc::new(AtomicBool::new(!io::stdout().is_terminal()));
        let flag = is_needed.clone();
        let _undo = cli::undo_at_end(move || {
            if flag.load(SeqCst) {
                // The command has failed already.
                let _ = cli::print(&[format.begin_marker().as_bytes()]);
            }
        });
        FailureMark { is_needed, _undo }
    }

    pub fn cancel(self) {
        self.is_needed.store(false, SeqCst);
    }
}

/// A complete dump that waits to be sent to a stream.
pub(super) struct Spool {
    bytes: SpooledTempFile,
    pub dumped: Dumped,
}

impl Spool {
    pub fn fill(dump: Dump<'_>) -> Result<Spool, Error> {
        let filled = restarting(|| {
            let mut bytes = SpooledTempFile::new(MAX_IN_MEMORY);
            let dumped = dump(&mut bytes)?;
            bytes.rewind().map_err(Error::Output)?;
            Ok(Spool { bytes, dumped })
        });
        filled.map_err(|e| match e {
            Error::Output(e) => Error::Data(format!(
                "cannot keep the dump in {} until it is complete: {e}; set TMPDIR, or name a file to write",
                std::env::temp_dir().display()
            )),
            other => other,
        })
    }

    /// Writes the dump to `stream`. With `is_counted`, its first line says how many pairs it has.
    pub fn send(&mut self, mut stream: impl Write, is_counted: bool) -> io::Result<()> {
        let mut bytes = BufReader::with_capacity(64 * 1024, &mut self.bytes);
        if is_counted && self.dumped.pairs > 0 {
            let mut first = Vec::new();
            bytes.read_until(b'\n', &mut first)?;
            tsv::add_count(self.dumped.pairs, &mut first);
            stream.write_all(&first)?;
        }
        io::copy(&mut bytes, &mut stream)?;
        stream.flush()
    }
}

/// Writes the dump to a temporary file next to `path`, syncs it to disk and renames it to `path`. A failed dump
/// therefore leaves the previous dump intact. A new file is for its owner alone, and an existing one keeps its mode.
pub(super) fn replace(path: &Path, dump: Dump<'_>) -> Result<(), Error> {
    // Resolve symbolic links, so that the rename replaces the target of a link and not the link itself.
    let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let partial = beside(&path, "partial");
    let failed = |e| {
        Error::Usage(format!(
            "cannot write {}: {e}; a dump needs a temporary file in the same directory, so that a failure leaves \
             the previous dump intact",
            path.display()
        ))
    };
    let removed = partial.clone();
    // After a successful dump the file has been renamed, so this is expected to fail.
    let _undo = cli::undo_at_end(move || _ = fs::remove_file(removed));
    // A killed process with the same id, as in a container, may have left its file behind.
    let _ = fs::remove_file(&partial);
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600);
    let mut file = options.open(&partial).map_err(failed)?;
    restarting(|| {
        file.set_len(0)
            .and_then(|()| file.rewind())
            .map_err(Error::Output)?;
        dump(&mut file)?.check()
    })
    .map_err(|e| match e {
        Error::Output(e) => Error::Data(format!(
            "cannot write the dump: {e}; {} is unchanged",
            path.display()
        )),
        other => other,
    })?;
    if let Ok(last) = path.metadata() {
        file.set_permissions(last.permissions())
            .map_err(Error::Output)?;
    }
    sync_all(&file).map_err(Error::Output)?;
    match fs::rename(&partial, &path) {
        Err(e) if is_fixed(&e) => overwrite(&partial, &path),
        renamed => renamed.map_err(Error::Output),
    }
}

fn beside(path: &Path, extension: &str) -> PathBuf {
    path.with_added_extension(format!("{}.{extension}", std::process::id()))
}

/// Returns true if a rename has failed because its target is a mount point, or another user's in a sticky directory.
fn is_fixed(error: &io::Error) -> bool {
    let errno = error.raw_os_error().map(Errno::from_raw);
    matches!(errno, Some(Errno::EBUSY | Errno::EPERM | Errno::EXDEV))
}

/// Copies the finished dump into a file that cannot be replaced. If that fails or is interrupted, the dump remains.
fn overwrite(partial: &Path, path: &Path) -> Result<(), Error> {
    let whole = beside(path, "whole");
    fs::rename(partial, &whole).map_err(Error::Output)?;
    let copy = || {
        let (mut from, mut to) = (File::open(&whole)?, File::create(path)?);
        io::copy(&mut from, &mut to)?;
        sync_all(&to)?;
        fs::remove_file(&whole)
    };
    copy().map_err(|e| {
        let (path, whole) = (path.display(), whole.display());
        Error::Data(format!(
            "cannot overwrite {path}: {e}; the new dump is in {whole}"
        ))
    })
}
