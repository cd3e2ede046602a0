//! Tests that Ctrl-C lets a command clean up, and then stops the script that runs the command.

use std::fs::{self, File};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tempfile::TempDir;
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::diststore::{KeyRange, StoreSyncClient, TStoreSyncClient};
use thrifty_p2p::rpc::dialer::Dialer;

use crate::common::{NodeProcess, SOON, command_path, eventually, run};

/// A Bash script in a process group of its own, as a terminal would run it.
struct Script {
    shell: Child,
    directory: TempDir,
}

impl Script {
    /// Starts `line`, followed by a command that creates the file `continued`. Stdin stays open.
    fn start(node: &NodeProcess, line: &str) -> Script {
        let directory = tempfile::tempdir().unwrap();
        let commands = Path::new(command_path("storeload"))
            .parent()
            .unwrap()
            .display();
        let output = File::create(directory.path().join("output")).unwrap();
        // Tests that were started in the background ignore SIGINT, and Bash would inherit that.
        let shell = Command::new("env")
            .args(["--default-signal=INT", "bash", "-c"])
            .arg(format!("PATH={commands}:$PATH; {line}; touch continued"))
            .env("THRIFTY_PEER", node.at())
            .current_dir(&directory)
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(output.try_clone().unwrap())
            .stderr(output)
            .spawn()
            .unwrap();
        Script { shell, directory }
    }

    fn output(&self) -> String {
        fs::read_to_string(self.directory.path().join("output")).unwrap()
    }

    fn has_file(&self, ending: &str) -> bool {
        let mut files = fs::read_dir(&self.directory).unwrap().flatten();
        files.any(|file| file.file_name().to_string_lossy().ends_with(ending))
    }

    fn wait_for(&self, text: &str) {
        eventually(text, SOON, || self.output().contains(text));
    }

    fn group(&self) -> Pid {
        Pid::from_raw(self.shell.id() as i32)
    }

    /// Signals all processes of the script, and waits until the shell has ended.
    fn end_with(&mut self, signal: Signal) -> ExitStatus {
        killpg(self.group(), signal).unwrap();
        eventually("the script ends", SOON, || {
            self.shell.try_wait().unwrap().is_some()
        });
        self.shell.wait().unwrap()
    }

    #[track_caller]
    fn stops_at_ctrl_c(&mut self) {
        // Until Bash has begun to wait for its command, Ctrl-C kills it at once, whatever the command does.
        let shell = format!("/proc/{}/status", self.shell.id());
        eventually("the shell waits", SOON, || {
            fs::read_to_string(&shell).unwrap().contains("State:\tS")
        });
        let status = self.end_with(Signal::SIGINT);
        assert!(!self.has_file("continued"), "{}", self.output());
        assert_eq!(status.signal(), Some(Signal::SIGINT as i32));
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        if let Ok(None) = self.shell.try_wait() {
            let _ = killpg(self.group(), Signal::SIGKILL);
            let _ = self.shell.wait();
        }
    }
}

#[test]
fn an_interrupted_dump_leaves_no_file_and_stops_its_script() {
    let node = NodeProcess::start_bootstrap("storeserver");
    // The dump waits for as long as the node has its four snapshots, and they are being read.
    let mut store = Dialer::default()
        .connect(Default::default(), StoreSyncClient::new, &node.location)
        .unwrap();
    let ranges = [(); 4].map(|()| {
        store
            .list_pairs(KeyRange::default(), true)
            .unwrap()
            .next_range
            .unwrap()
    });
    let placement = store.stats(false).unwrap().placement_id.unwrap();
    let mut dump = Script::start(&node, "storedump backup.tsv");
    eventually("the dump has begun", SOON, || {
        for range in &ranges {
            store
                .scan_sorted(placement, range.clone(), 1, false)
                .unwrap();
        }
        dump.has_file(".partial")
    });
    dump.stops_at_ctrl_c();
    assert!(!dump.has_file(".partial") && !dump.has_file("backup.tsv"));
}

#[test]
fn a_load_stops_its_script_even_if_ctrl_c_also_ends_its_input() {
    let node = NodeProcess::start_bootstrap("storeserver");
    // The writer is a single command. A subshell would survive a Ctrl-C that arrives as one of its commands exits.
    let line = r"seq -f $'%g\tv' 200 >pairs; cat pairs - | storeload -v";
    let mut load = Script::start(&node, line);
    load.wait_for("reading plain TSV");
    load.stops_at_ctrl_c();
}

#[test]
fn a_benchmark_deletes_its_keys_before_it_stops_its_script() {
    let node = NodeProcess::start_bootstrap("storeserver");
    let line = "storebench --keys 10 --connections 1 --warm-up 0 --seconds 600";
    let mut bench = Script::start(&node, line);
    let count = || run("storelist", &["-h", node.at(), "--count"]).stdout;
    eventually("the keys are written", SOON, || count() == b"10\n");
    bench.stops_at_ctrl_c();
    assert_eq!(count(), b"0\n");
}

#[test]
fn only_ctrl_c_makes_following_keys_a_failure() {
    let node = NodeProcess::start_bootstrap("storeserver");
    let line = format!("locatekeys --follow --min-nodes 1 --of {} apple", node.at());
    let mut follow = Script::start(&node, &line);
    follow.wait_for("apple");
    follow.stops_at_ctrl_c();
    let mut follow = Script::start(&node, &format!("exec {line}"));
    follow.wait_for("apple");
    assert!(follow.end_with(Signal::SIGTERM).success());
}

#[test]
fn a_deletion_reports_its_progress_and_exits_with_130_on_other_signals() {
    let node = NodeProcess::start_bootstrap("storeserver");
    let store = StoreClient::new(node.location.clone());
    store.put(b"a", b"1").unwrap();
    // The command opens its list after it has installed its handler, and only then does `exec 3>list` return.
    // The writer of the list outlives the signal, and ends when the script's stdin is closed.
    let line = "mkfifo list; (trap '' TERM; exec 3>list; echo a >&3; echo opened; read) <&0 & \
                exec storedel --keys-from list";
    let mut delete = Script::start(&node, line);
    delete.wait_for("opened");
    assert_eq!(delete.end_with(Signal::SIGTERM).code(), Some(130));
    delete.wait_for("interrupted; deleted at least 0 keys");
    assert!(store.get(b"a").unwrap().is_some());
}

#[test]
fn ctrl_c_ends_a_locked_command_and_its_script_and_releases_the_lock() {
    let node = NodeProcess::start_bootstrap("storeserver");
    let mut locked = Script::start(&node, "storelock l -- sh -c 'echo started; exec sleep 100'");
    locked.wait_for("started");
    locked.stops_at_ctrl_c();
    let store = StoreClient::new(node.location.clone());
    assert_eq!(store.get(b"l").unwrap(), None);
}
