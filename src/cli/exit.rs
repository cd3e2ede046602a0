//! Ends of a program before its body does: by `--timeout`, by a signal, or with its reader.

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
use crate::error::Error;

/// The exit status of a program that a signal has ended, whichever it was: that of SIGINT.
pub(super) const INTERRUPTED: i32 = 130;

/// What a program that waits has seen last, for the message of `--timeout`.
static LAST_SEEN: Mutex<String> = Mutex::new(String::new());

/// What the program must not leave behind.
static UNDO: Mutex<Option<Box<dyn FnOnce() + Send>>> = Mutex::new(None);

/// What is done at a signal. Held while it is done.
static ON_SIGNAL: Mutex<Option<Box<dyn FnMut() + Send>>> = Mutex::new(None);

/// Undoes what [`undo_at_end`] was given, when it is dropped.
#[must_use]
pub struct Undo(());

impl Drop for Undo {
    fn drop(&mut self) {
        undo();
    }
}

/// Calls `undo` when the result is dropped, or when a signal or `--timeout` ends the program before.
/// Called once at most.
pub fn undo_at_end(undo: impl FnOnce() + Send + 'static) -> Undo {
    *UNDO.lock() = Some(Box::new(undo));
    set_handler(|| end(INTERRUPTED));
    Undo(())
}

/// Ends what [`say_if_interrupted`] began, when it is dropped.
#[must_use]
pub(crate) struct Interruptible(());

impl Drop for Interruptible {
    fn drop(&mut self) {
        UNDO.lock().take();
    }
}

/// Logs how far the program came if a signal or `--timeout` ends it before the result is dropped. Takes the
/// place of [`undo_at_end`].
pub(crate) fn say_if_interrupted(
    how_far: impl FnOnce() -> String + Send + 'static,
) -> Interruptible {
    *UNDO.lock() = Some(Box::new(|| error!("interrupted; {}", how_far())));
    set_handler(|| end(INTERRUPTED));
    Interruptible(())
}

fn undo() {
    let undo = UNDO.lock().take();
    undo.into_iter().for_each(|undo| undo());
}

/// Ends this process, in good order.
pub(super) fn end(status: i32) -> ! {
    undo();
    super::log::flush();
    crate::sys::process::exit(status)
}

/// A program waits, and this is what it sees: if `--timeout` ends it, its message says that too.
pub fn keeps_waiting(seen: impl Display) {
    *LAST_SEEN.lock() = seen.to_string();
}

/// Ends this process with [`FAILED`] if it still runs after `time`. Only the first call counts.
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
        match LAST_SEEN.lock().as_str() {
            "" => error!("not done after {time:?}"),
            seen => error!("not done after {time:?}: {seen}"),
        }
        end(i32::from(FAILED));
    };
    let watch = thread::Builder::new().name("timeout".into()).spawn(exit);
    watch.map(drop).map_err(Error::Io)
}

/// Ends this process with status 0 when nobody reads stdout any more, also while it has nothing to write.
///
/// # Errors
/// [`Error::Io`] if no thread can be started.
pub(crate) fn end_with_reader() -> Result<(), Error> {
    let wait = || {
        let stdout = std::io::stdout();
        // An error and a hang-up are reported without being asked for.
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

/// From now on calls this, and nothing else, at SIGINT (ctrl-C), SIGTERM and SIGHUP.
pub(super) fn set_handler(on_signal: impl FnMut() + Send + 'static) {
    #[cfg(feature = "testing")]
    if let Some(kernel) = crate::sys::simulated::kernel::KERNEL.get() {
        return kernel.set_signal_handler(Box::new(on_signal));
    }
    let before = ON_SIGNAL.lock().replace(Box::new(on_signal));
    let call = || {
        ON_SIGNAL
            .lock()
            .iter_mut()
            .for_each(|on_signal| on_signal())
    };
    if before.is_none()
        && let Err(e) = ctrlc::set_handler(call)
    {
        error!("signals end this process at once: {e}");
    }
}
