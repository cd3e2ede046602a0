//! `Inheritance`: gives a command the signal settings and streams with which this process was started.

use std::ffi::OsString;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use nix::sys::signal::{SigSet, Signal};

use super::signals;
use crate::programs::cli;

static WAS_SIGPIPE_IGNORED: AtomicBool = AtomicBool::new(false);

ctor::declarative::ctor! {
    /// Runs before the standard library starts to ignore SIGPIPE.
    #[ctor(unsafe)]
    fn look() {
        WAS_SIGPIPE_IGNORED.store(
            cli::own_signals("SigIgn:").contains(Signal::SIGPIPE),
            Relaxed,
        );
    }
}

pub struct Inheritance {
    blocked: SigSet,
    ignored: SigSet,
}

impl Inheritance {
    pub fn record() -> io::Result<Inheritance> {
        Ok(Inheritance {
            blocked: SigSet::thread_get_mask()?,
            ignored: cli::own_signals("SigIgn:"),
        })
    }

    /// Returns the signals that end a process which has these settings and no handlers.
    pub fn fatal_signals(&self) -> SigSet {
        let has_no_effect = self.blocked | self.ignored;
        Signal::iterator()
            .filter(|signal| {
                signals::is_fatal_by_default(*signal) && !has_no_effect.contains(*signal)
            })
            .collect()
    }

    /// Replaces this process with the command `words`, which finds `token` in `variable`. Returns only if that fails.
    pub fn execute(&self, words: &[OsString], variable: &str, token: i64) -> io::Error {
        cli::keep_streams_closed();
        // This call only fails for an unknown operation.
        let _ = self.blocked.thread_set_mask();
        let Err(error) = replace_process(words, variable, token);
        error
    }
}

/// Avoids the standard library's `exec`, which would always give SIGPIPE its default action.
#[cfg(target_os = "linux")]
fn replace_process(words: &[OsString], variable: &str, token: i64) -> io::Result<!> {
    use std::ffi::CString;
    use std::os::unix::ffi::OsStrExt;

    if !WAS_SIGPIPE_IGNORED.load(Relaxed) {
        // A signal that has a handler gets its default action in the new program.
        signal_hook::flag::register(signal_hook::consts::SIGPIPE, std::sync::Arc::default())?;
    }
    let mut variables = vec![CString::new(format!("{variable}={token}"))?];
    for (name, value) in std::env::vars_os().filter(|(name, _)| name != variable) {
        variables.push(CString::new(
            [name.as_bytes(), value.as_bytes()].join(&b'='),
        )?);
    }
    let words = words.iter().map(|word| CString::new(word.as_bytes()));
    let words: Vec<CString> = words.collect::<Result<_, _>>()?;
    nix::unistd::execvpe(&words[0], &words, &variables).map_err(io::Error::from)
}

#[cfg(not(target_os = "linux"))]
fn replace_process(words: &[OsString], variable: &str, token: i64) -> io::Result<!> {
    use std::os::unix::process::CommandExt;

    let mut command = std::process::Command::new(&words[0]);
    Err(command
        .args(&words[1..])
        .env(variable, token.to_string())
        .exec())
}
