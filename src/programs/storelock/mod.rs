//! `storelock`: takes a lock, runs a command, and stops that command before the lock can expire.

mod job;
mod launch;

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use log::error;
use nix::sys::signal::Signal;

use self::job::{Exit, Job};
use crate::client::{Lock, RingClient};
use crate::programs::cli::{self, ClientOptions};
use crate::protocol::placement::Key;
use crate::sys::Instant;

/// The exit status if the lock was lost while the command ran.
const LOST: u8 = 6;

/// The longest time between two checks of the lock.
const TICK: Duration = Duration::from_millis(50);

/// The command gets SIGTERM when only this part of the time to live is left.
const GRACE_DIVISOR: u32 = 6;

const AFTER_HELP: &str = concat!(
    "Example: to run a nightly job on only one of several hosts at a time, run this on each host:\n  \
    storelock --no-wait lock:backup -- ./backup.sh\n\n\
    Signals: SIGINT (Ctrl-C), SIGTERM and SIGHUP are passed on to the command and to the processes that it has \
    started. The lock is then released once all of them have exited.\n\n",
    cli::client_statuses!(
        "the status of the command",
        "; 5 if somebody else holds the lock (with --no-wait or --wait); 6 if the lock was lost; 126 if the \
         command cannot be run; 127 if it was not found; 128 plus the number of the signal that killed the \
         command"
    )
);

/// Take a lock, run a command, and release the lock when the command exits
///
/// The lock is renewed while the command runs. If the renewals fail, the command gets SIGTERM and then SIGKILL,
/// both before anybody else can take the lock. The variable THRIFTY_LOCK_TOKEN gives the command a fencing token,
/// which is larger than the token of every earlier holder.
///
/// Run the cluster with `--on-split stop`. Otherwise a network partition can give a lock two holders.
#[derive(Parser)]
#[command(name = "storelock", version, disable_help_flag = true, after_help = AFTER_HELP)]
#[command(mut_arg("timeout", |timeout| timeout.help(
    "Give up and exit with status 4 if the command has not started after this many seconds [default: no limit]"
)))]
struct Options {
    /// Exit with status 5 instead of waiting if somebody else holds the lock
    #[arg(short, long, conflicts_with = "wait")]
    no_wait: bool,

    /// Exit with status 5 if somebody else still holds the lock after this time, for example 10s or 5m
    #[arg(short, long, value_name = "TIME", value_parser = cli::duration)]
    wait: Option<Duration>,

    /// Exit with this status instead of 5 if somebody else holds the lock
    #[arg(
        short = 'E',
        long,
        value_name = "STATUS",
        default_value = "5",
        hide_default_value = true
    )]
    conflict_exit_code: u8,

    /// Time after which the lock becomes free if this host dies, from 1s to 1d
    ///
    /// With a shorter time, a shorter outage of the cluster stops the command. The command has a sixth of this
    /// time between SIGTERM and SIGKILL.
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = ttl)]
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
    if let Some(status) = launch::continue_in_child() {
        return status;
    }
    super::run(|options: Options| {
        let (store, name) = (options.client.ring()?, options.name.as_bytes());
        let timeout = match options.wait {
            Some(time) => time,
            None if options.no_wait => Duration::ZERO,
            None => Duration::MAX,
        };
        cli::keeps_waiting(format!("still waiting for the lock {}", Key::new(name)));
        let Some(lock) = store.try_lock(name, options.ttl, timeout)? else {
            report_holder(&store, name);
            return Ok(ExitCode::from(options.conflict_exit_code));
        };
        // The timer would end this process and leave the command without a lock.
        cli::cancel_timeout();
        let mut job = match Job::start(&options.command, lock.token()) {
            Ok(job) => job,
            Err(e) => return Ok(launch::report_failure(&options.command[0], &e)),
        };
        let exit = supervise(&mut job, &lock, options.ttl / GRACE_DIVISOR);
        let was_held = lock.release();
        Ok(match exit {
            Some(exit) if was_held => status_of(exit),
            Some(_) => {
                error!(
                    "the lock {} was lost before the command exited",
                    Key::new(name)
                );
                ExitCode::from(LOST)
            }
            None => ExitCode::from(LOST),
        })
    })
}

/// Waits for the job to end, and returns how its command has exited. If the lock has less than `grace` left, it
/// stops the job instead and returns `None`.
fn supervise(job: &mut Job, lock: &Lock, grace: Duration) -> Option<Exit> {
    while lock.time_left() > grace {
        if let Some(exit) = job.wait(TICK) {
            return Some(exit);
        }
    }
    let left = lock.time_left();
    let kill_at = Instant::now() + left.saturating_sub(TICK);
    job.signal(Signal::SIGTERM);
    if left.is_zero() {
        error!("killing the command, because the lock has expired or was deleted");
    } else {
        error!(
            "stopping the command, because the lock cannot be renewed; check the cluster with storestatus"
        );
    }
    loop {
        // Repeat the signal, because a process may have forked just as it was killed.
        if Instant::now() >= kill_at || !lock.is_held() {
            job.signal(Signal::SIGKILL);
        }
        if job.wait(TICK).is_some() {
            return None;
        }
    }
}

fn status_of(exit: Exit) -> ExitCode {
    match exit {
        Exit::Status(status) => ExitCode::from(status),
        Exit::Killed(signal) => {
            if signal == Signal::SIGINT {
                cli::make_abortable();
            }
            ExitCode::from(128 + signal as u8)
        }
    }
}

fn report_holder(store: &RingClient, name: &[u8]) {
    let value = store.get(name).ok().flatten();
    let holder = value
        .as_deref()
        .filter(|value| value.starts_with(b"process "));
    let holder = Key::new(holder.unwrap_or(b"somebody else"));
    error!("the lock {} is held by {holder}", Key::new(name));
}

fn ttl(text: &str) -> Result<Duration, String> {
    let ttl = cli::duration(text)?;
    Lock::check_ttl(ttl).map(|()| ttl)
}
