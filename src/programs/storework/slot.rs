//! `ProcessSlot`: has a runner run a task, keeps its deadline up to date, and prints the task's output.

use std::env;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::time::Duration;

use log::{debug, warn};
use nix::errno::Errno;
use nix::sys::resource::{Resource, getrlimit};
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use parking_lot::Mutex;

use super::display::{escaped, shown};
use super::messages::{Ending, Launch, Order, Report, clock};
use super::options::Options;
use super::output::{Printer, no_room};
use super::results::Folder;
use super::runner;
use super::template::Template;
use crate::base::error::Error;
use crate::client::work::{Attempt, Captured, Failure, Outcome, Session, Slot, values};
use crate::programs::cli;
use crate::programs::storelock::link::{Exit, wait_readable};
use crate::programs::storelock::processes;
use crate::sys;

/// The open files of each slot, and those that are left for the connections to the store and for starting a runner.
const FILES_PER_SLOT: u64 = 2;
const RESERVED_FILES: u64 = 128;

/// Held while a runner starts, which takes three more open files.
static STARTING: Mutex<()> = Mutex::new(());

/// The time between two looks at the session.
const TICK: Duration = Duration::from_millis(100);

/// A runner counts as dead if its socket stays full for this long.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);

/// How many bytes from the end of a task's stderr are searched for the line that explains a failure.
const EXPLANATION_BYTES: u64 = 300;

const NO_SHELL: &str = "; no shell splits the command, so leave out its quotes, or use --shell";

/// Raises the limit on open files for the slots that the user wants. Returns how many slots it then allows, and the
/// earlier limit, which the tasks get back.
pub fn fit_to_open_files(wanted: Option<u16>) -> (usize, Option<u64>) {
    let wanted = wanted.map_or(sys::processors() as u64, u64::from);
    let earlier = getrlimit(Resource::RLIMIT_NOFILE)
        .ok()
        .map(|(soft, _)| soft);
    let limit =
        cli::raise_descriptors(2 * FILES_PER_SLOT * wanted + RESERVED_FILES).unwrap_or(u64::MAX);
    let allowed = 1.max((limit - RESERVED_FILES.min(limit / 2)) / FILES_PER_SLOT);
    if allowed < wanted {
        warn!(
            "running only {allowed} tasks at a time, because `ulimit -n` allows {limit} open files"
        );
    }
    (wanted.min(allowed) as usize, earlier)
}

pub struct ProcessSlot<'a> {
    options: &'a Options,
    template: &'a Template,
    printer: &'a Printer,
    /// The limit on open files that the tasks get.
    open_files: Option<u64>,
    /// The runner of the latest task. A slot starts a runner only when it has a task.
    runner: Option<RunnerProcess>,
    /// The bytes of the latest task's stdout and stderr in the runner's file.
    sizes: [u64; 2],
    /// True if the latest task will run again, so that its stdout is of no use.
    skips_stdout: bool,
    /// Why the program could not be executed, if that has ended the worker.
    pub start_error: Option<Errno>,
}

impl<'a> ProcessSlot<'a> {
    pub fn new(
        options: &'a Options,
        template: &'a Template,
        printer: &'a Printer,
        open_files: Option<u64>,
    ) -> ProcessSlot<'a> {
        ProcessSlot {
            options,
            template,
            printer,
            open_files,
            runner: None,
            sizes: [0; 2],
            skips_stdout: false,
            start_error: None,
        }
    }

    /// Fails if the fault lies with this machine, which would otherwise fail all tasks of the job within moments.
    fn outcome(&mut self, ending: Ending) -> Result<Outcome, Error> {
        Ok(Outcome::Failed(match ending {
            Ending::Exited(Exit::Status(0)) => return Ok(Outcome::Done),
            Ending::Stopped => return Ok(Outcome::Stopped),
            Ending::Exited(Exit::Status(status)) => Failure {
                status: status.into(),
                signal: 0,
                reason: format!("exit status {status}"),
            },
            Ending::Exited(Exit::Killed(signal)) => Failure {
                status: 0,
                signal,
                reason: format!("killed by signal {signal}"),
            },
            Ending::TimedOut => Failure {
                signal: Signal::SIGTERM as u8,
                ..Failure::without_status("timed out (--time-limit)".into())
            },
            Ending::NotStarted(error) => {
                let program = self
                    .options
                    .command
                    .first()
                    .map_or("sh".into(), |word| word.to_string_lossy());
                let (is_command_line, why) = (
                    program.contains(' ') && error == Errno::ENOENT,
                    error.desc(),
                );
                if is_command_line || self.template.has_fixed_program() && error != Errno::E2BIG {
                    self.start_error = Some(error);
                    let advice = if is_command_line { NO_SHELL } else { "" };
                    return Err(Error::Usage(format!("cannot run {program}: {why}{advice}")));
                }
                Failure::without_status(format!("cannot run the command: {why}"))
            }
            Ending::RunnerFailed(error) => return Err(host_error(error.into())),
        }))
    }
}

