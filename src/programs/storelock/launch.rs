//! Starts the command in such a way that it dies with `storelock`, which can no longer stop it then.
//!
//! On Linux, a process can ask for a signal at the death of its parent. It has to ask by itself, and safe Rust
//! cannot run code between `fork` and `exec`. So the child first runs `storelock` again under a special name,
//! makes the request, and then replaces itself with the command.

use std::env;
use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::process::{CommandExt, parent_id};
use std::path::Path;
use std::process::{self, Command, ExitCode};

/// The name under which the child runs `storelock`. Its arguments are the parent's id and the command.
const CHILD_NAME: &str = "storelock (starting the command)";

/// This path leads to the running executable even after an upgrade has replaced the file.
const OWN_EXECUTABLE: &str = "/proc/self/exe";

/// Returns a process builder for `words`, which must not be empty. Spawn it from the main thread, because the
/// signal is sent when the spawning thread exits.
pub fn command(words: &[OsString]) -> Command {
    if !Path::new(OWN_EXECUTABLE).exists() {
        return directly(words);
    }
    let mut command = Command::new(OWN_EXECUTABLE);
    command
        .arg0(CHILD_NAME)
        .arg(process::id().to_string())
        .args(words);
    command
}

/// If this process is the child, replaces it with the command, and returns an exit status only if that fails.
/// Returns `None` in any other process.
pub fn continue_in_child() -> Option<ExitCode> {
    let arguments = Vec::from_iter(env::args_os());
    let [name, parent, words @ ..] = &arguments[..] else {
        return None;
    };
    if name != CHILD_NAME || words.is_empty() {
        return None;
    }
    // This call only fails for an unknown signal.
    #[cfg(target_os = "linux")]
    let _ = nix::sys::prctl::set_pdeathsig(nix::sys::signal::Signal::SIGKILL);
    // No signal comes for a parent that has died before the request.
    if *parent != *parent_id().to_string() {
        return Some(ExitCode::FAILURE);
    }
    Some(report_failure(&words[0], &directly(words).exec()))
}

/// Says that `program` could not be started, and returns the status that a shell would.
pub fn report_failure(program: &OsStr, error: &io::Error) -> ExitCode {
    // The child has no logger.
    eprintln!("cannot run {}: {error}", program.display());
    match error.kind() {
        io::ErrorKind::NotFound => ExitCode::from(127),
        _ => ExitCode::from(126),
    }
}

fn directly(words: &[OsString]) -> Command {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]);
    command
}
