//! `Shell`: runs lines as a user types them.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::common::{NodeProcess, command_path, ended};

/// Defines `await FILE`, which waits until a file has content, and `gone FILE`, which waits until the process
/// whose id is in that file has exited. Both fail after a minute.
const HELPERS: &str = r#"
poll() { n=0; until "$@"; do n=$((n + 1)); [ $n -lt 3000 ] || exit 99; sleep 0.02; done; }
await() { poll test -s "$1"; }
has_exited() { ! grep -qs '^State:.[^Z]' "/proc/$(cat "$1")/status"; }
gone() { poll has_exited "$1"; }
"#;

/// A shell in an empty directory, with the commands and a store of one node.
pub struct Shell {
    node: NodeProcess,
    directory: TempDir,
}

impl Shell {
    pub fn new() -> Shell {
        Shell {
            node: NodeProcess::start_bootstrap("storeserver"),
            directory: tempfile::tempdir().unwrap(),
        }
    }

    /// The process id of the node.
    pub fn node_id(&self) -> u32 {
        self.node.id()
    }

    pub fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        fs::write(self.directory.path().join(name), bytes).unwrap();
    }

    /// Stdout and stderr of a line that ends with this status.
    #[track_caller]
    pub fn run(&self, status: i32, line: &str) -> (String, String) {
        let commands = Path::new(command_path("storeload"))
            .parent()
            .unwrap()
            .display();
        let output = Command::new("sh")
            .args(["-ec", line])
            .env(
                "PATH",
                format!("{commands}:{}", std::env::var("PATH").unwrap()),
            )
            .env("THRIFTY_PEER", self.node.at())
            .current_dir(&self.directory)
            .output()
            .unwrap();
        let (code, stderr) = ended(&output);
        assert_eq!(code, Some(status), "{line}: {stderr}");
        (String::from_utf8(output.stdout).unwrap(), stderr)
    }

    /// Like [`run`](Shell::run), with the functions of [`HELPERS`].
    #[track_caller]
    pub fn script(&self, status: i32, lines: &str) -> (String, String) {
        self.run(status, &format!("{HELPERS}{lines}"))
    }

    #[track_caller]
    pub fn says(&self, status: i32, line: &str, words: &str) {
        let (_, stderr) = self.run(status, line);
        assert!(stderr.contains(words), "{line}: {stderr}");
    }

    /// The sorted dump of the store, which is empty afterwards. Times are rounded: a load moves them by the
    /// time that its call takes.
    pub fn take(&self) -> String {
        let dump = "storedump --no-end | LC_ALL=C sort | sed -E 's/(expires=.*).{6}$/\\1500000/'";
        self.run(0, &format!("{dump}; storedel --prefix '' --yes >&2"))
            .0
    }
}
