//! The runner: a process that runs one task at a time, and ends it by its deadline or when `storework` dies.
//!
//! Its stdin is the socket to `storework`, and its stdout and stderr are the files for a task's output. The task writes
//! to pipes instead, because `echo >/dev/stderr` would truncate a file. As in a shell's `$(…)`, a task lasts until its
//! command has exited and the pipes are closed.

use std::fs::File;
use std::io::{self, PipeReader, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::process::{self, ExitCode};
use std::time::Duration;

use fork::Fork;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal, kill, killpg};
use nix::unistd::{Pid, dup2_stderr, dup2_stdin, dup2_stdout, setpgid, setsid};

use super::messages::{Ending, Launch, Order, Report, clock};
use crate::programs::storelock::inheritance::Inheritance;
use crate::programs::storelock::link::Exit;
use crate::programs::storelock::{processes, signals};

/// The program name under which `storework` executes itself to get a runner.
pub const TITLE: &str = "task-runner";

const TOKEN_VARIABLE: &str = "THRIFTY_TASK_TOKEN";

/// The longest time between two looks at the clock.
const TICK: Duration = Duration::from_millis(50);

/// How long a runner that has received a signal waits to hear whether `storework` has received it too.
const SIGNAL_TIME: Duration = Duration::from_secs(1);

/// What a pipe holds on Linux.
const PIPE_BYTES: usize = 64 * 1024;