impl Slot for ProcessSlot<'_> {
    fn run(&mut self, attempt: &Attempt<'_>) -> Result<Outcome, Error> {
        (self.sizes, self.skips_stdout) = ([0; 2], false);
        let words = match self.template.expand(&values_of(attempt)) {
            Ok(words) => words,
            Err(reason) => return Ok(Outcome::Failed(Failure::without_status(reason))),
        };
        debug!("running {words:?}");
        let mut runner = match self.runner.take().filter(RunnerProcess::is_usable) {
            Some(runner) => runner,
            None => RunnerProcess::start(self.open_files).map_err(host_error)?,
        };
        let launch = Launch {
            words,
            token: attempt.token,
            time_limit: self.options.time_limit.unwrap_or(Duration::MAX),
            grace: Session::grace(self.options.ttl),
        };
        let report = runner.run(launch, attempt.session);
        runner.has_retired = report.is_last;
        self.sizes = report.sizes;
        let name = || shown(&attempt.names.join(&0));
        if report.has_open_output {
            warn!(
                "the task {} has left a process in the background, whose further output is discarded",
                name()
            );
        }
        let mut outcome = self.outcome(report.ending)?;
        if let Outcome::Failed(failure) = &mut outcome {
            if !attempt.is_last {
                warn!("the task {} will run again: {}", name(), failure.reason);
                self.skips_stdout = true;
            }
            failure.reason += &runner.explanation(report.sizes);
        }
        self.runner = Some(runner);
        Ok(outcome)
    }

    fn output(&self) -> Option<Captured<'_>> {
        let [stdout, stderr] = self.sizes;
        let start = if self.skips_stdout { stdout } else { 0 };
        Some(Captured {
            file: &self.runner.as_ref()?.output,
            start,
            stdout: stdout - start,
            stderr,
        })
    }

    fn publish(&mut self, attempt: &Attempt<'_>, is_refused: bool) -> Result<(), Error> {
        let (Some(output), values) = (self.output(), values_of(attempt)) else {
            return Ok(());
        };
        if is_refused && let Some(root) = &self.options.results {
            Folder::of(root, &values).save(output)?;
        }
        // `--output` prints what the store has, when the job is over.
        if is_refused || !self.options.output {
            self.printer.print(attempt.position, &values, output)?;
        }
        Ok(())
    }
}

fn values_of<'a>(attempt: &Attempt<'a>) -> Vec<&'a [u8]> {
    attempt.names.iter().flat_map(|name| values(name)).collect()
}

/// A runner, with the file in which it collects the output of a task.
struct RunnerProcess {
    process: Child,
    socket: UnixStream,
    output: File,
    has_retired: bool,
}

impl RunnerProcess {
    fn start(open_files: Option<u64>) -> io::Result<RunnerProcess> {
        let (_alone, output) = (STARTING.lock(), tempfile::tempfile()?);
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
            .args(open_files.map(|limit| limit.to_string()))
            .stdin(OwnedFd::from(other_end))
            .stdout(output.try_clone()?)
            .stderr(tempfile::tempfile()?)
            .spawn()?;
        Ok(RunnerProcess {
            process,
            socket,
            output,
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
                sizes: [0; 2],
                has_open_output: false,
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
    fn explanation(&self, [stdout, stderr]: [u64; 2]) -> String {
        let mut end = vec![0; EXPLANATION_BYTES.min(stderr) as usize];
        let offset = stdout + stderr - end.len() as u64;
        if self.output.read_exact_at(&mut end, offset).is_err() {
            end.clear();
        }
        match end
            .trim_ascii()
            .rsplit(|byte| b"\r\n".contains(byte))
            .next()
        {
            None | Some([]) => String::new(),
            Some(line) => format!(": {}", escaped(line)),
        }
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
    match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EAGAIN | Errno::EMFILE | Errno::ENFILE | Errno::ENOMEM) => {
            Error::Io(io::Error::other(format!(
                "cannot start a task: {error}; lower -j, or raise the limits on processes and open files"
            )))
        }
        _ => no_room(error),
    }
}
