//! `Job`: the supervisor's view of the command and all processes that it starts.
//!
//! A job that finishes ends with its command, which may have started a daemon on purpose. A job that is interrupted
//! ends only with its last process, because a script that dies of a signal leaves its current step running.

use std::collections::BTreeSet;
use std::os::fd::AsFd;
use std::time::Duration;
use std::{env, io, mem};

use log::warn;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{Pid, getpgid, getpgrp, getsid, setsid};

use super::link::{Exit, Link, Message, wait_readable};
use super::processes;
use super::signals::{self, Audience, Receiver};
use crate::sys::Instant;

/// How long signals are collected before they are passed on. `timeout` signals its child and then its group.
const COLLECTION_TIME: Duration = Duration::from_millis(50);

/// How long the collection may take if the front or the launcher has had no processor to report a signal.
const MAX_COLLECTION_TIME: Duration = Duration::from_secs(1);

/// How long processes may outlive an interrupted command before the user hears of them.
const STRAGGLER_TIME: Duration = Duration::from_secs(1);

/// For how long after a signal the end of the command counts as its effect, and another Ctrl-C as a repetition.
const REACTION_TIME: Duration = Duration::from_secs(5);

/// How `timeout` ends after it has sent SIGTERM to its processes.
const TIMED_OUT: Exit = Exit::Status(124);

const KILLED: Exit = Exit::Killed(Signal::SIGKILL as u8);

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Running,
    /// The command has ended. The signal that has ended it may not have been reported yet.
    Ended(Exit),
    /// The command was interrupted, and other processes have outlived it since this time.
    Draining(Exit, Instant),
    /// The user has been told about these processes.
    Straggling(Exit),
    Over(Exit),
}

/// Dropping a job that is not over kills its processes and waits for them.
pub struct Job<'a> {
    front: &'a Link,
    launcher: &'a Link,
    command: Option<Pid>,
    /// The process group of the front and the launcher.
    group: Pid,
    /// True if `storelock` is part of a systemd service.
    is_service: bool,
    fatal_signals: SigSet,
    stage: Stage,
    /// The signals that have not been passed on yet, each once, in the order of their arrival.
    collected: Vec<(Signal, BTreeSet<Receiver>)>,
    collecting_since: Option<Instant>,
    /// The widest part of the job that the latest fatal signals have reached.
    signalled: Audience,
    last_signal: Option<(Signal, Instant)>,
    /// The part of the job that the last SIGTSTP or SIGCONT has reached by itself.
    job_control_reached: Audience,
    /// True after SIGINT or SIGTERM.
    was_told_to_stop: bool,
}

