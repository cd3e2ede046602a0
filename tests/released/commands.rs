//! Finds and starts the commands of the releases, and the current ones.
//!
//! `THRIFTY_RELEASED` names a directory that has a directory of commands for each release, named after its
//! commit. `.ci/run` builds them from the history.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::common::{NodeProcess, command_path, skip};

/// Version 0.1.0, which has no counters, watches, locks or Redis port.
pub const A2023BA: &str = "a2023ba";

/// Version 0.1.1.
pub const B845DF0: &str = "b845df0";

/// Version 0.1.2.
pub const A4B07B1: &str = "a4b07b1";

/// The releases whose store nodes cannot share a cluster with the current ones.
pub const RETIRED: [&str; 3] = [A2023BA, B845DF0, A4B07B1];

/// Version 0.1.3.
pub const E285748: &str = "e285748";

/// Returns the directory with the commands of a release. Reports a skip if there is none.
pub fn released(commit: &str) -> Option<PathBuf> {
    let directory = std::env::var_os("THRIFTY_RELEASED").map(|all| Path::new(&all).join(commit));
    let directory = directory.filter(|directory| directory.is_dir());
    if directory.is_none() {
        skip(format!("there is no directory $THRIFTY_RELEASED/{commit}"));
    }
    directory
}

/// Returns the directory with the current commands.
pub fn today() -> &'static Path {
    Path::new(command_path("storeserver")).parent().unwrap()
}

/// Starts a node, and waits until it serves.
pub fn start(executable: PathBuf, options: &[&str]) -> NodeProcess {
    let mut command = Command::new(&executable);
    command.arg("--advertise=127.0.0.1").args(options);
    let mut node = NodeProcess::spawn_command(command, format!("{executable:?} {options:?}"));
    node.wait_until_it_serves();
    node
}
