//! `Reference`: a real server. It is `redis-server`, or the command in `THRIFTY_REDIS_SERVER`.

use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::common::network::free_high_port;
use crate::common::{SOON, eventually};
use crate::{connect_to, is_installed};

/// The server is killed when this is dropped.
pub struct Reference {
    process: Child,
    pub port: u16,
    pub directory: TempDir,
}

pub fn program() -> String {
    std::env::var("THRIFTY_REDIS_SERVER").unwrap_or("redis-server".into())
}

impl Reference {
    /// Starts a server with these options, or reports that the test is skipped.
    pub fn start(options: &str) -> Option<Reference> {
        Reference::with_file("save ''", options)
    }

    /// Works like `start`, with these lines in its configuration file.
    pub fn with_file(lines: &str, options: &str) -> Option<Reference> {
        if !is_installed(&program(), Command::new(program()).arg("--version")) {
            return None;
        }
        let (port, directory) = (free_high_port(), tempfile::tempdir().unwrap());
        std::fs::write(directory.path().join("conf"), lines).unwrap();
        let process = Command::new(program())
            .arg("conf")
            .args(["--bind", "127.0.0.1", "--port", &port.to_string()])
            .args(options.split_whitespace())
            .current_dir(&directory)
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let server = Reference {
            process,
            port,
            directory,
        };
        eventually("the server listens", SOON, || connect_to(port).is_ok());
        Some(server)
    }
}

impl Drop for Reference {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
