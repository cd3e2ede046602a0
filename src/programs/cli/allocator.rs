//! Keeps glibc's allocator from holding on to the buffers of past requests.
//!
//! Once a large buffer has been freed, glibc serves buffers of that size from its arenas. Each arena then keeps up to
//! 64 MiB of free memory, and there are eight arenas for each processor of the host. Safe code can change this only
//! through the environment, which glibc reads before `main`. The program therefore executes itself once more, which
//! keeps its process id and its open files.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::Arc;

use super::streams;

/// If this variable is set, the allocator is left as it is. The settings themselves cannot mark the second
/// execution, because glibc removes them from the environment of a privileged program.
const IS_TUNED: &str = "THRIFTY_MALLOC_TUNED";

/// Executes the program `name` again with limits for the allocator, except for those that the operator has set.
/// Returns if that has been done already or is not possible. This must be the first thing that `main` does.
///
/// With more `arenas`, threads wait less for each other, but a burst of threads leaves more memory behind.
pub(crate) fn tune(name: &str, arenas: usize) {
    if !cfg!(all(target_os = "linux", target_env = "gnu")) || env::var_os(IS_TUNED).is_some() {
        return;
    }
    // An executable with another name may be a loader or an emulator, which would expect other arguments.
    let mut arguments = env::args_os();
    let program = env::current_exe().ok().filter(|path| path.ends_with(name));
    let (Some(program), Some(called_as)) = (program, arguments.next()) else {
        return;
    };
    let mut command = Command::new(program);
    command.arg0(called_as).args(arguments).env(IS_TUNED, "1");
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
    let _ = command.exec();
    // The failed attempt has restored the default action of SIGPIPE, with which a closed pipe would end the node.
    let _ = signal_hook::flag::register(signal_hook::consts::SIGPIPE, Arc::default());
}
