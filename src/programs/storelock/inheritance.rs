//! `Inheritance`: gives a command the signal settings, variables and streams with which this process was started.

use std::ffi::{CString, OsString};
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::{env, io};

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
    /// Each as `NAME=VALUE`. Collecting them after each fork would take longer than the fork.
    variables: Vec<CString>,
}

impl Inheritance {
    pub fn record() -> io::Result<Inheritance> {
        let variable = |(name, value): (OsString, OsString)| {
            CString::new([name.as_bytes(), value.as_bytes()].join(&b'='))
        };
        Ok(Inheritance {
            variables: env::vars_os().map(variable).collect::<Result<_, _>>()?,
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
        let Err(error) = replace_process(words, &self.variables, variable, token);
        error
    }
}

/// Avoids the standard library's `exec`, which would always give SIGPIPE its default action.
#[cfg(target_os = "linux")]
fn replace_process(
    words: &[OsString],
    inherited: &[CString],
    variable: &str,
    token: i64,
) -> io::Result<!> {
    if !WAS_SIGPIPE_IGNORED.load(Relaxed) {
        // A signal that has a handler gets its default action in the new program.
        signal_hook::flag::register(signal_hook::consts::SIGPIPE, std::sync::Arc::default())?;
    }
    let own = CString::new(format!("{variable}={token}"))?;
    let is_other = |other: &&CString| {
        !other
            .as_bytes()
            .starts_with(&own.as_bytes()[..=variable.len()])
    };
    let variables = Vec::from_iter(inherited.iter().filter(is_other).chain([&own]));
    let words = words.iter().map(|word| CString::new(word.as_bytes()));
    let words: Vec<CString> = words.collect::<Result<_, _>>()?;
    nix::unistd::execvpe(&words[0], &words, &variables).map_err(io::Error::from)
}

#[cfg(not(target_os = "linux"))]
fn replace_process(words: &[OsString], _: &[CString], variable: &str, token: i64) -> io::Result<!> {
    use std::os::unix::process::CommandExt;

    let mut command = std::process::Command::new(&words[0]);
    Err(command
        .args(&words[1..])
        .env(variable, token.to_string())
        .exec())
}
