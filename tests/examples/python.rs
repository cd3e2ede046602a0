//! Tests the Python client, service and examples against our nodes.
//!
//! The tests are skipped, with a message, without the Thrift compiler or a Python that has the
//! package `thrift`. `THRIFTY_PYTHON` names the Python to use.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::common;
use crate::common::certificates::{self, Certificates};
use crate::common::network::{removed, start_network};
use crate::common::stores::Stores;
use crate::common::{NodeProcess, SOON, ended, eventually, run, skip};
use tempfile::TempDir;
use thrifty_p2p::locator::{BaseSyncClient, TBaseSyncClient};
use thrifty_p2p::rpc::dialer::call;

/// The directory of the examples in Python.
const EXAMPLES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/python");

const CLIENT: &str = r#"
import sys, time
from thrift.transport import TSocket, TTransport
from thrift.protocol import TBinaryProtocol
from diststore import Store
from locator import Locator
from locator.ttypes import EventKind

transport = TTransport.TBufferedTransport(TSocket.TSocket(sys.argv[1], int(sys.argv[2])))
client = Store.Client(TBinaryProtocol.TBinaryProtocol(transport))
transport.open()
client.ping()
assert client.service_type() == "diststore.Store"
assert client.service_types() == ["locator.Base", "locator.Locator", "diststore.Store"]
client.put(b"python", b"\x00\xff")          # oneway: no reply
assert client.get(b"a") == b"apple"
assert client.write(b"acknowledged", b"yes") > 0
assert client.get(b"acknowledged") == b"yes"
assert client.fetch(b"missing").value is None
assert client.unset(b"acknowledged") and not client.unset(b"acknowledged")
nodes = client.get_all()
owner = client.get_node(b"a")
assert owner in nodes
last = client.events(-1, 0).last
began = time.time()
reply = client.events(last, 200)            # waits for an event
assert 0.1 < time.time() - began < 10
assert reply.events == [] and reply.last == last and not reply.is_gap
kinds = [event.kind for event in client.events(0, 0).events]
assert EventKind.JOINED in kinds and EventKind.RING_CHANGED in kinds, kinds
print(" ".join("%s:%d" % (node.address, node.port & 0xffff) for node in nodes))
transport.close()
"#;

/// Writes with the client of the examples, prints the owner of a key and goes on until its stdin is
/// closed. Each value that it reads is the one that it wrote last.
const EXAMPLE: &str = r#"
import sys, threading
from client import Client, Refused

stopped = threading.Event()
threading.Thread(target=lambda: (sys.stdin.read(), stopped.set()), daemon=True).start()
with Client("127.0.0.1:1", sys.argv[1]) as store:
    keys = [b"0123456789abcdef0123456789ABCDEF"] + [b"key %d" % number for number in range(50)]
    for key in keys:
        store.put(key, b"of " + key)
        node = store._call(sys.argv[1], lambda node: node.store.get_node(key))
        assert store.owner(key) == "%s:%d" % (node.address, node.port & 0xffff), key
    try:
        store.put(b"k" * 70000, b"")
        raise SystemExit("a key over the limit was accepted")
    except Refused as refused:
        assert "65531" in refused.reason, refused.reason
    print(store.owner(b"count"), flush=True)
    count = 0
    while not stopped.is_set():
        count += 1
        store.put(b"count", b"%d" % count)
        assert store.get(b"count") == b"%d" % count
    for key in keys:
        assert store.get(key) == b"of " + key, key
        assert store.delete(key) and not store.delete(key) and store.get(key) is None, key
    print("done")
"#;

/// Workers that a process forks, and then threads, write and read with the client that it has used. All
/// that was acknowledged is there afterwards.
const SHARED: &str = r#"
import os, sys, threading, traceback
from client import Client

def work(name):
    for number in range(50):
        key = b"%s %d" % (name, number)
        store.put(key, b"of " + key)
        assert store.get(key) == b"of " + key, key

def forked(name):
    process = os.fork()
    if process == 0:
        try:
            work(name)
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    return process

def in_thread(name):
    try:
        work(name)
        done.append(name)
    except BaseException:
        traceback.print_exc()

store, done = Client(sys.argv[1]), []
store.put(b"first", b"1")
workers = [forked(b"process %d" % number) for number in range(4)]
assert store.get(b"first") == b"1"
failed = [worker for worker in workers if os.waitpid(worker, 0)[1] != 0]
threads = [threading.Thread(target=in_thread, args=(b"thread %d" % number,)) for number in range(4)]
[thread.start() for thread in threads], [thread.join() for thread in threads]
names = [b"%s %d" % (kind, number) for kind in (b"process", b"thread") for number in range(4)]
keys = [b"%s %d" % (name, number) for name in names for number in range(50)]
missing = [key for key in keys if store.get(key) != b"of " + key]
print(len(failed), "workers failed;", 4 - len(done), "threads failed;", len(missing), "values missing")
"#;