impl<'a> Job<'a> {
    /// Moves this process out of the reach of the terminal and of signals for the job's process group.
    pub fn prepare(
        front: &'a Link,
        launcher: &'a Link,
        fatal_signals: SigSet,
    ) -> io::Result<Job<'a>> {
        let (group, session) = (getpgrp(), getsid(None)?);
        setsid()?;
        signals::take_pending();
        Ok(Job {
            front,
            launcher,
            command: None,
            group,
            is_service: env::var("SYSTEMD_EXEC_PID") == Ok(session.to_string()),
            fatal_signals,
            stage: Stage::Running,
            collected: Vec::new(),
            collecting_since: None,
            signalled: Audience::Nobody,
            last_signal: None,
            job_control_reached: Audience::Everybody,
            was_told_to_stop: false,
        })
    }

    pub fn start(&self, token: i64) {
        self.launcher.send(Message::Start(token));
    }

    /// Waits for up to `timeout`, and passes on the signals that arrive. Returns how the command has ended if the
    /// job is over. It may return `None` early.
    pub fn wait(&mut self, timeout: Duration) -> Option<Exit> {
        match self.wait_for_messages(timeout) {
            [true, _] => match self.front.receive() {
                Some(Message::Signalled(signal)) => self.collect(signal, Receiver::Front),
                _ => self.kill(),
            },
            [_, true] => self.hear_launcher(),
            _ => (),
        }
        for signal in signals::take_pending() {
            self.collect(signal, Receiver::Supervisor);
        }
        if !matches!(self.stage, Stage::Over(_)) && self.has_all_reports() {
            self.collecting_since = None;
            for (signal, receivers) in mem::take(&mut self.collected) {
                self.pass_on(signal, signals::reached(&receivers, self.is_service));
            }
            self.advance();
        }
        match self.stage {
            Stage::Over(exit) => Some(exit),
            _ => None,
        }
    }

    /// Sends SIGTERM to every process of the job.
    pub fn terminate(&mut self) {
        (self.signalled, self.was_told_to_stop) = (Audience::Everybody, true);
        self.send(Signal::SIGTERM, Audience::Everybody, Audience::Nobody);
    }

    fn kill(&mut self) {
        self.send(Signal::SIGKILL, Audience::Everybody, Audience::Nobody);
        processes::kill_descendants(&[]);
        self.stage = Stage::Over(KILLED);
    }

    fn wait_for_messages(&self, timeout: Duration) -> [bool; 2] {
        wait_readable([self.front.as_fd(), self.launcher.as_fd()], timeout)
    }

    fn hear_launcher(&mut self) {
        match (self.launcher.receive(), self.stage) {
            (Some(Message::Started(command)), _) => self.command = Some(command),
            (Some(Message::Signalled(signal)), _) => self.collect(signal, Receiver::Launcher),
            (Some(Message::Ended(exit)), Stage::Running) => {
                self.stage = Stage::Ended(exit);
                self.collecting_since.get_or_insert_with(Instant::now);
            }
            (Some(_), _) => (),
            // The launcher exits by itself only after the last process of the job.
            (None, Stage::Ended(exit) | Stage::Draining(exit, _) | Stage::Straggling(exit))
                if matches!(
                    waitpid(self.launcher.process, None),
                    Ok(WaitStatus::Exited(..))
                ) =>
            {
                self.stage = Stage::Over(exit);
            }
            (None, _) => self.kill(),
        }
    }

    fn collect(&mut self, signal: Signal, receiver: Receiver) {
        match self
            .collected
            .iter_mut()
            .find(|(other, _)| *other == signal)
        {
            Some((_, receivers)) => _ = receivers.insert(receiver),
            None => self.collected.push((signal, BTreeSet::from([receiver]))),
        }
        // The job must end up stopped or running as the front does.
        if receiver == Receiver::Front {
            self.collected.sort_by_key(|(other, _)| *other == signal);
        }
        self.collecting_since.get_or_insert_with(Instant::now);
    }

    fn has_all_reports(&self) -> bool {
        let Some(time) = self.collecting_since.map(|since| since.elapsed()) else {
            return true;
        };
        // A signal wakes its receiver, which sleeps again only after it has sent its report.
        let is_quiet = || {
            !processes::is_busy(self.front.process)
                && !processes::is_busy(self.launcher.process)
                && self.wait_for_messages(Duration::ZERO) == [false; 2]
        };
        self.command.is_some()
            && time >= COLLECTION_TIME
            && (time >= MAX_COLLECTION_TIME || is_quiet())
    }

    fn pass_on(&mut self, signal: Signal, mut reached: Audience) {
        // Daemons and the background jobs of a script ignore Ctrl-C.
        if signal == Signal::SIGINT && matches!(self.stage, Stage::Straggling(_)) {
            return self.terminate();
        }
        // SIGSTOP for the whole group has stopped the launcher too.
        if processes::is_stopped(self.launcher.process) {
            let _ = kill(self.launcher.process, Signal::SIGCONT);
        }
        // SIGTSTP and SIGCONT undo each other. If the previous one was passed on, that copy may have arrived late and
        // undone this signal. The same processes must therefore get a copy of this signal too.
        if matches!(signal, Signal::SIGTSTP | Signal::SIGCONT) {
            reached = reached.min(mem::replace(&mut self.job_control_reached, reached));
        }
        let is_fatal = self.fatal_signals.contains(signal);
        let audience = match (signal, self.recent_signal()) {
            // A script may be waiting for a step in another process group, which the first Ctrl-C has not reached.
            (Signal::SIGINT, Some(Signal::SIGINT)) => Audience::Everybody,
            _ => signals::meant_for(signal, reached, is_fatal),
        };
        self.send(signal, audience, reached);
        if is_fatal {
            self.signalled = self.stopping().max(audience).max(reached);
            self.last_signal = Some((signal, Instant::now()));
            self.was_told_to_stop |= matches!(signal, Signal::SIGINT | Signal::SIGTERM);
        }
    }

    fn recent_signal(&self) -> Option<Signal> {
        let (signal, at) = self.last_signal?;
        (at.elapsed() < REACTION_TIME).then_some(signal)
    }

    /// Returns the part of the job that may be stopping already. A signal that it has survived was a reload.
    fn stopping(&self) -> Audience {
        if self.was_told_to_stop || self.recent_signal().is_some() {
            self.signalled
        } else {
            Audience::Nobody
        }
    }

    /// Deals with the processes that have outlived the command.
    fn advance(&mut self) {
        match self.stage {
            Stage::Ended(exit) => {
                let was_cut_short = match exit {
                    // A script's trap often exits with the status of its cleanup.
                    Exit::Status(0) => self.recent_signal().is_some(),
                    Exit::Status(_) => self.last_signal.is_some(),
                    Exit::Killed(_) => true,
                };
                if was_cut_short {
                    self.send(Signal::SIGTERM, Audience::Everybody, self.stopping());
                }
                self.stage = if was_cut_short || self.was_told_to_stop || exit == TIMED_OUT {
                    Stage::Draining(exit, Instant::now())
                } else {
                    Stage::Over(exit)
                };
            }
            Stage::Draining(exit, since) if since.elapsed() > STRAGGLER_TIME => {
                if let Some(straggler) = self.processes().first() {
                    warn!(
                        "waiting for process {straggler}, which the command has started; Ctrl-C sends it SIGTERM"
                    );
                }
                self.stage = Stage::Straggling(exit);
            }
            _ => (),
        }
    }

    /// Sends a signal to the processes that are in `audience` but not in `except`.
    fn send(&self, signal: Signal, audience: Audience, except: Audience) {
        for process in self.processes() {
            if self.is_in(audience, process) && !self.is_in(except, process) {
                // The process may have exited in the meantime.
                let _ = kill(process, signal);
            }
            // A stopped process would never act on the signal, and would keep the lock.
            if signal == Signal::SIGTERM && processes::is_stopped(process) {
                let _ = kill(process, Signal::SIGCONT);
            }
        }
    }

    fn is_in(&self, audience: Audience, process: Pid) -> bool {
        let group = getpgid(Some(process)).ok();
        match audience {
            Audience::Nobody => false,
            Audience::Command => Some(process) == self.command,
            Audience::Group => group == Some(self.group),
            Audience::Foreground => group == Some(self.group) || group == self.command,
            Audience::Everybody => true,
        }
    }

    fn processes(&self) -> Vec<Pid> {
        // A `storelock` within the job passes signals on to its own job.
        let mut found = processes::descendants(processes::is_supervisor);
        // Without `/proc`, the job consists of the command alone.
        if found.is_empty() && self.stage == Stage::Running {
            found.extend(self.command);
        }
        found.retain(|process| *process != self.launcher.process);
        found
    }
}

impl Drop for Job<'_> {
    fn drop(&mut self) {
        if !matches!(self.stage, Stage::Over(_)) {
            self.kill();
        }
    }
}
