//! `Job`: the command of `storelock`, together with all processes that it starts.
//!
//! The job stays in the process group of `storelock`, so that it can use the terminal, and so that Ctrl-Z stops
//! both. Its processes are therefore found by their ancestry, in `/proc`. Without `/proc`, the job consists of the
//! command alone.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use log::warn;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitStatus, wait};
use nix::unistd::{Pid, getpgrp, tcgetpgrp};

use super::launch;
use crate::programs::cli::{self, Signals};
use crate::sys::Instant;

/// How long processes may outlive a command that was told to stop, before the user hears of them.
const STRAGGLER_TIME: Duration = Duration::from_secs(1);

/// How the command has ended.
#[derive(Clone, Copy)]
pub enum Exit {
    Status(u8),
    Killed(Signal),
}

enum Event {
    Signalled,
    Exited(Exit),
}

pub struct Job {
    command: Pid,
    /// How and when the command has ended.
    exit: Option<(Exit, Instant)>,
    /// True once the user has been told that other processes have outlived the command.
    has_stragglers: bool,
    /// The children that this process had before the command, such as the reader in `storelock … > >(tee log)`.
    strangers: Vec<Pid>,
    /// True once the job has been told to stop. It then ends only with its last process, because a script that
    /// dies of a signal leaves its current step running. Otherwise it ends with the command, which may have
    /// started a daemon on purpose.
    is_stopping: bool,
    signals: Signals,
    events: Receiver<Event>,
}

impl Job {
    /// Starts the command `words` with the fencing token `token`.
    pub fn start(words: &[OsString], token: i64) -> io::Result<Job> {
        // Adopt the processes whose parents exit, so that they remain descendants of this process.
        #[cfg(target_os = "linux")]
        let _ = nix::sys::prctl::set_child_subreaper(true);
        let strangers = descendants(&[]);
        let (sender, events) = mpsc::channel();
        let on_signal = sender.clone();
        let signals = cli::collect_signals(move || _ = on_signal.send(Event::Signalled))?;
        // The thread starts first, so that nothing can fail once the command runs.
        let (started, on_start) = mpsc::channel();
        let reaper = thread::Builder::new().name("reaper".into());
        reaper.spawn(move || on_start.recv().map(|command| reap(command, &sender)))?;
        let child = launch::command(words)
            .env("THRIFTY_LOCK_TOKEN", token.to_string())
            .spawn()?;
        let command = Pid::from_raw(child.id() as i32);
        let _ = started.send(command);
        Ok(Job {
            command,
            exit: None,
            has_stragglers: false,
            strangers,
            is_stopping: false,
            signals,
            events,
        })
    }

    /// Waits for up to `timeout`, and passes on the signals that arrive. Returns how the command has ended if the
    /// job is over. It may return `None` early.
    pub fn wait(&mut self, timeout: Duration) -> Option<Exit> {
        if let Ok(Event::Exited(exit)) = self.events.recv_timeout(timeout) {
            self.exit = Some((exit, Instant::now()));
        }
        for signal in self.signals.take() {
            match signal {
                // Daemons and the background jobs of a script ignore Ctrl-C.
                Signal::SIGINT if self.has_stragglers => self.signal(Signal::SIGTERM),
                // The terminal has sent Ctrl-C to the job too, and many commands skip their cleanup at a second one.
                Signal::SIGINT if is_in_foreground() => self.is_stopping = true,
                _ => self.signal(signal),
            }
        }
        let (exit, exited_at) = self.exit?;
        if self.is_stopping
            && let Some(straggler) = descendants(&self.strangers).first()
        {
            if !self.has_stragglers && exited_at.elapsed() > STRAGGLER_TIME {
                self.has_stragglers = true;
                warn!(
                    "waiting for process {straggler}, which the command has started; Ctrl-C sends it SIGTERM"
                );
            }
            return None;
        }
        Some(exit)
    }

    /// Sends a signal to every process of the job.
    pub fn signal(&mut self, signal: Signal) {
        self.is_stopping = true;
        let mut processes = descendants(&self.strangers);
        if processes.is_empty() && self.exit.is_none() {
            processes.push(self.command);
        }
        for process in processes {
            // The process may have exited in the meantime.
            let _ = kill(process, signal);
        }
    }
}

/// Collects the exit status of every child, including the adopted ones, and reports the status of `command`.
fn reap(command: Pid, events: &Sender<Event>) {
    let mut has_reported = false;
    loop {
        let exit = match wait() {
            Ok(WaitStatus::Exited(child, status)) if child == command => Exit::Status(status as u8),
            Ok(WaitStatus::Signaled(child, signal, _)) if child == command => Exit::Killed(signal),
            // There is no status for a child that has died of a real-time signal, or if SIGCHLD is ignored.
            Err(Errno::ECHILD | Errno::EINVAL)
                if !has_reported && kill(command, None) == Err(Errno::ESRCH) =>
            {
                Exit::Status(cli::FAILED)
            }
            Err(Errno::ECHILD) => return,
            Ok(_) | Err(_) => continue,
        };
        has_reported = true;
        let _ = events.send(Event::Exited(exit));
    }
}

/// Returns the descendants of this process, parents first, without the `excluded` ones and their descendants.
fn descendants(excluded: &[Pid]) -> Vec<Pid> {
    let mut children: BTreeMap<Pid, Vec<Pid>> = BTreeMap::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        if let Ok(process) = entry
            .file_name()
            .to_string_lossy()
            .parse()
            .map(Pid::from_raw)
            && !excluded.contains(&process)
            && let Some(parent) = parent_of(process)
        {
            children.entry(parent).or_default().push(process);
        }
    }
    let mut found = children.remove(&Pid::this()).unwrap_or_default();
    let mut visited = 0;
    while let Some(parent) = found.get(visited) {
        let more = children.remove(parent).unwrap_or_default();
        found.extend(more);
        visited += 1;
    }
    found
}

fn parent_of(process: Pid) -> Option<Pid> {
    let stat = fs::read(format!("/proc/{process}/stat")).ok()?;
    // The line reads `ID (NAME) STATE PARENT …`, and the name may contain any bytes.
    let stat = String::from_utf8_lossy(&stat);
    let parent = stat.rsplit_once(") ")?.1.split(' ').nth(1)?;
    parent.parse().ok().map(Pid::from_raw)
}

/// Returns true if this process receives the Ctrl-C of a terminal.
fn is_in_foreground() -> bool {
    File::open("/dev/tty").is_ok_and(|terminal| tcgetpgrp(terminal) == Ok(getpgrp()))
}
