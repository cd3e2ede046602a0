//! Access to stdin and stdout that reports an error if they were closed when the process started.
//!
//! Before `main` runs, the standard library replaces a closed stream with `/dev/null`. A command would then
//! silently discard its output, or read an empty value. This module therefore checks the streams before the
//! standard library does. A later check cannot work, because many parent processes deliberately pass
//! `/dev/null`, opened for reading and writing in just the same way.

use std::fs::File;
use std::io::{self, Read, StdoutLock};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::base::error::Error;

static NO_STDIN: AtomicBool = AtomicBool::new(false);
static NO_STDOUT: AtomicBool = AtomicBool::new(false);
static NO_STDERR: AtomicBool = AtomicBool::new(false);

ctor::declarative::ctor! {
    #[ctor(unsafe)]
    fn look() {
        NO_STDIN.store(is_closed(&io::stdin()), Relaxed);
        NO_STDOUT.store(is_closed(&io::stdout()), Relaxed);
        NO_STDERR.store(is_closed(&io::stderr()), Relaxed);
    }
}

/// Lets a program that this process executes find those streams closed that were closed at the start.
pub(crate) fn keep_streams_closed() {
    for (stream, was_closed) in [
        (io::stdin().as_fd(), &NO_STDIN),
        (io::stdout().as_fd(), &NO_STDOUT),
        (io::stderr().as_fd(), &NO_STDERR),
    ] {
        if was_closed.load(Relaxed) {
            let _ = fcntl(stream, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC));
        }
    }
}

fn is_closed(stream: &impl AsFd) -> bool {
    let mut polled = [PollFd::new(stream.as_fd(), PollFlags::empty())];
    let is_polled = poll(&mut polled, PollTimeout::ZERO).is_ok();
    let events = polled[0].revents().unwrap_or(PollFlags::empty());
    is_polled && events.contains(PollFlags::POLLNVAL)
}

/// Opens a file for reading, or stdin if `path` is `None` or `-`. Returns the reader and, for a regular file,
/// its size.
///
/// # Errors
/// [`Error::Usage`] if the file cannot be opened; [`Error::Io`] if stdin is closed.
pub fn open(path: Option<&Path>) -> Result<(Box<dyn Read>, Option<u64>), Error> {
    let file = open_file(path)?;
    let found = file.metadata().map_err(Error::Io)?;
    Ok((Box::new(file), found.is_file().then_some(found.len())))
}

/// Like [`open`], but returns a [`File`], so that the caller can rewind a regular file and read it twice.
pub(crate) fn open_file(path: Option<&Path>) -> Result<File, Error> {
    let Some(path) = path.filter(|path| path.as_os_str() != "-") else {
        check(&NO_STDIN, "stdin is closed").map_err(Error::Io)?;
        return io::stdin()
            .as_fd()
            .try_clone_to_owned()
            .map(File::from)
            .map_err(Error::Io);
    };
    File::open(path).map_err(|e| Error::Usage(format!("cannot read {}: {e}", path.display())))
}

/// Locks and returns stdout.
///
/// # Errors
/// [`Error::Output`] if stdout was closed when the process started.
pub fn stdout() -> Result<StdoutLock<'static>, Error> {
    check(&NO_STDOUT, "stdout is closed").map_err(Error::Output)?;
    Ok(io::stdout().lock())
}

fn check(is_closed: &AtomicBool, message: &str) -> io::Result<()> {
    if is_closed.load(Relaxed) {
        return Err(io::Error::other(message));
    }
    Ok(())
}