pub fn main() -> ExitCode {
    match Runner::new().and_then(|mut runner| runner.serve()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

struct Runner {
    worker: UnixStream,
    /// Becomes readable when a child has ended.
    child_signals: UnixStream,
    inheritance: Inheritance,
    /// The files for stdout and stderr.
    files: [File; 2],
    deadline: Duration,
}

/// The processes of one task.
struct Running {
    command: Pid,
    exit: Option<Exit>,
    has_processes: bool,
    /// The task's stdout and stderr, until it closes them.
    pipes: [Option<PipeReader>; 2],
}

impl Runner {
    fn new() -> io::Result<Runner> {
        let inheritance = Inheritance::record()?;
        SigSet::all().thread_block()?;
        setsid()?;
        processes::set_title(TITLE);
        processes::adopt_orphans();
        let worker = io::stdin().as_fd().try_clone_to_owned()?.into();
        dup2_stdin(File::open("/dev/null")?)?;
        let (child_signals, signalled) = UnixStream::pair()?;
        signal_hook::low_level::pipe::register(signal_hook::consts::SIGCHLD, signalled)?;
        SigSet::from(Signal::SIGCHLD).thread_unblock()?;
        let files = [
            io::stdout().as_fd().try_clone_to_owned()?,
            io::stderr().as_fd().try_clone_to_owned()?,
        ];
        Ok(Runner {
            worker,
            child_signals,
            inheritance,
            files: files.map(File::from),
            deadline: Duration::ZERO,
        })
    }

    fn serve(&mut self) -> io::Result<()> {
        loop {
            match Order::receive(&self.worker)? {
                Order::Deadline(time) => self.deadline = time,
                Order::Start(launch) => {
                    let ending = self
                        .run(&launch)
                        .unwrap_or_else(|error| Ending::RunnerFailed(errno(&error)));
                    if ending != Ending::Exited(Exit::Status(0)) {
                        processes::kill_descendants(&[]);
                    }
                    let is_last = fork::wait_any_event_nohang().is_ok();
                    Report { ending, is_last }.send(&self.worker)?;
                    if is_last {
                        return Ok(());
                    }
                }
            }
        }
    }

    /// Runs a task. Unless it has succeeded, the caller must kill the processes that are left.
    fn run(&mut self, launch: &Launch) -> io::Result<Ending> {
        if self.must_stop(launch) {
            return Ok(Ending::Stopped);
        }
        let mut task = match self.start(launch)? {
            Ok(task) => task,
            Err(error) => return Ok(Ending::NotStarted(error)),
        };
        let ending = self.wait_for_end(&mut task, launch)?;
        if ending != Ending::Exited(Exit::Status(0)) {
            self.terminate(&mut task, launch.grace)?;
        }
        Ok(ending)
    }

    fn must_stop(&self, launch: &Launch) -> bool {
        clock() + launch.grace >= self.deadline
    }

    /// Starts the command in a process group of its own. The inner error says why it could not be executed.
    fn start(&self, launch: &Launch) -> io::Result<Result<Running, Errno>> {
        let (stdout, stderr) = (io::pipe()?, io::pipe()?);
        let (mut failure, mut failure_writer) = io::pipe()?;
        let runner = Pid::this();
        let Fork::Parent(command) = fork::fork()? else {
            processes::die_with(runner);
            let prepared = setpgid(Pid::this(), Pid::this())
                .and(dup2_stdout(&stdout.1))
                .and(dup2_stderr(&stderr.1));
            let error = match prepared {
                Ok(()) => errno(&self.inheritance.execute(
                    &launch.words,
                    TOKEN_VARIABLE,
                    launch.token,
                )),
                Err(error) => error,
            };
            let _ = failure_writer.write_all(&(error as i32).to_le_bytes());
            process::exit(1);
        };
        // Executing the program closes the child's end of this pipe.
        drop(failure_writer);
        let mut number = [0; 4];
        if failure.read_exact(&mut number).is_ok() {
            return Ok(Err(Errno::from_raw(i32::from_le_bytes(number))));
        }
        Ok(Ok(Running {
            command: Pid::from_raw(command),
            exit: None,
            has_processes: true,
            pipes: [Some(stdout.0), Some(stderr.0)],
        }))
    }

    fn wait_for_end(&mut self, task: &mut Running, launch: &Launch) -> io::Result<Ending> {
        let limit = clock() + launch.time_limit;
        let exit = loop {
            self.poll(task)?;
            match task.exit {
                Some(exit @ Exit::Killed(_)) => break exit,
                Some(exit) if task.pipes.iter().all(Option::is_none) => break exit,
                _ if self.must_stop(launch) => return Ok(Ending::Stopped),
                _ if clock() >= limit => return Ok(Ending::TimedOut),
                _ => (),
            }
        };
        // systemd signals all processes of a service, parents first. Whatever its status, such a task was cut short.
        if !signals::take_pending().is_empty() {
            let until = clock() + SIGNAL_TIME;
            while clock() < until {
                if self.must_stop(launch) {
                    return Ok(Ending::Stopped);
                }
                self.poll(task)?;
            }
        }
        Ok(Ending::Exited(exit))
    }

    /// Sends SIGTERM to the processes of a task, and gives them up to `grace` to exit.
    fn terminate(&mut self, task: &mut Running, grace: Duration) -> io::Result<()> {
        // A `storelock` within the task passes the signal on to its own job.
        for process in processes::descendants(processes::is_supervisor) {
            // A stopped process would never act on SIGTERM.
            let _ = kill(process, Signal::SIGTERM).and(kill(process, Signal::SIGCONT));
        }
        let until = clock() + grace;
        while task.has_processes && clock() + TICK < until.min(self.deadline) {
            self.poll(task)?;
        }
        // Without `/proc`, no descendants are found.
        if task.exit.is_none() {
            let _ = killpg(task.command, Signal::SIGKILL);
        }
        Ok(())
    }

    /// Waits for up to a tick, and handles new deadlines, output and exits. Fails if `storework` has died.
    fn poll(&mut self, task: &mut Running) -> io::Result<()> {
        let pipes = task.pipes.iter().flatten().map(AsFd::as_fd);
        let files = [self.worker.as_fd(), self.child_signals.as_fd()]
            .into_iter()
            .chain(pipes);
        let mut polled = Vec::from_iter(files.map(|file| PollFd::new(file, PollFlags::POLLIN)));
        // After a failure no file is ready, and the caller asks again.
        let _ = poll(&mut polled, PollTimeout::from(TICK.as_millis() as u16));
        let is_ready = Vec::from_iter(polled.iter().map(|file| file.any() == Some(true)));
        if is_ready[0]
            && let Order::Deadline(time) = Order::receive(&self.worker)?
        {
            self.deadline = time;
        }
        if is_ready[1] && self.child_signals.read(&mut [0; 64])? > 0 {
            task.reap();
        }
        let open = task
            .pipes
            .iter_mut()
            .zip(&self.files)
            .filter(|(pipe, _)| pipe.is_some());
        for ((pipe, file), is_ready) in open.zip(&is_ready[2..]) {
            if *is_ready
                && let Some(reader) = pipe
                && save(reader, file)? == 0
            {
                *pipe = None;
            }
        }
        Ok(())
    }
}

impl Running {
    /// Collects the statuses of the children that have ended.
    fn reap(&mut self) {
        while let Ok(event) = fork::wait_any_event_nohang() {
            let Some(event) = event else {
                return;
            };
            if event.pid().get() == self.command.as_raw() {
                self.exit = self.exit.or(Exit::of(event));
            }
        }
        self.has_processes = false;
    }
}

/// Appends what a pipe holds to a file, and returns the number of bytes.
fn save(pipe: &mut PipeReader, mut file: &File) -> io::Result<usize> {
    let mut buffer = [0; PIPE_BYTES];
    let length = pipe.read(&mut buffer)?;
    file.write_all(&buffer[..length])?;
    Ok(length)
}

fn errno(error: &io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)
}
