//! Tests that the crate in `examples/service` can be copied elsewhere, built and run, and the hooks that it uses.

use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, Sender};
use std::thread;

use thrifty_p2p::endpoint::BindOptions;
use thrifty_p2p::handler::serve;
use thrifty_p2p::locator::LocatorSyncProcessor;
use thrifty_p2p::membership::{Event, EventKind};
use thrifty_p2p::{BaseHandler, Endpoint, Error, LocatorHandler, Node, service_chain};

use crate::common::{NodeProcess, SOON, ended, eventually};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// The command of the guide that copies the crate, with this directory in the place of `../visits`.
fn copy_command(directory: &Path) -> String {
    let page = include_str!("../../src/guide/rust.md").lines();
    let mut lines = page.filter(|line| line.starts_with("cp -r examples/service ../visits"));
    lines
        .next()
        .unwrap()
        .replace("../visits", directory.to_str().unwrap())
}

#[test]
fn the_service_builds_elsewhere_without_warnings_and_its_nodes_keep_every_count() {
    long_test!();
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path().join("visits");
    let mut copy = Command::new("sh");
    copy.args(["-ec", &copy_command(&directory)])
        .current_dir(ROOT);
    assert!(copy.status().unwrap().success());
    // The versions that this crate is tested with.
    std::fs::copy(
        Path::new(ROOT).join("Cargo.lock"),
        directory.join("Cargo.lock"),
    )
    .unwrap();
    // Kept from one run to the next.
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join("service");
    let mut build = Command::new(env!("CARGO"));
    build.args(["build", "--offline"]).current_dir(&directory);
    build.env("CARGO_TARGET_DIR", &target);
    // All is built once and not debugged.
    build.envs([("CARGO_INCREMENTAL", "0"), ("CARGO_PROFILE_DEV_DEBUG", "0")]);
    let built = build.output().unwrap();
    let printed = String::from_utf8_lossy(&built.stderr);
    assert!(built.status.success(), "{printed}");
    assert!(!printed.contains("warning"), "{printed}");

    let node = |arguments: &[&str]| {
        let mut command = Command::new(target.join("debug/visits"));
        command.args(["-p", "0", "--owner-timeout", "60"]);
        command.args(arguments);
        let mut node = NodeProcess::spawn_command(command, "a node of the service".into());
        node.wait_until_it_serves();
        node
    };
    let mut first = node(&["--bootstrap"]);
    let visit = |node: &NodeProcess, page: &str| {
        let mut client = Command::new(target.join("debug/visit"));
        let output = client.args([node.at(), page]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap().trim().to_owned()
    };
    // Visits each page once, and returns true if all totals are right.
    let mut rounds = 0;
    let mut visit_all = |node: &NodeProcess| {
        rounds += 1;
        let is_wrong = |page: &u32| visit(node, &format!("/{page}")) != rounds.to_string();
        (0..40).filter(is_wrong).count() == 0
    };
    assert!(visit_all(&first));
    let mut second = thread::scope(|scope| {
        let joining = scope.spawn(|| node(&["-h", first.at()]));
        while !joining.is_finished() {
            visit_all(&first);
        }
        joining.join().unwrap()
    });
    eventually("the counts have moved", SOON, || visit_all(&second));
    first.wait_for(&format!("added {}", second.at()));
    for page in ["a", "b", "c", "d", "e", "f"] {
        assert_eq!(visit(&first, page), "1", "{page}");
        assert_eq!(visit(&second, page), "2", "{page}");
    }
    let fails = |arguments: &[&str]| {
        let mut client = Command::new(target.join("debug/visit"));
        ended(&client.args(arguments).output().unwrap())
    };
    let usage = "usage: visit HOST:PORT PAGE\n".to_owned();
    assert_eq!(fails(&["a"]), (Some(2), usage));
    let (status, message) = fails(&["127.9.9.9:9900", "a"]);
    assert_eq!(status, Some(3), "{message}");
    assert!(
        message.starts_with("nothing listens at 127.9.9.9:9900: "),
        "{message}"
    );
    let help = Command::new(target.join("debug/visits"))
        .arg("--help")
        .output()
        .unwrap();
    let help = String::from_utf8(help.stdout).unwrap();
    assert!(help.starts_with("Counts page visits"), "{help}");
    assert!(help.contains("--owner-timeout <SECONDS>"), "{help}");
    first.signal("TERM");
    eventually("the first node has left", SOON, || {
        visit_all(&second);
        first.try_wait().is_some()
    });
    assert!(first.wait().success());
    assert!(visit_all(&second));
    second.wait_for(&format!("removed {}: it left", first.at()));
    assert!(second.interrupt().success());
}

/// A service whose hooks report their calls and then fail.
#[derive(Clone)]
struct Failing {
    node: Node,
    calls: Sender<EventKind>,
}

impl BaseHandler for Failing {
    fn endpoint(&self) -> &Endpoint {
        self.node.endpoint()
    }

    fn service_types(&self) -> Vec<String> {
        service_chain(&["locator.Base", "locator.Locator"])
    }
}

impl LocatorHandler for Failing {
    fn node(&self) -> &Node {
        &self.node
    }

    fn ring_changed(&self, changes: &[Event]) {
        for change in changes {
            if change.location != *self.node.location() {
                self.calls.send(change.kind.clone()).unwrap();
            }
        }
        panic!("a mistake in the hook");
    }

    fn hand_over(&self) -> Result<(), Error> {
        let members = self.node.ring().len();
        Err(Error::NoPeer(format!("{members} members")))
    }
}

#[test]
fn a_service_hears_of_changes_after_its_hook_has_panicked_and_reports_a_failed_handoff() {
    let node = Node::bind(&BindOptions::at(0..=0), "locator.Locator").unwrap();
    let (calls, called) = mpsc::channel();
    let (me, shutdown) = (node.location().clone(), node.endpoint().shutdown().clone());
    let peers = [me.clone()];
    let served =
        thread::spawn(move || serve(Failing { node, calls }, LocatorSyncProcessor::new, &peers));
    let mut other = NodeProcess::start("location", &["-h", me.name()]);
    assert_eq!(called.recv_timeout(SOON), Ok(EventKind::Added));
    assert!(other.interrupt().success());
    assert_eq!(called.recv_timeout(SOON), Ok(EventKind::Left));
    shutdown.request();
    assert_eq!(served.join().unwrap().unwrap_err().to_string(), "0 members");
}