/// Calls a store by TLS with the client of the examples.
const TLS: &str = r#"
import ssl, sys
from client import Client

at, authority, certificate, key = sys.argv[1:]
context = ssl.create_default_context(cafile=authority)
context.load_cert_chain(certificate, key)
context.check_hostname = False
with Client(at, tls=context) as store:
    store.put(b"b", b"banana")
    print(store.get(b"b"))
"#;

/// A Python that has the package `thrift`, and a directory with generated stubs. None, with a message,
/// if a tool is missing.
fn python() -> Option<(String, TempDir)> {
    let python = std::env::var("THRIFTY_PYTHON").unwrap_or_else(|_| "python3".into());
    let has = |program: &str, arguments: &[&str]| {
        Command::new(program)
            .args(arguments)
            .output()
            .is_ok_and(|output| output.status.success())
    };
    if !has("thrift", &["--version"]) || !has(&python, &["-c", "import thrift.protocol"]) {
        skip("needs the Thrift compiler and a Python with the package thrift");
        return None;
    }
    let directory = tempfile::tempdir().unwrap();
    let interface = Path::new(env!("CARGO_MANIFEST_DIR")).join("thrift/diststore.thrift");
    let mut compiler = Command::new("thrift");
    compiler
        .args(["-r", "--gen", "py", "-out"])
        .arg(directory.path())
        .arg(interface);
    assert!(compiler.status().unwrap().success());
    Some((python, directory))
}

