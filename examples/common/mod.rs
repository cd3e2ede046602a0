//! Helpers that the benchmark examples share: finding the built commands, running a store node as a child
//! process, and summarizing results.

#![allow(dead_code)] // Each example uses only some of the helpers.

use std::io::{self, BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread;

use thrifty_p2p::location::Location;

/// Returns the path of a command that was built with the same profile as this example.
pub fn command_path(name: &str) -> io::Result<PathBuf> {
    let example = std::env::current_exe()?;
    let directory = example.ancestors().nth(2).ok_or(io::ErrorKind::NotFound)?;
    Ok(directory.join(name))
}

/// A store node that runs as a child process. Dropping it kills the process.
pub struct Node {
    process: Child,
    /// The address at which the node accepts calls.
    pub location: Location,
}

impl Node {
    /// Starts `storeserver` on a free port and waits until it is serving. The node joins the cluster of
    /// `peer`, or starts a new cluster if `peer` is `None`.
    pub fn start(peer: Option<&Location>) -> io::Result<Node> {
        const SERVING: &str = "Starting the server at ";
        let mut command = Command::new(command_path("storeserver")?);
        command.args(["--advertise", "127.0.0.1", "-p", "0"]);
        match peer {
            Some(peer) => command.args(["-h", peer.name()]),
            None => command.arg("--bootstrap"),
        };
        command.stdin(Stdio::null()).stderr(Stdio::piped());
        let mut process = command.spawn()?;
        let stderr = process.stderr.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let mut lines = BufReader::new(stderr).lines().map_while(Result::ok);
        let location = lines.find_map(|line| {
            let (_, location) = line.split_once(SERVING)?;
            location.trim_end_matches('.').parse().ok()
        });
        // Keep draining stderr, so that the node does not block on a full pipe.
        thread::spawn(move || lines.for_each(drop));
        let ended = || io::Error::other("storeserver exited before it started serving");
        let location = location.ok_or_else(ended)?;
        Ok(Node { process, location })
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns the median, or NaN if there are no values. Of two middle values, it returns the higher one.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// Describes the machine, and warns if this is a debug build.
pub fn machine() -> String {
    let cores = thread::available_parallelism().map_or(0, |cores| cores.get());
    let build = ["", ", a debug build, not for measurements"][usize::from(cfg!(debug_assertions))];
    format!("{cores} cores{build}")
}
