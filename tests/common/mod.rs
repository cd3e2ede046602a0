//! Helpers that the tests share, such as running commands as child processes and polling for a condition.

#![allow(dead_code)] // No test file uses all of it.

use std::fmt::Display;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use thrifty_p2p::location::Location;

#[path = "../../examples/certificates/authority.rs"]
pub mod authority;
pub mod certificates;
#[path = "../../examples/consistency/checker.rs"]
#[allow(unused_imports)] // No test file uses all that it exports.
pub mod checker;
pub mod console;
#[cfg(target_os = "linux")]
pub mod entered;
#[cfg(target_os = "linux")]
pub mod firewall;
#[cfg(target_os = "linux")]
pub mod hosts;
pub mod http;
pub mod isolation;
pub mod large_list;
pub mod later_methods;
pub mod legacy;
mod legacy_handler;
mod legacy_messages;
#[cfg(target_os = "linux")]
mod links;
pub mod load;
pub mod namespace;
pub mod network;
pub mod raw;
pub mod stores;
#[cfg(target_os = "linux")]
mod switch;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod threads;
pub mod untrusted;

/// The timeout for everything that normally takes a moment.
pub const SOON: Duration = Duration::from_secs(20);

/// Reports that the current test, or a part of it, does not run. `.ci/run` fails unless the line is in
/// `.ci/skips.txt`.
pub fn skip(reason: impl Display) {
    let line = format!("skipped: {}: {reason}\n", test_name());
    // The test harness would capture `eprintln!`, and hide it because the test passes.
    io::stderr().write_all(line.as_bytes()).unwrap();
}

/// Returns the name of the current test, which the test harness has given to its thread.
fn test_name() -> String {
    thread::current().name().unwrap_or_default().to_owned()
}

/// Polls until `condition` holds.
///
/// # Panics
/// If it does not hold within `timeout`.
#[track_caller]
pub fn eventually(what: &str, timeout: Duration, mut condition: impl FnMut() -> bool) {
    let began = Instant::now();
    loop {
        // Taken first: a look that began in time and was slow is not the last one.
        let waited = began.elapsed();
        if condition() {
            return;
        }
        assert!(waited < timeout, "not within {timeout:?}: {what}");
        // Many conditions start a command or call all nodes, which need the processor themselves.
        thread::sleep((waited / 10).clamp(Duration::from_millis(5), Duration::from_millis(50)));
    }
}

/// Sets a flag when it is dropped. Scoped threads that run until then end also if their test fails.
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

/// The path of one of the crate's commands.
pub fn command_path(name: &str) -> &'static str {
    match name {
        "locatekeys" => env!("CARGO_BIN_EXE_locatekeys"),
        "location" => env!("CARGO_BIN_EXE_location"),
        "locationstatus" => env!("CARGO_BIN_EXE_locationstatus"),
        "storeserver" => env!("CARGO_BIN_EXE_storeserver"),
        "storeput" => env!("CARGO_BIN_EXE_storeput"),
        "storeget" => env!("CARGO_BIN_EXE_storeget"),
        "storedel" => env!("CARGO_BIN_EXE_storedel"),
        "storeprimer" => env!("CARGO_BIN_EXE_storeprimer"),
        "storetest" => env!("CARGO_BIN_EXE_storetest"),
        "storestatus" => env!("CARGO_BIN_EXE_storestatus"),
        "storeload" => env!("CARGO_BIN_EXE_storeload"),
        "storedump" => env!("CARGO_BIN_EXE_storedump"),
        "storelist" => env!("CARGO_BIN_EXE_storelist"),
        "storelock" => env!("CARGO_BIN_EXE_storelock"),
        "storework" => env!("CARGO_BIN_EXE_storework"),
        "storebench" => env!("CARGO_BIN_EXE_storebench"),
        _ => panic!("there is no program {name}"),
    }
}

/// Returns a command that runs Cargo from within a test.
fn cargo() -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    for (variable, _) in std::env::vars_os() {
        // Cargo sets these for a test. Build scripts that read them would run again, and
        // their dependents would be rebuilt.
        let text = variable.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(&variable);
        }
    }
    cargo
}

