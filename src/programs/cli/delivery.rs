//! Delivers SIGINT (Ctrl-C), SIGTERM and SIGHUP to a handler, and passes Ctrl-C on to the shell at the end.
//!
//! Ctrl-C signals a script's shell as well as the command that it is running. Bash then waits for the command, and
//! stops the script only if the command *died of* SIGINT. It takes any exit status, even 130, to mean that the
//! command has dealt with Ctrl-C, and it runs the next line. A command that handles SIGINT in order to clean up
//! must therefore raise the signal again afterwards.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use log::error;
use parking_lot::Mutex;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::flag::register_usize;
use signal_hook::low_level::emulate_default_handler;

use crate::sys::{Instant, thread};

const HANDLED: [i32; 3] = [SIGINT, SIGTERM, SIGHUP];

/// How long a handler waits for its signal to be recorded. A signal that arrives during the setup never is.
const RECORD_TIMEOUT: Duration = Duration::from_millis(500);

/// The current signal handler. The lock is held while the handler runs.
static ON_SIGNAL: Mutex<Option<Box<dyn FnMut() + Send>>> = Mutex::new(None);

/// The number of the most recent signal, or 0 if none has arrived.
static LAST_SIGNAL: LazyLock<Arc<AtomicUsize>> = LazyLock::new(Arc::default);

/// True if Ctrl-C aborts this command. It is false if Ctrl-C is the regular way to end it, as it is for a node.
static IS_ABORTABLE: AtomicBool = AtomicBool::new(false);

/// Installs `on_signal` as the handler of SIGINT (Ctrl-C), SIGTERM and SIGHUP. Replaces the previous handler.
pub(super) fn set_handler(on_signal: impl FnMut() + Send + 'static) {
    #[cfg(feature = "testing")]
    if let Some(kernel) = crate::sys::simulated::kernel::KERNEL.get() {
        return kernel.set_signal_handler(Box::new(on_signal));
    }
    let before = ON_SIGNAL.lock().replace(Box::new(on_signal));
    if before.is_none()
        && let Err(e) = start_delivery()
    {
        error!(
            "cannot install a signal handler, so a signal will kill this process without cleanup: {e}"
        );
    }
}

fn start_delivery() -> io::Result<()> {
    ctrlc::set_handler(deliver).map_err(io::Error::other)?;
    // `ctrlc` does not say which signal has arrived, so a second handler records that. It also records it at
    // once, because the main thread may finish before `deliver` has run. In `sort FILE | storeload`, Ctrl-C also
    // kills `sort`, and `storeload` sees a normal end of its input.
    for signal in HANDLED {
        register_usize(signal, LAST_SIGNAL.clone(), signal as usize)?;
    }
    Ok(())
}

/// Runs the current handler on the thread of `ctrlc`.
fn deliver() {
    // This thread is woken just before the signal is recorded, and may get to run first.
    let deadline = Instant::now() + RECORD_TIMEOUT;
    while LAST_SIGNAL.load(SeqCst) == 0 && Instant::now() < deadline {
        thread::sleep(Duration::from_millis(1));
    }
    if let Some(on_signal) = ON_SIGNAL.lock().as_mut() {
        on_signal();
    }
}

/// Declares that Ctrl-C aborts this command, which makes [`die_if_aborted`] take effect.
pub(super) fn make_abortable() {
    IS_ABORTABLE.store(true, SeqCst);
}

/// Kills this process with SIGINT if Ctrl-C has aborted the command. Call it last, after all cleanup.
pub(super) fn die_if_aborted() {
    let is_aborted = IS_ABORTABLE.load(SeqCst) && LAST_SIGNAL.load(SeqCst) == SIGINT as usize;
    // The kernel does not let process 1 of a container die of its own signal, so that process has to exit.
    if is_aborted && std::process::id() != 1 {
        // This call only fails for an unknown signal.
        let _ = emulate_default_handler(SIGINT);
    }
}
