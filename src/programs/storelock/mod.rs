//! `storelock`: takes a lock, runs a command, and stops that command before the lock can expire.
//!
//! The command and all processes that it starts are the *job*. Three processes stand above it:
//!
//! ```text
//! storelock              front       the process that the caller has started, signals and waits for
//! └─ lock-supervisor     supervisor  holds the lock and signals the job
//!    └─ lock-launcher    launcher    starts the command, and sees the signals for the whole process group
//!       └─ COMMAND
//! ```
//!
//! The job stays in the caller's process group and keeps its terminal, as it does under `flock`. Only the supervisor
//! moves to a session of its own, where no signal for the job stops or kills it. If the front or the launcher is
//! killed, the supervisor kills the job and then releases the lock. If the supervisor is killed, the front kills the
//! job, and the lock expires.
//!
//! All three processes block their signals instead of handling them, so the command inherits the caller's
//! dispositions. They are forked before any thread exists.

mod front;
pub(super) mod inheritance;
mod job;
mod launcher;
pub(super) mod link;
pub(super) mod processes;
pub(super) mod signals;
mod supervisor;

use std::ffi::OsString;
use std::io;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use nix::sys::signal::SigSet;
use nix::unistd::Pid;

use self::inheritance::Inheritance;
use self::link::Forked;
use crate::programs::cli::{self, ClientOptions};

const AFTER_HELP: &str = concat!(
    "Example: to run a nightly job on only one of several hosts at a time, run this on each host:\n  \
    storelock --no-wait lock:backup -- ./backup.sh\n\n\
    Signals: SIGTERM and SIGINT are passed on to the command and to the processes that it has started. The lock is \
    then released once all of them have exited. Other signals, such as SIGHUP and SIGUSR1, go only to the command. A \
    job that is stopped, for example by Ctrl-Z, keeps its lock.\n\n",
    cli::client_statuses!(
        "the status of the command",
        "; 5 if somebody else holds the lock (with --no-wait or --wait); 6 if the lock was lost",
        "; 126 if the command cannot be run; 127 if it was not found; 128 plus the number of the signal that killed \
         the command"
    )
);

/// Take a lock, run a command, and release the lock when the command exits
///
/// The lock is renewed while the command runs. If the renewals fail, the command gets SIGTERM and then SIGKILL,
/// both before anybody else can take the lock. The variable THRIFTY_LOCK_TOKEN gives the command a fencing token,
/// which is larger than the token of every earlier holder.
#[derive(Parser)]
#[command(name = "storelock", version, disable_help_flag = true, after_help = AFTER_HELP)]
#[command(mut_arg("timeout", |timeout| timeout.help(
    "Give up unless the command starts in time [default: no limit]"
).long_help(
    "Give up and exit with status 4 if the command has not started after this many seconds [default: no limit]"
)))]
struct Options {
    /// Exit with status 5 if the lock is busy
    #[arg(short, long, conflicts_with = "wait")]
    no_wait: bool,

    /// Wait at most this long, such as 10s or 5m
    ///
    /// storelock exits with status 5 if somebody else still holds the lock then.
    #[arg(short, long, value_name = "TIME", value_parser = cli::duration)]
    wait: Option<Duration>,

    /// Exit status for a busy lock, instead of 5
    ///
    /// With 0, nothing is printed about the holder, unless stderr is a terminal.
    #[arg(
        short = 'E',
        long,
        value_name = "STATUS",
        default_value = "5",
        hide_default_value = true
    )]
    conflict_exit_code: u8,

    /// Free the lock this long after a crash
    ///
    /// This applies if the host dies, and can be from 1s to 1d. With a shorter time, a shorter outage of the cluster
    /// stops the command. The command has a sixth of this time between SIGTERM and SIGKILL.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = cli::lock_ttl)]
    ttl: Duration,

    /// Name of the lock, which is the key that stores it
    name: OsString,

    /// Command to run, with its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,

    #[command(flatten)]
    client: ClientOptions,
}

/// Runs the command and returns its exit status.
pub fn main() -> ExitCode {
    run_processes().unwrap_or_else(|error| {
        // Only the supervisor has a logger.
        eprintln!("cannot run the command: {error}");
        ExitCode::from(cli::FAILED)
    })
}

/// Forks twice, and returns in each of the three processes when its work is done.
fn run_processes() -> io::Result<ExitCode> {
    let inheritance = Inheritance::record()?;
    SigSet::all().thread_block()?;
    fork::ensure_waitable_children()?;
    let strangers = processes::children(Pid::this());
    let front = match link::fork()? {
        Forked::Parent(supervisor) => return front::run(supervisor, &strangers),
        Forked::Child(front) => front,
    };
    match link::fork()? {
        Forked::Parent(launcher) => supervisor::run(front, launcher, inheritance.fatal_signals()),
        Forked::Child(supervisor) => {
            drop(front);
            launcher::run(supervisor, &inheritance)
        }
    }
}
