//! Runs the programs in `data/released/26390ca`, which follow the guide of that release and are never edited.

use std::path::Path;
use std::process::Command;

use crate::commands::{released, today};
use crate::common::namespace::Namespace;
use crate::common::{NodeProcess, skip};

/// Runs a program with the Python package in `package`, and with today's commands. Returns what it has printed.
fn run(host: &Namespace, package: &Path, arguments: &[&str]) -> String {
    let mut command = host.tool(&python());
    command
        .arg("-B")
        .args(arguments)
        .env("BIN", today())
        .env("PYTHONPATH", package);
    command.current_dir(root().join("tests/data/released/26390ca"));
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn python() -> String {
    std::env::var("THRIFTY_PYTHON").unwrap_or_else(|_| "python3".into())
}

/// Returns a host on which the programs can use their fixed ports. Reports a skip if they cannot run.
fn host() -> Option<Namespace> {
    let imports = Command::new(python())
        .args(["-c", "import redis, thrift"])
        .output();
    match (imports, Namespace::new("programs")) {
        (Ok(imports), Ok(host)) if imports.status.success() => Some(host),
        _ => {
            skip("it needs a Python with redis and thrift, and root for a network namespace");
            None
        }
    }
}

fn follow_the_guide(package: &Path) {
    let Some(host) = host() else { return };
    let mut server = host.command("storeserver");
    server.args(["--bootstrap", "--bind=127.0.0.1", "--redis=6379"]);
    let mut node = NodeProcess::spawn_command(server, "storeserver".into());
    node.wait_until_it_serves();
    assert!(run(&host, package, &["api.py", node.at(), "6379"]).contains("passes"));
}

#[test]
fn a_released_program_works_with_the_current_package() {
    follow_the_guide(&root().join("examples/python"));
}

#[test]
fn a_released_program_works_with_the_released_package() {
    let Some(old) = released() else { return };
    follow_the_guide(&old.join("python"));
}

#[test]
fn stores_with_collections_jobs_and_unfinished_transactions_open_whole() {
    let Some(host) = host() else { return };
    let printed = run(&host, &root().join("examples/python"), &["stored.py"]);
    assert!(printed.contains("are whole"), "{printed}");
}
