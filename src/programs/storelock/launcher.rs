//! The launcher: starts the command, reports its end, and reports the signals that reach the job's process group.
//!
//! It adopts the job's orphans, and exits when the job has no process left.

use std::env;
use std::io;
use std::process::ExitCode;

use fork::Fork;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::inheritance::Inheritance;
use super::link::{Exit, Link, Message};
use super::{processes, signals};

pub fn run(supervisor: Link, inheritance: &Inheritance) -> io::Result<ExitCode> {
    let words = Vec::from_iter(env::args_os().skip_while(|word| word != "--").skip(1));
    processes::set_title("lock-launcher");
    processes::adopt_orphans();
    processes::die_with(supervisor.process);
    let Some(Message::Start(token)) = supervisor.receive() else {
        return Ok(ExitCode::SUCCESS);
    };
    // A report of an earlier signal would mean that the command has received it too.
    signals::take_pending();
    let launcher = Pid::this();
    let forked = fork::fork();
    let Ok(Fork::Parent(command)) = forked else {
        let error = forked.err().unwrap_or_else(|| {
            processes::die_with(launcher);
            inheritance.execute(&words, token)
        });
        eprintln!("cannot run {}: {error}", words[0].display());
        let status = if error.kind() == io::ErrorKind::NotFound {
            127
        } else {
            126
        };
        supervisor.send(Message::Ended(Exit::Status(status)));
        return Ok(ExitCode::from(status));
    };
    supervisor.send(Message::Started(Pid::from_raw(command)));
    while let Ok(event) = fork::wait_any_event_nohang() {
        if let Some(event) = event {
            if event.pid().get() == command
                && let Some(exit) = Exit::of(event)
            {
                supervisor.send(Message::Ended(exit));
            }
            continue;
        }
        let signal = signals::awaited().wait()?;
        if signal != Signal::SIGCHLD {
            supervisor.send(Message::Signalled(signal));
        }
    }
    Ok(ExitCode::SUCCESS)
}
