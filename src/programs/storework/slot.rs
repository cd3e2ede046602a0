//! `ProcessSlot`: has a runner run a task, keeps its deadline up to date, and prints the task's output.

use std::env;
use std::fs::File;
use std::io::{self, Seek};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::time::Duration;

use log::{debug, warn};
use nix::errno::Errno;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::display::{Display, escaped, tail};
use super::messages::{Ending, Launch, Order, Report, clock};
use super::options::Options;
use super::runner;
use super::template::Template;
use crate::base::error::Error;
use crate::client::work::{Outcome, Session, Slot, Task};
use crate::programs::storelock::link::{Exit, wait_readable};
use crate::programs::storelock::processes;

/// The time between two looks at the session.
const TICK: Duration = Duration::from_millis(100);

/// A runner counts as dead if its socket stays full for this long.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// How many bytes from the end of a task's stderr are searched for the line that explains a failure.
const EXPLANATION_BYTES: u64 = 300;

const NO_SHELL: &str = "; no shell splits the command, so leave out its quotes, or use sh -c";

pub struct ProcessSlot<'a> {
    options: &'a Options,
    template: &'a Template,
    display: &'a Display,
    /// The runner of the latest task. A slot starts a runner only when it has a task.
    runner: Option<RunnerProcess>,
    /// Why the program could not be executed, if that has ended the worker.
    pub start_error: Option<Errno>,
}

impl<'a> ProcessSlot<'a> {
    pub fn new(
        options: &'a Options,
        template: &'a Template,
        display: &'a Display,
    ) -> ProcessSlot<'a> {
        ProcessSlot {
            options,
            template,
            display,
            runner: None,
            start_error: None,
        }
    }

    /// Fails if the fault lies with this machine, which would otherwise fail all tasks of the job within moments.
    fn outcome(&mut self, ending: Ending) -> Result<Outcome, Error> {
        Ok(Outcome::Failed(match ending {
            Ending::Exited(Exit::Status(0)) => return Ok(Outcome::Done),
            Ending::Stopped => return Ok(Outcome::Stopped),
            Ending::Exited(Exit::Status(status)) => format!("exit status {status}"),
            Ending::Exited(Exit::Killed(signal)) => format!("killed by signal {signal}"),
            Ending::TimedOut => "timed out (--time-limit)".into(),
            Ending::NotStarted(error) => {
                let (program, why) = (self.options.command[0].to_string_lossy(), error.desc());
                let is_command_line = program.contains(' ') && error == Errno::ENOENT;
                if is_command_line || self.template.has_fixed_program() && error != Errno::E2BIG {
                    self.start_error = Some(error);
                    let advice = if is_command_line { NO_SHELL } else { "" };
                    return Err(Error::Usage(format!("cannot run {program}: {why}{advice}")));
                }
                format!("cannot run the command: {why}")
            }
            Ending::RunnerFailed(error) => return Err(host_error(error.into())),
        }))
    }
}

impl Slot for ProcessSlot<'_> {
    fn run(&mut self, task: &Task<'_>) -> Result<Outcome, Error> {
        let previous = self.runner.take();
        let words = match self.template.expand(task.name) {
            Ok(words) => words,
            Err(reason) => return Ok(Outcome::Failed(reason)),
        };
        debug!("running {words:?}");
        let mut runner = match previous {
            Some(runner) if runner.is_usable() => runner,
            _ => RunnerProcess::start().map_err(host_error)?,
        };
        runner.clear_output().map_err(host_error)?;
        let launch = Launch {
            words,
            token: task.token,
            time_limit: self.options.time_limit.unwrap_or(Duration::MAX),
            grace: Session::grace(self.options.ttl),
        };
        let report = runner.run(launch, task.session);
        runner.has_retired = report.is_last;
        let mut outcome = self.outcome(report.ending)?;
        if let Outcome::Failed(reason) = &mut outcome {
            if !task.is_last_attempt {
                warn!("the task {} will run again: {reason}", escaped(task.name));
                runner.stdout.set_len(0).map_err(host_error)?;
            }
            *reason += &runner.explanation();
        }
        self.runner = Some(runner);
        Ok(outcome)
    }

    fn publish(&mut self) -> Result<(), Error> {
        match &self.runner {
            Some(runner) => self.display.print(&runner.stdout, &runner.stderr),
            None => Ok(()),
        }
    }
}

