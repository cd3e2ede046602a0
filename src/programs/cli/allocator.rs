//! Keeps glibc's allocator from holding on to the buffers of past requests.
//!
//! Once a large buffer has been freed, glibc serves buffers of that size from its arenas. Each arena then keeps up to
//! 64 MiB of free memory, and there are eight arenas for each processor of the host. Safe code can change this only
//! through the environment, which glibc reads before `main`. The program therefore executes itself once more, which
//! keeps its process id and its open files.
//!
//! jemalloc and mimalloc need no such step, and are faster through the caches that they give each thread. But a node
//! has a thread for each Thrift connection, and those caches multiply the memory of an idle connection.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::{env, fs};

use super::streams;

/// If this variable is set, the allocator is left as it is. The settings themselves cannot mark the second
/// execution, because glibc removes them from the environment of a privileged program.
const IS_TUNED: &str = "THRIFTY_MALLOC_TUNED";

/// Executes the program again with limits for the allocator, except for those that the operator has set.
/// Returns if that has been done already or is not possible. This must be the first thing that `main` does.
///
/// With more `arenas`, threads wait less for each other, but a burst of threads leaves more memory behind.
pub(crate) fn tune(arenas: usize) {
    if !cfg!(all(target_os = "linux", target_env = "gnu")) {
        return;
    }
    if env::var_os(IS_TUNED).is_some() {
        return restore_process_name();
    }
    let Err(e) = execute_again(arenas);
    // The failed attempt has restored the default action of SIGPIPE, with which a closed pipe would end the node.
    let _ = signal_hook::flag::register(signal_hook::consts::SIGPIPE, Arc::default());
    let _ = writeln!(
        io::stderr(),
        "warning: this node may hold on to freed memory, because it cannot execute itself again: {e}"
    );
}

/// Linux names a process after the file that it has executed, but `ps` and `pkill` should see the name of the link.
fn restore_process_name() {
    if let Some(called_as) = env::args_os().next()
        && let Some(name) = Path::new(&called_as).file_name()
    {
        let _ = fs::write("/proc/self/comm", name.as_bytes());
    }
}

fn execute_again(arenas: usize) -> io::Result<!> {
    // If a loader has started the program, the executable is that loader, and only the kernel has its arguments.
    let line = fs::read("/proc/self/cmdline")?;
    let words = line
        .strip_suffix(b"\0")
        .unwrap_or(&line)
        .split(|byte| *byte == 0);
    let mut arguments = words.map(OsStr::from_bytes);
    let mut command = Command::new(env::current_exe()?);
    command
        .arg0(arguments.next().unwrap_or_default())
        .args(arguments)
        .env(IS_TUNED, "1");
    for (variable, value) in [
        // Buffers of this size get mappings of their own, up to a number that leaves enough mappings for threads.
        ("MALLOC_MMAP_THRESHOLD_", 2 << 20),
        ("MALLOC_MMAP_MAX_", 1_000),
        // An arena gives back the free memory at its end when there is this much.
        ("MALLOC_TRIM_THRESHOLD_", 4 << 20),
        ("MALLOC_ARENA_MAX", arenas),
    ] {
        if env::var_os(variable).is_none() {
            command.env(variable, value.to_string());
        }
    }
    streams::keep_streams_closed();
    Err(command.exec())
}
