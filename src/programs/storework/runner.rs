//! The runner: a process that runs one task at a time, and ends it by its deadline or when `storework` dies.
//!
//! Its stdin is the socket to `storework`, and its stdout is the file for a task's stdout and then its stderr. Its
//! stderr is a file in which the task's stderr waits until then. The task writes to pipes instead, because
//! `echo >/dev/stderr` would truncate a file.

use std::env;
use std::fs::File;
use std::io::{self, PipeReader, Read, Seek, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::process::{self, Command, ExitCode, Stdio};
use std::time::Duration;

use fork::Fork;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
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

/// After its command has exited, a task goes on while other processes hold its output open, as in `a | tee >(b)`.
/// They are checked at this interval, and count as daemons if none of them is working.
const DAEMON_TIME: Duration = Duration::from_secs(1);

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
    /// The bytes of the latest task in these files.
    sizes: [u64; 2],
    has_open_output: bool,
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
        // The argument is the limit on open files before `storework` has raised it. Some programs fail with more.
        if let Some(limit) = env::args().nth(1).and_then(|limit| limit.parse().ok()) {
            setrlimit(
                Resource::RLIMIT_NOFILE,
                limit,
                getrlimit(Resource::RLIMIT_NOFILE)?.1,
            )?;
        }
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
            sizes: [0; 2],
            has_open_output: false,
            deadline: Duration::ZERO,
        })
    }

    fn serve(&mut self) -> io::Result<()> {
        loop {
            match Order::receive(&self.worker)? {
                Order::Deadline(time) => self.deadline = time,
                Order::Start(launch) => {
                    let failed = |error: io::Error| Ending::RunnerFailed(errno(&error));
                    let mut ending = self
                        .clear_files()
                        .and_then(|()| self.run(&launch))
                        .unwrap_or_else(failed);
                    if let Err(error) = self.append_stderr() {
                        ending = failed(error);
                    }
                    if ending != Ending::Exited(Exit::Status(0)) {
                        processes::kill_descendants(&[]);
                    }
                    let is_last = fork::wait_any_event_nohang().is_ok();
                    let (sizes, has_open_output) = (self.sizes, self.has_open_output);
                    Report {
                        ending,
                        sizes,
                        has_open_output,
                        is_last,
                    }
                    .send(&self.worker)?;
                    if is_last {
                        return Ok(());
                    }
                }
            }
        }
    }

    fn clear_files(&mut self) -> io::Result<()> {
        if self.sizes != [0; 2] {
            for file in &mut self.files {
                file.set_len(0)?;
                file.rewind()?;
            }
        }
        self.sizes = [0; 2];
        Ok(())
    }

    fn append_stderr(&mut self) -> io::Result<()> {
        let [stdout, stderr] = &mut self.files;
        if self.sizes[1] > 0 {
            stderr.rewind()?;
            io::copy(stderr, stdout)?;
        }
        Ok(())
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
            return Ok(ending);
        }
        // Without a reader, a daemon would die of SIGPIPE. `cat` lives for as long as the daemon does.
        for pipe in task.pipes.into_iter().flatten() {
            self.has_open_output = true;
            Command::new("cat")
                .stdin(pipe)
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()?;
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
        let (limit, mut daemon_check) = (clock() + launch.time_limit, None);
        let exit = loop {
            self.poll(task)?;
            match task.exit {
                Some(exit @ Exit::Killed(_)) => break exit,
                Some(exit) if task.pipes.iter().all(Option::is_none) => break exit,
                _ if self.must_stop(launch) => return Ok(Ending::Stopped),
                None if clock() >= limit => return Ok(Ending::TimedOut),
                None => (),
                Some(exit) => {
                    let due = *daemon_check.get_or_insert(clock() + DAEMON_TIME);
                    if clock() >= due.min(limit) {
                        if clock() >= limit
                            || !processes::descendants(|_| false)
                                .into_iter()
                                .any(processes::is_busy)
                        {
                            break exit;
                        }
                        daemon_check = None;
                    }
                }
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
        let has_input = |file: &PollFd<'_>| {
            file.revents()
                .is_some_and(|events| events.contains(PollFlags::POLLIN))
        };
        let has_input = Vec::from_iter(polled.iter().map(has_input));
        if is_ready[0]
            && let Order::Deadline(time) = Order::receive(&self.worker)?
        {
            self.deadline = time;
        }
        if is_ready[1] && self.child_signals.read(&mut [0; 64])? > 0 {
            task.reap();
        }
        let open = (0..2).filter(|stream| task.pipes[*stream].is_some());
        for (at, stream) in (2..).zip(Vec::from_iter(open)) {
            let length = match &mut task.pipes[stream] {
                Some(pipe) if has_input[at] => save(pipe, &self.files[stream])?,
                // Reading the end of a pipe would touch the pages of a buffer, which each fork makes expensive again.
                _ => 0,
            };
            self.sizes[stream] += length as u64;
            if is_ready[at] && length == 0 {
                task.pipes[stream] = None;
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
#[inline(never)] // The buffer would otherwise enlarge the frame of the caller, which runs for every task.
fn save(pipe: &mut PipeReader, mut file: &File) -> io::Result<usize> {
    let mut buffer = [0; PIPE_BYTES];
    let length = pipe.read(&mut buffer)?;
    file.write_all(&buffer[..length])?;
    Ok(length)
}

fn errno(error: &io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::EIO, Errno::from_raw)
}