/// The output of a Python program.
fn printed(python: &str, stubs: &TempDir, arguments: &[&str]) -> String {
    let output = command(python, stubs, arguments).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// A command that runs a Python program with the stubs and the examples.
fn command(python: &str, stubs: &TempDir, arguments: &[&str]) -> Command {
    let mut path = stubs.path().as_os_str().to_owned();
    path.push(format!(":{EXAMPLES}"));
    let mut command = Command::new(python);
    command.args(arguments).env("PYTHONPATH", path);
    command.env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

#[test]
fn a_python_client_writes_reads_and_lists_nodes() {
    let Some((python, stubs)) = python() else {
        return;
    };
    let first = NodeProcess::start_bootstrap("storeserver");
    let second = NodeProcess::start("storeserver", &["-h", first.at()]);
    assert!(
        run("storeput", &["-h", first.at(), "a", "apple"])
            .status
            .success()
    );
    let (address, port) = (first.location.address(), first.location.port().to_string());
    let listed = printed(&python, &stubs, &["-c", CLIENT, address, &port]);
    let mut nodes = [first.at(), second.at()];
    nodes.sort_unstable();
    assert_eq!(listed, nodes.join(" "));
    common::eventually("the oneway put has taken effect", common::SOON, || {
        run("storeget", &["--raw", "-h", second.at(), "python"]).stdout == b"\x00\xff"
    });
}

/// Runs a module of the package's tests, which are in the directory `python` and start their own nodes.
fn package_passes(module: &str) {
    let Some((python, stubs)) = python() else {
        return;
    };
    let made = Certificates::new();
    let commands = Path::new(common::command_path("storeserver"))
        .parent()
        .unwrap();
    let arguments = ["600", &python, "-m", "unittest", "-v", module];
    let output = command("timeout", &stubs, &arguments)
        .current_dir(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/examples/python"
        ))
        .env("PYTHONPATH", EXAMPLES)
        .env("PROGRAMS", commands)
        .env("CERTIFICATES", made.path(""))
        .output();
    let (status, report) = ended(&output.unwrap());
    assert_eq!(status, Some(0), "{report}");
    assert!(!report.contains("\nRan 0 tests"), "{report}");
    for line in report.lines() {
        if let Some((test, reason)) = line.split_once(" ... skipped ")
            && reason != "'a long test'"
        {
            skip(format!("{test}: {reason}"));
        }
    }
}

#[test]
fn the_package_does_what_the_guide_says() {
    package_passes("test_store");
}

#[test]
fn the_package_takes_locks_and_runs_the_recipes() {
    package_passes("test_locks");
}

#[test]
fn the_package_works_under_asyncio() {
    package_passes("test_asyncio");
}

#[test]
fn the_package_releases_a_lock_that_a_thread_pool_cannot_deliver() {
    package_passes("test_thread_pools");
}

#[test]
fn the_package_works_under_gevent() {
    package_passes("test_gevent");
}

#[test]
fn the_package_recovers_although_its_callers_give_up() {
    package_passes("test_deadlines");
}

#[test]
fn a_job_under_storelock_gets_its_signals_and_never_outlives_its_lock() {
    package_passes("test_jobs");
}

#[test]
fn the_package_reloads_its_certificate_and_accepts_an_intermediate_ca() {
    package_passes("test_tls");
}

#[test]
fn the_package_goes_on_or_tells_why_when_nodes_fail() {
    package_passes("test_failures");
}

#[test]
fn the_package_works_behind_forwarded_ports_and_slow_links() {
    package_passes("test_links");
}

#[test]
fn the_errors_of_the_package_say_whether_a_write_may_have_taken_effect() {
    package_passes("test_errors");
}

#[test]
fn the_package_and_the_commands_watch_keys() {
    package_passes("test_watches");
}

#[test]
fn the_package_spreads_work() {
    package_passes("test_work");
}

#[test]
fn the_package_runs_a_service_of_your_own() {
    package_passes("test_service");
}

#[test]
fn the_client_of_the_examples_goes_on_when_the_owner_of_its_key_is_killed() {
    let Some((python, stubs)) = python() else {
        return;
    };
    let mut stores = Stores::start(4, &[]);
    let mut client = command(&python, &stubs, &["-c", EXAMPLE, stores.nodes[0].at()]);
    client.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut client = client.stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(client.stdout.take().unwrap()).lines();
    let owner = lines.next().expect("the owner of its key").unwrap();
    let owner = stores.index_of(&owner.parse().unwrap());
    stores.kill(owner);
    stores.settle();
    client.stdin.take().unwrap().flush().unwrap();
    let done = lines.next().map(Result::unwrap);
    let output = client.wait_with_output().unwrap();
    assert_eq!(done.as_deref(), Some("done"), "{}", ended(&output).1);
}

#[test]
fn the_client_of_the_examples_raises_when_no_node_is_up() {
    let Some((python, stubs)) = python() else {
        return;
    };
    let program = "import client; client.TIMEOUT = 0.5; client.Client('127.0.0.1:1').get(b'a')";
    let output = command(&python, &stubs, &["-c", program]).output().unwrap();
    let (status, errors) = ended(&output);
    let last = errors.lines().last();
    let expected = "client.Unavailable: no result within 0.5 s, last from 127.0.0.1:1";
    assert_eq!((status, last), (Some(1), Some(expected)), "{errors}");
}

#[test]
fn forked_workers_and_threads_share_the_client_of_the_examples_and_lose_no_write() {
    let Some((python, stubs)) = python() else {
        return;
    };
    let node = NodeProcess::start_bootstrap("storeserver");
    let output = command(&python, &stubs, &["-c", SHARED, node.at()]).output();
    let output = output.unwrap();
    let expected = "0 workers failed; 0 threads failed; 0 values missing\n";
    let printed = String::from_utf8_lossy(&output.stdout);
    assert_eq!(printed, expected, "{}", ended(&output).1);
}

#[test]
fn the_client_of_the_examples_calls_by_tls() {
    let Some((python, stubs)) = python() else {
        return;
    };
    let made = Certificates::new();
    let node = certificates::start_bootstrap("storeserver", &made);
    let files = ["ca.pem", "client.pem", "client.key"].map(|file| made.path(file));
    let [authority, certificate, key] = files.each_ref().map(String::as_str);
    let arguments = ["-c", TLS, node.at(), authority, certificate, key];
    assert_eq!(printed(&python, &stubs, &arguments), "b'banana'");
}

#[test]
fn the_node_of_the_package_is_a_member_until_it_leaves() {
    let Some((python, stubs)) = python() else {
        return;
    };
    let start = |peer: &str| {
        let arguments = ["-m", "thrifty_p2p", "--port", "0", "--host", peer];
        let command = command(&python, &stubs, &arguments);
        let mut node = NodeProcess::spawn_command(command, format!("thrifty_p2p -h {peer}"));
        node.wait_until_it_serves();
        node
    };
    let ours = start_network(2);
    let mut leaving = start(ours[0].at());
    let mut dying = start(leaving.at());
    let last = NodeProcess::start("location", &["-h", dying.at()]);
    let agree = |at: &str, members: usize| {
        let expected = format!("{members} members, all agree\n");
        eventually(&format!("{at} has {members} members"), SOON, || {
            let output = run("locationstatus", &["-h", at]);
            String::from_utf8(output.stdout)
                .unwrap()
                .ends_with(&expected)
        });
    };
    for node in [&ours[0], &ours[1], &last, &leaving, &dying] {
        agree(node.at(), 5);
    }
    leaving.terminate_through_another_thread();
    assert!(leaving.wait().success());
    dying.wait_for(&removed(&leaving));
    agree(dying.at(), 4);
    call(BaseSyncClient::new, &dying.location, |node| node.die()).unwrap();
    assert!(dying.wait().success());
    agree(ours[0].at(), 3);
    agree(last.at(), 3);
}
