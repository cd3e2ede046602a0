//! The supervisor: takes the lock, has the job started, and ends the job before the lock can expire.

use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::sync::{Arc, OnceLock, mpsc};
use std::thread;
use std::time::Duration;

use log::{debug, error};
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use super::job::Job;
use super::link::{Exit, Link, Message, wait_readable};
use super::{Options, processes};
use crate::base::error::Error;
use crate::client::{Claim, Lock, RingClient};
use crate::programs::cli;
use crate::protocol::placement::Key;
use crate::sys::Instant;

/// How `storelock` ends if the lock was lost while the command ran.
const LOST: Exit = Exit::Status(6);

/// The longest time between two checks of the lock.
const TICK: Duration = Duration::from_millis(50);

/// The command gets SIGTERM when only this part of the time to live is left.
const GRACE_DIVISOR: u32 = 6;

/// How long a waiter that gives up tries to delete a key that it has just written.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(1);

pub fn run(front: Link, launcher: Link, fatal_signals: SigSet) -> io::Result<ExitCode> {
    // Ctrl-Z must stop a waiter, which would otherwise take the lock for a job that cannot run.
    (Signal::SIGTSTP | Signal::SIGTTIN | Signal::SIGTTOU).thread_unblock()?;
    processes::signal_at_death_of_parent(Signal::SIGCONT);
    let supervisor = Supervisor {
        front,
        launcher,
        fatal_signals,
    };
    Ok(cli::run(true, |options: Options| {
        processes::set_title(processes::SUPERVISOR_TITLE);
        let exit = supervisor.run(&Arc::new(options))?;
        supervisor.dismiss_launcher();
        supervisor.front.send(Message::Ended(exit));
        Ok(())
    }))
}

struct Supervisor {
    front: Link,
    launcher: Link,
    fatal_signals: SigSet,
}

/// The result of waiting for the lock.
enum Waited {
    Taken(Lock),
    GaveUp(Exit),
}

/// The claim that another thread is trying to take the lock with, once that thread has reached the cluster.
type SharedClaim = Arc<OnceLock<Arc<Claim>>>;

impl Supervisor {
    fn run(&self, options: &Arc<Options>) -> Result<Exit, Error> {
        let claim = SharedClaim::default();
        let timed_out = claim.clone();
        let _undo = cli::undo_if_interrupted(move || cancel(&timed_out));
        let waited = self.wait_for_lock(options, claim.clone());
        // The timer would end this process and leave the command without a lock.
        cli::cancel_timeout();
        if !matches!(waited, Ok(Waited::Taken(_))) {
            cancel(&claim);
        }
        let lock = match waited? {
            Waited::Taken(lock) => lock,
            Waited::GaveUp(exit) => return Ok(exit),
        };
        debug!(
            "running {:?} with the token {}",
            options.command,
            lock.token()
        );
        let job =
            Job::prepare(&self.front, &self.launcher, self.fatal_signals).map_err(Error::Io)?;
        let exit = supervise(job, &lock, options.ttl / GRACE_DIVISOR);
        let was_held = lock.release();
        Ok(match exit {
            None => LOST,
            Some(_) if !was_held => {
                error!(
                    "the lock {} was lost before the command exited",
                    Key::new(options.name.as_bytes())
                );
                LOST
            }
            Some(exit) if exit == Exit::Killed(Signal::SIGINT as u8) => exit,
            Some(exit) => Exit::Status(exit.status()),
        })
    }

    /// Waits until another thread has taken the lock or failed, or until a signal ends the front.
    fn wait_for_lock(&self, options: &Arc<Options>, claim: SharedClaim) -> Result<Waited, Error> {
        let (done, closed_when_done) = io::pipe().map_err(Error::Io)?;
        let (options, front) = (options.clone(), self.front.process);
        let taker = thread::Builder::new().spawn(move || {
            let _pipe = closed_when_done;
            take(&options, front, &claim)
        });
        let taker = taker.map_err(Error::Io)?;
        let signal = loop {
            match wait_readable([self.front.as_fd(), done.as_fd()], Duration::MAX) {
                [true, _] => match self.front.receive() {
                    Some(Message::Signalled(signal)) if self.fatal_signals.contains(signal) => {
                        break signal;
                    }
                    Some(_) => (),
                    None => break Signal::SIGKILL,
                },
                [_, true] => return taker.join().expect("taking a lock does not panic"),
                _ => (),
            }
        };
        Ok(Waited::GaveUp(Exit::Killed(signal as u8)))
    }

    /// Ends the launcher if it has never started the command, or if it is the parent of a daemon.
    fn dismiss_launcher(&self) {
        let launcher = self.launcher.process;
        if waitpid(launcher, Some(WaitPidFlag::WNOHANG)) == Ok(WaitStatus::StillAlive) {
            let _ = kill(launcher, Signal::SIGKILL);
            let _ = waitpid(launcher, None);
        }
    }
}

/// Takes the lock in the name of the front, which is the process that users know.
fn take(options: &Options, front: Pid, shared: &SharedClaim) -> Result<Waited, Error> {
    let (store, name) = (options.client.ring()?, options.name.as_bytes());
    let timeout = match options.wait {
        Some(time) => time,
        None if options.no_wait => Duration::ZERO,
        None => Duration::MAX,
    };
    cli::keeps_waiting(format!("still waiting for the lock {}", Key::new(name)));
    let claim = Claim::new(&store, name, options.ttl, front.as_raw() as u32)?;
    shared.get_or_init(|| claim.clone());
    // cron mails whatever a command prints.
    let is_quiet = options.conflict_exit_code == 0 && !io::stderr().is_terminal();
    if let Some(lock) = Lock::take(claim.clone(), timeout)? {
        return Ok(Waited::Taken(lock));
    }
    if !is_quiet && !claim.is_cancelled() {
        report_holder(&store, name);
    }
    Ok(Waited::GaveUp(Exit::Status(options.conflict_exit_code)))
}

/// Makes sure that this process does not exit with a lock that it has taken at the last moment.
fn cancel(claim: &SharedClaim) {
    if let Some(claim) = claim.get().cloned() {
        let (done, on_done) = mpsc::channel();
        let _ = thread::Builder::new().spawn(move || {
            claim.cancel();
            done.send(())
        });
        let _ = on_done.recv_timeout(CANCEL_TIMEOUT);
    }
}

/// Runs the job, and returns how its command has exited. If the lock has less than `grace` left, it ends the job
/// instead and returns `None`.
fn supervise(mut job: Job<'_>, lock: &Lock, grace: Duration) -> Option<Exit> {
    // Until the job was prepared, this process could be stopped.
    if lock.time_left() > grace {
        job.start(lock.token());
    }
    while lock.time_left() > grace {
        if let Some(exit) = job.wait(TICK) {
            return Some(exit);
        }
    }
    let left = lock.time_left();
    let kill_at = Instant::now() + left.saturating_sub(TICK);
    if left.is_zero() {
        error!("killing the command, because the lock has expired or was deleted");
    } else {
        job.terminate();
        error!(
            "stopping the command, because the lock cannot be renewed; check the cluster with storestatus"
        );
    }
    while Instant::now() < kill_at && lock.is_held() && job.wait(TICK).is_none() {}
    // Dropping the job kills what is left of it.
    None
}

fn report_holder(store: &RingClient, name: &[u8]) {
    let value = store.get(name).ok().flatten();
    let holder = value
        .as_deref()
        .filter(|value| value.starts_with(b"process "));
    let holder = Key::new(holder.unwrap_or(b"somebody else"));
    error!("the lock {} is held by {holder}", Key::new(name));
}
