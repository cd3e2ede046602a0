//! Exits a command early, with cleanup: when `--timeout` expires, when a signal arrives, or when the reader of
//! stdout goes away.

use std::fmt::Display;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use log::error;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use parking_lot::Mutex;

use super::FAILED;
use super::delivery::{die_if_aborted, make_abortable, set_handler};
use crate::base::error::Error;

/// The exit status after a signal. A shell shows the same number for a command that has died of SIGINT.
pub(super) const INTERRUPTED: i32 = 130;

/// The last state that a waiting command observed. The error message of `--timeout` includes it.
static LAST_SEEN: Mutex<String> = Mutex::new(String::new());

/// True once `--timeout` no longer applies. The lock is held while the timer ends the process.
static IS_TIMEOUT_CANCELLED: Mutex<bool> = Mutex::new(false);

/// The cleanup that must run before the process exits. The lock is held while the cleanup runs, so that another
/// thread cannot end the process in the middle of it.
static UNDO: Mutex<Option<Box<dyn FnOnce() + Send>>> = Mutex::new(None);

/// A guard that runs the cleanup registered with [`undo_at_end`] when it is dropped.
#[must_use]
pub struct Undo(());

impl Drop for Undo {
    fn drop(&mut self) {
        undo();
    }
}

/// Registers `undo` as the cleanup of this process. It runs at most once: when the returned guard is dropped,
/// or earlier if a signal or `--timeout` makes the process exit. After Ctrl-C, the process then dies of SIGINT.
pub fn undo_at_end(undo: impl FnOnce() + Send + 'static) -> Undo {
    *UNDO.lock() = Some(Box::new(undo));
    abort_on_signals();
    Undo(())
}

/// A guard that cancels the cleanup registered with [`undo_if_interrupted`] when it is dropped.
#[must_use]
pub(crate) struct Interruptible(());

impl Drop for Interruptible {
    fn drop(&mut self) {
        UNDO.lock().take();
    }
}

/// Logs the progress that `how_far` describes if a signal or `--timeout` makes the process exit while the
/// returned guard is alive. Replaces any cleanup that was registered with [`undo_at_end`].
pub(crate) fn say_if_interrupted(
    how_far: impl FnOnce() -> String + Send + 'static,
) -> Interruptible {
    let guard = undo_if_interrupted(|| error!("interrupted; {}", how_far()));
    abort_on_signals();
    guard
}

/// Runs `undo` if the process exits early while the returned guard is alive. Installs no signal handler.
pub(crate) fn undo_if_interrupted(undo: impl FnOnce() + Send + 'static) -> Interruptible {
    *UNDO.lock() = Some(Box::new(undo));
    Interruptible(())
}

fn abort_on_signals() {
    make_abortable();
    set_handler(|| end(INTERRUPTED));
}

fn undo() {
    let mut registered = UNDO.lock();
    if let Some(undo) = registered.take() {
        undo();
    }
}

/// Runs the cleanup, flushes the log and exits with `status`. Dies of SIGINT instead if Ctrl-C has aborted the
/// command.
pub(super) fn end(status: i32) -> ! {
    let mut registered = UNDO.lock();
    match registered.take() {
        // The lock is kept, so that a thread that drops its guard cannot go on to exit with another status.
        Some(undo) => undo(),
        // Simulated nodes share this lock, and would never release it.
        None => drop(registered),
    }
    super::log::flush();
    die_if_aborted();
    crate::sys::process::exit(status)
}

/// Records the state that a waiting command has just observed. If `--timeout` expires, the error message
/// includes this state.
pub fn keeps_waiting(seen: impl Display) {
    *LAST_SEEN.lock() = seen.to_string();
}

/// Makes the process exit with [`FAILED`] if it is still running after `time`. Later calls have no effect.
///
/// # Errors
/// [`Error::Io`] if no thread can be started.
pub(super) fn exit_after(time: Duration) -> Result<(), Error> {
    static IS_STARTED: AtomicBool = AtomicBool::new(false);
    if IS_STARTED.swap(true, Relaxed) {
        return Ok(());
    }
    let exit = move || {
        thread::sleep(time);
        let is_cancelled = IS_TIMEOUT_CANCELLED.lock();
        if *is_cancelled {
            return;
        }
        match LAST_SEEN.lock().as_str() {
            "" => error!("timed out after {time:?}"),
            seen => error!("timed out after {time:?}: {seen}"),
        }
        end(i32::from(FAILED));
    };
    let watch = thread::Builder::new().name("timeout".into()).spawn(exit);
    watch.map(drop).map_err(Error::Io)
}

/// Lets the process run beyond its `--timeout`. Does not return if that time has already passed.
pub(crate) fn cancel_timeout() {
    *IS_TIMEOUT_CANCELLED.lock() = true;
}

/// Makes the process exit with status 0 as soon as the reader of stdout goes away, even if the process has
/// nothing to write at that moment.
///
/// # Errors
/// [`Error::Io`] if no thread can be started.
pub(crate) fn end_with_reader() -> Result<(), Error> {
    let wait = || {
        let stdout = std::io::stdout();
        // `poll` always reports errors and hang-ups, so no event needs to be requested.
        let mut polled = [PollFd::new(stdout.as_fd(), PollFlags::empty())];
        while poll(&mut polled, PollTimeout::NONE) == Err(Errno::EINTR) {}
        let closed = PollFlags::POLLERR | PollFlags::POLLHUP;
        if polled[0]
            .revents()
            .is_some_and(|events| events.intersects(closed))
        {
            end(0);
        }
    };
    let watch = thread::Builder::new().name("reader".into()).spawn(wait);
    watch.map(drop).map_err(Error::Io)
}