/// A runner, with the files in which it collects the output of a task.
struct RunnerProcess {
    process: Child,
    socket: UnixStream,
    stdout: File,
    stderr: File,
    has_retired: bool,
}

impl RunnerProcess {
    fn start() -> io::Result<RunnerProcess> {
        let (stdout, stderr) = (tempfile::tempfile()?, tempfile::tempfile()?);
        let (socket, other_end) = UnixStream::pair()?;
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;
        // This link still leads to the running program after an upgrade has replaced its file.
        let program = if cfg!(target_os = "linux") {
            "/proc/self/exe".into()
        } else {
            env::current_exe()?
        };
        let process = Command::new(program)
            .arg0(runner::TITLE)
            .stdin(OwnedFd::from(other_end))
            .stdout(stdout.try_clone()?)
            .stderr(stderr.try_clone()?)
            .spawn()?;
        Ok(RunnerProcess {
            process,
            socket,
            stdout,
            stderr,
            has_retired: false,
        })
    }

    /// An idle runner sends nothing, so its socket is readable only if it has died.
    fn is_usable(&self) -> bool {
        !self.has_retired && wait_readable([self.socket.as_fd()], Duration::ZERO) == [false]
    }

    /// Runs a task to its end. If the runner dies, the task is killed too.
    fn run(&mut self, launch: Launch, session: &Session) -> Report {
        self.follow(launch, session).unwrap_or_else(|_| {
            processes::kill_session(Pid::from_raw(self.process.id() as i32));
            // Ctrl-C kills a runner that has not left the terminal's session yet, and then ends the worker too.
            std::thread::sleep(TICK);
            let killed = Ending::Exited(Exit::Killed(Signal::SIGKILL as u8));
            Report {
                ending: if session.has_ended() {
                    Ending::Stopped
                } else {
                    killed
                },
                is_last: true,
            }
        })
    }

    fn follow(&self, launch: Launch, session: &Session) -> io::Result<Report> {
        let grace = launch.grace;
        let send_deadline = || {
            let longest = if session.has_ended() {
                grace
            } else {
                Duration::MAX
            };
            Order::Deadline(clock() + session.time_left().min(longest)).send(&self.socket)
        };
        send_deadline()?;
        Order::Start(launch).send(&self.socket)?;
        while wait_readable([self.socket.as_fd()], TICK) == [false] {
            match send_deadline() {
                // The runner may have exited after its last report.
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => break,
                sent => sent?,
            }
        }
        Report::receive(&self.socket)
    }

    /// Returns a colon and the last line of the task's stderr, or nothing if there is no such line.
    fn explanation(&self) -> String {
        let end = tail(&self.stderr, EXPLANATION_BYTES).unwrap_or_default();
        match end
            .trim_ascii()
            .rsplit(|byte| b"\r\n".contains(byte))
            .next()
        {
            None | Some([]) => String::new(),
            Some(line) => format!(": {}", escaped(line)),
        }
    }

    fn clear_output(&self) -> io::Result<()> {
        for mut file in [&self.stdout, &self.stderr] {
            if file.stream_position()? > 0 {
                file.set_len(0)?;
                file.rewind()?;
            }
        }
        Ok(())
    }
}

impl Drop for RunnerProcess {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Adds advice to an error of this machine.
fn host_error(error: io::Error) -> Error {
    let text = match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EAGAIN | Errno::EMFILE | Errno::ENFILE | Errno::ENOMEM) => {
            format!(
                "cannot start a task: {error}; lower -j, or raise the limits on processes and open files"
            )
        }
        _ => format!(
            "cannot keep the output of a task in {}: {error}; TMPDIR can name another directory",
            env::temp_dir().display()
        ),
    };
    Error::Io(io::Error::other(text))
}
