//! The front: reports its signals to the supervisor, stops with the job, and ends as the job has ended.

use std::io;
use std::process::ExitCode;

use nix::sys::signal::{SigSet, Signal, kill, raise};
use nix::unistd::{Pid, getsid};

use super::link::{Exit, Link, Message};
use super::{processes, signals};

/// `strangers` are the children that this process had at its start, such as the reader in `storelock … > >(tee log)`.
pub fn run(supervisor: Link, strangers: &[Pid]) -> io::Result<ExitCode> {
    // Other signals have their usual effect. For example, the shell sees a stop if a background job reads the terminal.
    signals::awaited().thread_set_mask()?;
    let mut received = SigSet::empty();
    let exit = loop {
        let signal = signals::awaited().wait()?;
        if signal == Signal::SIGCHLD {
            match reap(supervisor.process) {
                Some(exit) => break exit,
                None => continue,
            }
        }
        received.add(signal);
        supervisor.send(Message::Signalled(signal));
        if signal == Signal::SIGTSTP {
            // This stops the supervisor only while it is still waiting for the lock, in the caller's session.
            kill(supervisor.process, signal)?;
            obey(signal)?;
            kill(supervisor.process, Signal::SIGCONT)?;
            // Without a shell above it, this process has not stopped, and nobody would resume the job.
            supervisor.send(Message::Signalled(Signal::SIGCONT));
        }
    };
    let Some(Message::Ended(exit)) = supervisor.receive() else {
        processes::kill_descendants(strangers);
        if let Exit::Killed(signal) = exit {
            eprintln!("the command was killed, because its supervisor has died of signal {signal}");
        }
        return Ok(ExitCode::from(exit.status()));
    };
    // Bash stops a script at Ctrl-C only if its command has died of SIGINT.
    if let Some(signal) = received
        .iter()
        .find(|signal| exit == Exit::Killed(*signal as u8))
    {
        obey(signal)?;
    }
    Ok(ExitCode::from(exit.status()))
}

/// Collects the statuses of all children, and returns the status of the supervisor if it has ended.
fn reap(supervisor: Pid) -> Option<Exit> {
    while let Ok(Some(event)) = fork::wait_any_event_nohang() {
        if event.pid().get() != supervisor.as_raw() {
            continue;
        }
        if event.is_terminal() {
            return Exit::of(event);
        }
        // A supervisor that has a session of its own holds the lock, and must not stay stopped.
        if getsid(Some(supervisor)) == Ok(supervisor) {
            let _ = kill(supervisor, Signal::SIGCONT);
        }
    }
    None
}

/// Lets `signal` have its usual effect on this process.
fn obey(signal: Signal) -> nix::Result<()> {
    raise(signal)?;
    SigSet::from(signal).thread_unblock()?;
    SigSet::from(signal).thread_block()
}
