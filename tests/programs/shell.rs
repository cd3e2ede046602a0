//! `Shell`: runs lines as a user types them.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::common::{NodeProcess, ended, program};

/// A shell in an empty folder, with the programs and a store of one node.
pub struct Shell {
    node: NodeProcess,
    folder: TempDir,
}

impl Shell {
    pub fn new() -> Shell {
        Shell {
            node: NodeProcess::start_bootstrap("storeserver"),
            folder: tempfile::tempdir().unwrap(),
        }
    }

    /// The process id of the node.
    pub fn node_id(&self) -> u32 {
        self.node.id()
    }

    pub fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        fs::write(self.folder.path().join(name), bytes).unwrap();
    }

    /// Stdout and stderr of a line that ends with this status.
    #[track_caller]
    pub fn run(&self, status: i32, line: &str) -> (String, String) {
        let programs = Path::new(program("storeload")).parent().unwrap().display();
        let output = Command::new("sh")
            .args(["-ec", line])
            .env(
                "PATH",
                format!("{programs}:{}", std::env::var("PATH").unwrap()),
            )
            .env("THRIFTY_PEER", self.node.at())
            .current_dir(&self.folder)
            .output()
            .unwrap();
        let (code, stderr) = ended(&output);
        assert_eq!(code, Some(status), "{line}: {stderr}");
        (String::from_utf8(output.stdout).unwrap(), stderr)
    }

    #[track_caller]
    pub fn says(&self, status: i32, line: &str, words: &str) {
        let (_, stderr) = self.run(status, line);
        assert!(stderr.contains(words), "{line}: {stderr}");
    }

    /// The sorted dump of the store, which is empty afterwards. Times are rounded: a load moves them by the
    /// time that its call takes.
    pub fn take(&self) -> String {
        let dump = "storedump | LC_ALL=C sort | sed -E 's/(expires=.*).{6}$/\\1500000/'";
        self.run(0, &format!("{dump}; storedel --prefix '' --yes >&2"))
            .0
    }
}