/// Runs the calling test again with more optimization than the test profile has, and returns true once it has passed.
/// Returns false if the caller is optimized already. The first build takes minutes.
pub fn has_passed_optimized() -> bool {
    const LEVEL: &str = "CARGO_PROFILE_TEST_OPT_LEVEL";
    if !cfg!(debug_assertions) || std::env::var_os(LEVEL).is_some() {
        return false;
    }
    let mut run = cargo();
    run.envs([(LEVEL, "2"), ("CARGO_PROFILE_TEST_CODEGEN_UNITS", "1")]);
    run.env(
        "CARGO_TARGET_DIR",
        concat!(env!("CARGO_TARGET_TMPDIR"), "/optimized"),
    );
    run.args(["test", "--quiet", "--test", env!("CARGO_CRATE_NAME")]);
    run.args([
        "--",
        "--nocapture",
        "--exact",
        thread::current().name().unwrap(),
    ]);
    let output = run.output().unwrap();
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && printed.contains("ok. 1 passed"),
        "{printed}"
    );
    true
}

/// The path of one of the crate's examples. Builds it first, because Cargo builds no examples
/// when it runs a single test file.
pub fn example(name: &str) -> PathBuf {
    let mut build = cargo();
    build.args(["build", "--quiet", "--profile=test", "--example", name]);
    build.arg("--message-format=json-render-diagnostics");
    let built = build.stderr(Stdio::inherit()).output().unwrap();
    assert!(built.status.success(), "cannot build the example {name}");
    serde_json::Deserializer::from_slice(&built.stdout)
        .into_iter::<serde_json::Value>()
        .map(Result::unwrap)
        .filter(|message| message["target"]["name"] == name)
        .find_map(|message| message["executable"].as_str().map(PathBuf::from))
        .expect("Cargo names the program that it has built")
}

/// A node as a child process. It is killed when dropped; its stderr is printed if the test
/// fails.
pub struct NodeProcess {
    child: Child,
    name: String,
    stderr: Arc<Mutex<Vec<String>>>,
    /// Fills `stderr`.
    collector: JoinHandle<()>,
    pub location: Location,
}

impl NodeProcess {
    /// Starts a node at a free port, and waits until it serves.
    pub fn start(name: &str, arguments: &[&str]) -> NodeProcess {
        let ports = ["--port", "0"];
        NodeProcess::start_exactly(name, &[&ports, arguments].concat())
    }

    /// Starts the first node of a new network, and waits until it serves.
    pub fn start_bootstrap(name: &str) -> NodeProcess {
        NodeProcess::start(name, &["--bootstrap"])
    }

    /// Starts a node with exactly these arguments, and waits until it serves.
    pub fn start_exactly(name: &str, arguments: &[&str]) -> NodeProcess {
        let mut node = NodeProcess::spawn(name, arguments);
        node.wait_until_it_serves();
        node
    }

    /// Starts a node. Does not wait until it serves. Port 0 stands for a [`network::free_high_port`].
    pub fn spawn(name: &str, arguments: &[&str]) -> NodeProcess {
        NodeProcess::spawn_in(&[], name, arguments)
    }

    /// The same with further variables, each as `NAME=value`.
    pub fn spawn_in(environment: &[&str], name: &str, arguments: &[&str]) -> NodeProcess {
        let is_any_port = |pair: &[&str]| matches!(pair, ["--port" | "-p", "0"]);
        let any_port = arguments.windows(2).position(is_any_port);
        let mut arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
        if let Some(option) = any_port {
            arguments[option + 1] = network::free_high_port().to_string();
        }
        // It must get SIGHUP, also if the tests were started by `nohup`.
        let mut command = Command::new("env");
        command
            .arg("--default-signal=HUP")
            .args(environment)
            .arg(command_path(name));
        command.args(&arguments);
        NodeProcess::spawn_command(command, format!("{name} {}", arguments.join(" ")))
    }

