//! Tests that the commands in the exercises of `examples/lab` print the output shown there.
//!
//! Numbers differ from run to run, so all numbers other than 0 are treated as equal.

use std::path::Path;
use std::process::{Command, Output};

use crate::common::{command_path, console, example, network, skip};
use tempfile::TempDir;

/// A directory with the state of the lab. Its nodes are ended when it is dropped.
struct Lab(TempDir);

impl Lab {
    /// Lets a shell use this directory, in the source tree, where the reader is.
    fn prepare(&self, shell: &mut Command) {
        let consistency = example("consistency");
        let commands = Path::new(command_path("storeserver")).parent().unwrap();
        assert!(consistency.starts_with(commands), "{consistency:?}");
        shell.current_dir(env!("CARGO_MANIFEST_DIR"));
        shell.env("LAB", self.0.path()).env("PROGRAMS", commands);
        // The nodes have the next ports.
        let before = network::free_port() - 1;
        shell.env("PORT", before.to_string());
    }

    /// Runs shell commands.
    fn run(&self, script: &str) -> Output {
        let mut shell = Command::new("sh");
        self.prepare(shell.args(["-c", script]));
        shell.output().unwrap()
    }

    /// Returns whether this machine can do what the page needs. If not, prints why its test is skipped.
    fn has_or_skips(&self, what: &str, script: &str) -> bool {
        let has = self
            .run(&format!("cd \"$LAB\" && {script}"))
            .status
            .success();
        if !has {
            skip(format!("{what} cannot be created"));
        }
        has
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let logs = self.run("tail -n 20 \"$LAB\"/*.log").stdout;
            eprintln!("{}", String::from_utf8_lossy(&logs));
        }
        self.run("examples/lab/lab stop");
    }
}

/// The text with one `N` for each number but 0.
fn masked(line: &str) -> String {
    let mut masked = String::new();
    let mut rest = line;
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        let (before, number) = rest.split_at(start);
        let end = number.find(|c: char| !c.is_ascii_digit());
        let (number, after) = number.split_at(end.unwrap_or(number.len()));
        masked += before;
        masked += if number == "0" { "0" } else { "N" };
        rest = after;
    }
    masked + rest
}

/// With `--sync interval` a load is lost only if the power fails within a second. So the nodes are
/// stopped right after it, and if even that was too late, any number of its keys may be left.
fn timed(command: &str) -> String {
    const NOW: &str = "$(date +%s%3N)";
    if let Some(load) = command.strip_suffix(" && examples/lab/lab power-cut") {
        let stop = format!("kill -STOP $(cat $LAB/*.pid) && took=$(({NOW} - began))");
        format!("began={NOW}; {load} && {stop} && examples/lab/lab power-cut")
    } else if command.ends_with("grep -c value") {
        let is_late = "[ $took -gt 900 ] && grep -q interval $LAB/options";
        format!("if {is_late}; then echo 0; else {command}; fi")
    } else {
        command.to_owned()
    }
}

/// Runs the commands of a page, and compares what each prints with what is shown.
fn run_page(lab: &Lab, page: &str) {
    // Cargo has built the commands for this test already.
    let typed = |command: &str| (!command.starts_with("cargo build")).then(|| timed(command));
    let directory = format!("logs in {}", lab.0.path().display());
    let normal = |line: &str| masked(&line.replace(&directory, "logs in target/lab"));
    console::run_page(page, |shell| lab.prepare(shell), typed, normal);
}

fn lab() -> Lab {
    Lab(tempfile::tempdir().unwrap())
}

#[test]
fn a_crash_of_a_node_breaks_a_store_with_one_replica_and_not_one_with_two() {
    long_test!();
    run_page(&lab(), include_str!("../../examples/lab/1-replicas.md"));
}

#[test]
fn a_power_cut_loses_what_was_acknowledged_and_not_synced_and_nothing_else() {
    long_test!();
    let lab = lab();
    let disk = "truncate -s 16M file && mkfs.ext4 -q file && mkdir directory && \
        mount -o loop file directory && umount directory";
    if lab.has_or_skips("a file system in a file", disk) {
        run_page(&lab, include_str!("../../examples/lab/2-power.md"));
    }
}

#[test]
fn a_split_in_which_both_sides_write_loses_a_value_and_says_so() {
    long_test!();
    let lab = lab();
    let name = format!("lab-probe-{}", std::process::id());
    let bridge = format!(
        "ip netns add {name} && ip -n {name} link add probe type bridge; \
         status=$?; ip netns del {name}; exit $status"
    );
    if lab.has_or_skips("a network namespace with a bridge", &bridge) {
        run_page(&lab, include_str!("../../examples/lab/3-split.md"));
    }
}
