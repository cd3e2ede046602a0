//! Tests the commands under container conditions: as process 1, and with peers whose names do not resolve yet.
//!
//! Needs root, `unshare` and `ip`.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

use crate::common::namespace::Namespace;
use crate::common::{NodeProcess, SOON, command_path, eventually, skip};

/// Starts a command as process 1 of a namespace. Signals to it are for [`signal_first`].
fn start_first(name: &str, arguments: &[&str]) -> NodeProcess {
    let mut command = Command::new("unshare");
    command.args(["--pid", "--fork", "--kill-child", command_path(name)]);
    command.args(arguments);
    NodeProcess::spawn_command(command, format!("{name} as process 1"))
}

/// Sends SIGTERM to the process 1 that `unshare` has started. The kernel drops it without a handler.
fn signal_first(unshare: &NodeProcess) {
    let children = format!("/proc/{0}/task/{0}/children", unshare.id());
    let first = fs::read_to_string(children).unwrap_or_default();
    // It may have ended.
    let _ = Command::new("kill")
        .args(["-s", "TERM", first.trim()])
        .output();
}

/// Returns whether this process can create a PID namespace.
fn has_namespaces() -> bool {
    let made = Command::new("unshare")
        .args(["--pid", "--fork", "true"])
        .status();
    let is_made = made.is_ok_and(|status| status.success());
    if !is_made {
        skip("no PID namespace can be created");
    }
    is_made
}

#[test]
fn a_signal_ends_a_node_in_a_container_while_it_reads_its_directory() {
    if !has_namespaces() {
        return;
    }
    let data = tempfile::tempdir().unwrap();
    let state = data.path().join("node.json");
    // Reading it waits for somebody who writes.
    mkfifo(&state, Mode::S_IRWXU).unwrap();
    let data = data.path().to_str().unwrap();
    let mut node = start_first("storeserver", &["--bootstrap", "-p", "0", "--data", data]);
    let is_reading = || {
        let opened = fs::read_dir(data).unwrap().count();
        opened > 1
    };
    eventually("the node has locked its directory", SOON, is_reading);
    signal_first(&node);
    assert_eq!(node.wait().code(), Some(0));
}

#[test]
fn a_signal_ends_a_node_in_a_container_while_it_waits_for_a_peer() {
    if !has_namespaces() {
        return;
    }
    // It accepts connections and never replies.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let peer = silent.local_addr().unwrap().to_string();
    let mut node = start_first("location", &["-p", "0", "-h", &peer]);
    node.wait_for("waiting for a peer");
    signal_first(&node);
    assert_eq!(node.wait().code(), Some(0));
}

#[test]
fn a_signal_ends_a_client_in_a_container() {
    if !has_namespaces() {
        return;
    }
    let node = NodeProcess::start_bootstrap("storeserver");
    let mut client = start_first("storestatus", &["-h", node.at(), "--wait"]);
    let mut status = None;
    eventually("a signal ends it", SOON, || {
        // The first ones may come before it can handle any.
        signal_first(&client);
        status = client.try_wait();
        status.is_some()
    });
    assert_eq!(status.unwrap().code(), Some(130));
}

/// A network namespace whose names are those of a file.
struct Names {
    namespace: Namespace,
    /// What `ip netns exec` shows instead of files in the host's `/etc`.
    files: PathBuf,
}

impl Names {
    fn new() -> Result<Names, String> {
        let namespace = Namespace::new("names")?;
        let files = PathBuf::from("/etc/netns").join(namespace.name());
        let write = || {
            fs::create_dir_all(&files)?;
            fs::write(files.join("hosts"), "127.0.0.1 localhost\n")?;
            // Nobody listens there: a lookup fails at once.
            fs::write(files.join("resolv.conf"), "nameserver 127.0.0.1\n")
        };
        write().map_err(|e| format!("{}: {e}", files.display()))?;
        Ok(Names { namespace, files })
    }

    /// From now on this name resolves, also in commands that run.
    fn add(&self, name: &str) {
        let hosts = format!("127.0.0.1 localhost {name}\n");
        fs::write(self.files.join("hosts"), hosts).unwrap();
    }

    fn start(&self, name: &str, arguments: &[&str]) -> NodeProcess {
        let mut command = self.namespace.command(name);
        command.args(arguments).stdin(Stdio::null());
        NodeProcess::spawn_command(command, format!("{name} {}", arguments.join(" ")))
    }
}

impl Drop for Names {
    fn drop(&mut self) {
        // Files that are left do no harm: no other namespace gets the same name.
        let _ = fs::remove_dir_all(&self.files);
    }
}

#[test]
fn a_node_can_be_told_to_wait_for_a_name_beyond_the_usual_limit() {
    long_test!();
    let names = match Names::new() {
        Ok(names) => names,
        Err(why) => return skip(format!("no network namespace: {why}")),
    };
    let mut nodes = ["location", "storeserver"].map(|name| {
        let mut first = names.start(name, &["-p", "0", "--bootstrap"]);
        first.wait_until_it_serves();
        let peer = format!("first.test:{}", first.location.port());
        let second = names.start(name, &["-p", "0", "-h", &peer, "--wait-for-peers"]);
        (first, second)
    });
    for (_, second) in &nodes {
        eventually("the node repeats its line after the limit", SOON, || {
            let lines = second.lines().join("\n");
            lines.matches("first.test does not resolve").count() > 1
        });
    }
    names.add("first.test");
    for (_, second) in &mut nodes {
        second.wait_until_it_serves();
    }
}

#[test]
fn nodes_and_clients_wait_until_the_name_of_their_peer_resolves() {
    let names = match Names::new() {
        Ok(names) => names,
        Err(why) => return skip(format!("no network namespace: {why}")),
    };
    let mut first = names.start("storeserver", &["-p", "9900", "--bootstrap"]);
    first.wait_until_it_serves();
    let mut second = names.start("storeserver", &["-p", "9901", "-h", "first.test"]);
    let mut client = names.start("storeput", &["-h", "first.test", "key", "value"]);
    second.wait_for("first.test does not resolve to an address");
    names.add("first.test");
    second.wait_until_it_serves();
    assert_eq!(client.wait().code(), Some(0));
    // Two that wait for each other, of which one knows the other one's name first.
    let here = ["--advertise", "127.0.0.1"];
    let mut one = names.start(
        "location",
        &[&here[..], &["-p", "9910", "-h", "second.test:9911"]].concat(),
    );
    one.wait_for("second.test does not resolve to an address");
    let mut other = names.start(
        "location",
        &[&here[..], &["-p", "9911", "-h", "first.test:9910"]].concat(),
    );
    other.wait_for("waiting for a peer");
    names.add("first.test second.test");
    one.wait_until_it_serves();
    other.wait_until_it_serves();
    eventually("they agree", SOON, || {
        let mut status = names.start("locationstatus", &["-h", "first.test:9910"]);
        status.wait().success()
    });
}