    /// Starts a node by a command that becomes the node's process. Does not wait until it
    /// serves.
    pub fn spawn_command(mut command: Command, name: String) -> NodeProcess {
        // Short pauses of the process, which excuse it, are logged at this level.
        if command.get_args().all(|argument| argument != "-v") {
            command.env("RUST_LOG", "info,thrifty_p2p::node::log=debug");
        }
        // A store node that cannot hand its keys over would otherwise save them in the source tree.
        if command.get_current_dir().is_none() {
            command.env("STATE_DIRECTORY", env!("CARGO_TARGET_TMPDIR"));
        }
        let mut child = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap_or_else(|e| panic!("cannot start {name}: {e}"));
        let stderr = Arc::new(Mutex::new(Vec::new()));
        let collector = collect_lines(child.stderr.take().unwrap(), stderr.clone());
        let location = Location::new("0.0.0.0", 1).unwrap();
        NodeProcess {
            child,
            name,
            stderr,
            collector,
            location,
        }
    }

    /// Waits until the node logs that it serves, and takes its location from that line.
    pub fn wait_until_it_serves(&mut self) {
        const SERVING: &str = "Starting the server at ";
        // It may read a directory and wait for its peer.
        eventually(&format!("{} serves", self.name), 3 * SOON, || {
            self.says(SERVING) || self.try_wait().is_some()
        });
        let line = self
            .lines()
            .into_iter()
            .find(|line| line.contains(SERVING))
            .unwrap_or_else(|| panic!("{} has ended: {:?}", self.name, self.lines().last()));
        let (_, rest) = line.split_once(SERVING).unwrap();
        self.location = rest.trim_end_matches('.').parse().unwrap();
    }

    /// The lines that the node has logged so far.
    pub fn lines(&self) -> Vec<String> {
        self.stderr.lock().unwrap().clone()
    }

    /// Waits until the node has logged a line that contains `text`.
    #[track_caller]
    pub fn wait_for(&self, text: &str) {
        eventually(&format!("{} logs {text:?}", self.name), SOON, || {
            self.says(text)
        });
    }

    /// Returns whether the node has logged a line that contains `text`. The log of a running node lags: for a line
    /// that must come, use [`NodeProcess::wait_for`].
    pub fn says(&self, text: &str) -> bool {
        self.lines().iter().any(|line| line.contains(text))
    }

    /// How many lines the node has logged so far, for [`NodeProcess::has_logged_since`].
    pub fn log_position(&self) -> usize {
        self.stderr.lock().unwrap().len()
    }

    /// Returns whether the node has logged a line that ends in one of `texts` since `position`. A reason at
    /// the end of the line (": it left") is ignored.
    pub fn has_logged_since(&self, position: usize, texts: &[String]) -> bool {
        let lines = self.stderr.lock().unwrap();
        lines[position..].iter().any(|line| {
            let event = line.split(": it ").next().unwrap_or(line);
            texts.iter().any(|text| event.ends_with(text.as_str()))
        })
    }

