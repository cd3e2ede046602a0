//! Finds and starts the commands of the last release, which `.ci/release` builds, and the current ones.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::common::{NodeProcess, command_path, skip};

/// Returns the directory with the commands of the last release, whose Python package is in its `python`. Reports a
/// skip if there is none.
pub fn released() -> Option<PathBuf> {
    let directory = std::env::var_os("THRIFTY_RELEASED").map(PathBuf::from);
    let directory = directory.filter(|directory| directory.is_dir());
    if directory.is_none() {
        skip("there is no directory $THRIFTY_RELEASED");
    }
    directory
}

/// Returns the directory with the current commands.
pub fn today() -> &'static Path {
    Path::new(command_path("storeserver")).parent().unwrap()
}

pub fn spawn(commands: &Path, options: &[&str]) -> NodeProcess {
    let mut command = Command::new(commands.join("storeserver"));
    command.arg("--advertise=127.0.0.1").args(options);
    NodeProcess::spawn_command(command, format!("{commands:?} {options:?}"))
}

/// Starts a store node, and waits until it serves.
pub fn start(commands: &Path, options: &[&str]) -> NodeProcess {
    let mut node = spawn(commands, options);
    node.wait_until_it_serves();
    node
}
