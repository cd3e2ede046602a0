//! The launcher: starts the command, reports its end, and reports the signals that reach the job's process group.
//!
//! It adopts the job's orphans, and exits when the job has no process left.

use std::env;
use std::ffi::OsStr;
use std::io;
use std::process::ExitCode;

use nix::sys::signal::Signal;

use super::inheritance::Inheritance;
use super::link::{self, Exit, Forked, Link, Message};
use super::{processes, signals};

const TOKEN_VARIABLE: &str = "THRIFTY_LOCK_TOKEN";

pub fn run(supervisor: Link, inheritance: &Inheritance) -> io::Result<ExitCode> {
    let words = Vec::from_iter(env::args_os().skip_while(|word| word != "--").skip(1));
    processes::set_title("lock-launcher");
    processes::die_with(supervisor.process);
    let Some(Message::Start(token)) = supervisor.receive() else {
        return Ok(ExitCode::SUCCESS);
    };
    let command = match link::fork() {
        Ok(Forked::Parent(child)) => {
            // A report of a signal from before the fork would mean that the command has received it too.
            signals::take_pending();
            child.send(Message::Start(token));
            child.process
        }
        Ok(Forked::Child(launcher)) => {
            processes::die_with(launcher.process);
            launcher.receive().ok_or(io::ErrorKind::BrokenPipe)?;
            return Ok(report_failure(
                &words[0],
                &inheritance.execute(&words, TOKEN_VARIABLE, token),
            )
            .into());
        }
        Err(error) => {
            supervisor.send(Message::Ended(Exit::Status(report_failure(
                &words[0], &error,
            ))));
            return Ok(ExitCode::SUCCESS);
        }
    };
    supervisor.send(Message::Started(command));
    while let Ok(event) = fork::wait_any_event_nohang() {
        if let Some(event) = event {
            if event.pid().get() == command.as_raw()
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

/// Says that `program` could not be started, and returns the status that a shell would.
fn report_failure(program: &OsStr, error: &io::Error) -> u8 {
    eprintln!("cannot run {}: {error}", program.display());
    match error.kind() {
        io::ErrorKind::NotFound => 127,
        _ => 126,
    }
}