    /// The node's `address:port`, for options.
    pub fn at(&self) -> &str {
        self.location.name()
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Sends the signal with this name, for example `INT`. After `STOP`, waits until it has effect.
    pub fn signal(&self, name: &str) {
        let signal: Signal = format!("SIG{name}").parse().unwrap();
        kill(Pid::from_raw(self.id() as i32), signal).unwrap();
        if signal == Signal::SIGSTOP {
            eventually("the node stops", SOON, || self.is_stopped());
        }
    }

    /// Sends SIGTERM so that the first thread after the main thread takes it, as may happen with any signal.
    pub fn terminate_through_another_thread(&self) {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.id())).unwrap();
        let second = threads.flatten().nth(1).unwrap().file_name();
        let id = second.to_str().unwrap().parse().unwrap();
        kill(Pid::from_raw(id), Signal::SIGTERM).unwrap();
    }

    /// Returns whether all threads have stopped. They go on until the one that takes the signal has had its turn.
    fn is_stopped(&self) -> bool {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.id())).unwrap();
        let stat = |thread: std::fs::DirEntry| std::fs::read_to_string(thread.path().join("stat"));
        threads
            .flatten()
            .flat_map(stat)
            .all(|stat| stat.contains(") T "))
    }

    /// Waits until the process has ended, perhaps after a handoff.
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        let mut status = None;
        let name = self.name.clone();
        eventually(&format!("{name} ends"), 3 * SOON, || {
            status = self.try_wait();
            status.is_some()
        });
        status.unwrap()
    }

    /// The exit status, if the process has ended. Then all of its log is there.
    pub fn try_wait(&mut self) -> Option<ExitStatus> {
        let status = self.child.try_wait().unwrap()?;
        eventually("the log ends", SOON, || self.collector.is_finished());
        Some(status)
    }

    /// Sends SIGINT, as ctrl-C does, and waits until the process has ended.
    pub fn interrupt(&mut self) -> ExitStatus {
        self.signal("INT");
        self.wait()
    }

    /// Sends SIGKILL, and waits until the process has ended.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if thread::panicking() {
            let log = self.lines().join("\n");
            eprintln!("--- the log of {}:\n{log}\n---", self.name);
        }
    }
}

/// Kills nodes so that none sees another one end, and waits until all have ended.
pub fn kill_at_once<'a>(nodes: impl IntoIterator<Item = &'a mut NodeProcess>) {
    let mut nodes: Vec<_> = nodes.into_iter().collect();
    nodes.iter().for_each(|node| node.signal("STOP"));
    nodes.iter_mut().for_each(|node| node.child.kill().unwrap());
    nodes.into_iter().for_each(NodeProcess::kill);
}

/// Starts a thread that appends the child's lines as they arrive.
fn collect_lines(
    stderr: impl Read + Send + 'static,
    lines: Arc<Mutex<Vec<String>>>,
) -> JoinHandle<()> {
    thread::spawn(move || {
        for line in BufReader::new(stderr).lines().map_while(Result::ok) {
            lines.lock().unwrap().push(line);
        }
    })
}

/// The processor time that the node has used, in hundredths of a second.
pub fn ticks(node: &NodeProcess) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", node.id())).unwrap();
    let (_, after_name) = stat.rsplit_once(')').unwrap();
    let fields: Vec<&str> = after_name.split_whitespace().collect();
    fields[11..13]
        .iter()
        .map(|f| f.parse::<u64>().unwrap())
        .sum()
}

/// The node's resident memory.
pub fn resident_kilobytes(node: &NodeProcess) -> u64 {
    memory_kilobytes(node, "VmRSS")
}

/// The part of that which no other process shares: heaps and stacks.
pub fn anonymous_kilobytes(node: &NodeProcess) -> u64 {
    memory_kilobytes(node, "RssAnon")
}

/// The largest resident memory that the node ever had. Linux counts it inexactly, so it can fall a little.
pub fn peak_kilobytes(node: &NodeProcess) -> u64 {
    memory_kilobytes(node, "VmHWM")
}

fn memory_kilobytes(node: &NodeProcess, measure: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.id())).unwrap();
    let line = status
        .lines()
        .find(|line| line.starts_with(measure))
        .unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Runs a command to its end.
pub fn run(name: &str, arguments: &[&str]) -> Output {
    run_with_input(name, arguments, b"")
}

/// The exit status and the stderr of a command that has ended.
pub fn ended(output: &Output) -> (Option<i32>, String) {
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    (output.status.code(), stderr)
}

/// Runs a command to its end, with `input` on its stdin.
pub fn run_with_input(name: &str, arguments: &[&str], input: &[u8]) -> Output {
    pipe(Command::new(command_path(name)).args(arguments), input)
}

/// Runs a command to its end, with `input` on its stdin.
pub fn pipe(command: &mut Command, input: &[u8]) -> Output {
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let input = input.to_vec();
    // This fails if the command ends before it has read its input, which is no error.
    let writer = thread::spawn(move || drop(stdin.write_all(&input)));
    let output = child.wait_with_output().unwrap();
    writer.join().unwrap();
    output
}
