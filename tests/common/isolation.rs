//! `isolated_test!`: runs a test in a network namespace that has only loopback.
//!
//! Generated input can name any address, and a node may call that address. The test therefore starts itself
//! again under `unshare`, and the threads and nodes of that process cannot reach another host or a server of
//! this machine.

#![allow(unused_imports, unused_macros)] // No test file uses all of it.

use std::env;
use std::io::{self, BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

use super::{skip, test_name};

/// Set in the process that runs in the namespace.
const INSIDE: &str = "THRIFTY_ISOLATED";

/// Prepares the namespace and runs its arguments. A resolver such as nscd or Avahi would look up names from
/// outside the namespace, so its socket in `/run` is hidden.
const PREPARE: &str =
    r#"PATH=$PATH:/usr/sbin:/sbin ip link set lo up && mount -n -t tmpfs none /run && exec "$@""#;

/// The ways to create the namespace: as root, or in a user namespace.
const UNSHARE_OPTIONS: [&[&str]; 2] = [
    &["--net", "--mount"],
    &["--net", "--mount", "--map-root-user"],
];

/// Runs the rest of a test in a process of its own in the namespace, or skips it if there can be no namespace.
/// The test must print to stderr, because the stdout of that process is discarded.
macro_rules! isolated_test {
    () => {
        if !$crate::common::isolation::is_inside() {
            return $crate::common::isolation::run_inside();
        }
    };
}
pub(crate) use isolated_test;

/// Returns true if this process was started by [`run_inside`].
///
/// # Panics
/// If it seems so, but the process has an interface other than loopback.
pub fn is_inside() -> bool {
    if env::var_os(INSIDE).is_none() {
        return false;
    }
    for interface in getifaddrs().unwrap() {
        let (name, flags) = (interface.interface_name, interface.flags);
        assert!(
            flags.contains(InterfaceFlags::IFF_LOOPBACK) || !flags.contains(InterfaceFlags::IFF_UP),
            "{INSIDE} is set, but this process has the interface {name}"
        );
    }
    true
}

/// Runs the current test again in a new namespace, and passes on its stderr.
///
/// # Panics
/// If the test fails there.
pub fn run_inside() {
    let works = |options: &&[&str]| {
        let trial = unshare(options).arg("true").output();
        trial.is_ok_and(|output| output.status.success())
    };
    let Some(options) = UNSHARE_OPTIONS.into_iter().find(works) else {
        return skip("a network namespace needs unshare, ip, and root or user namespaces");
    };
    let mut test = unshare(options);
    test.arg(env::current_exe().unwrap()).env(INSIDE, "1");
    test.args(["--exact", &test_name(), "--nocapture"]);
    test.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = test.spawn().unwrap();
    for line in BufReader::new(child.stderr.take().unwrap()).split(b'\n') {
        let line = format!("{}\n", String::from_utf8_lossy(&line.unwrap()));
        if line.starts_with("skipped: ") {
            io::stderr().write_all(line.as_bytes()).unwrap();
        } else {
            eprint!("{line}");
        }
    }
    let output = child.wait_with_output().unwrap();
    // A name that matches no test would also give the exit status 0.
    let has_run = String::from_utf8_lossy(&output.stdout).contains(" 1 passed;");
    assert!(
        output.status.success() && has_run,
        "the test has not passed in its namespace ({})",
        output.status
    );
}

/// Returns a command that runs its further arguments in a new namespace.
fn unshare(options: &[&str]) -> Command {
    let mut command = Command::new("unshare");
    command.args(options).args(["sh", "-c", PREPARE, "sh"]);
    command
}
