//! Tests how an operator gets the keys of a node that has no majority: with `storedump --local`, and from the file that
//! the node saves when it is stopped.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::common::network::free_port;
use crate::common::stores::{Stores, stats};
use crate::common::{NodeProcess, SOON, command_path, ended, eventually, run};
use crate::large_values::{FIELDS, fill};
use crate::{REDIS, connect, start};

/// The second in which a key expires. Its milliseconds depend on the clock of the node that reports them.
const EXPIRY: &str = "4102444800";

/// Writes small keys of each kind, which start with `s`, and a hash that exceeds a message.
fn write_keys(node: &NodeProcess) {
    let mut redis = connect(node);
    fill(&mut redis, "large", FIELDS);
    let expiring = format!("SET s:expiring 1 PXAT {EXPIRY}500");
    let commands = [
        "MSET s:one 1 s:two 2 s:deleted 3",
        "DEL s:deleted",
        "RPUSH s:list a b",
        &expiring,
        "SELECT 1",
        "SET s:one other",
    ];
    assert_eq!(
        redis.pipeline(&commands),
        ["+OK", ":1", ":2", "+OK", "+OK", "+OK"]
    );
}

/// Returns a dump without the milliseconds of the expiry, and what the command has said.
fn dump(node: &NodeProcess, options: &[&str]) -> (String, String) {
    let output = run("storedump", &[&["-h", node.at()], options].concat());
    let (status, said) = ended(&output);
    assert_eq!(status, Some(0), "{said}");
    let mut dump = String::from_utf8_lossy(&output.stdout).into_owned();
    let millis = dump.find(EXPIRY).expect("the expiry is dumped") + EXPIRY.len();
    dump.replace_range(millis..millis + 3, "");
    (dump, said)
}

/// Starts a store of two nodes without data directories. The second node works in `directory`.
fn pair(directory: &Path, environment: &[(&str, &Path)]) -> Stores {
    let mut stores = Stores::start(1, &[]);
    let mut command = Command::new(command_path("storeserver"));
    command.args([
        "--port",
        &free_port().to_string(),
        "-h",
        stores.nodes[0].at(),
    ]);
    command
        .args(REDIS)
        .current_dir(directory)
        .env_remove("STATE_DIRECTORY");
    command.envs(environment.iter().copied());
    stores.admit(NodeProcess::spawn_command(command, "the survivor".into()));
    stores.settle();
    stores
}

/// Lets the first node hang, and returns the second once it refuses reads.
fn survivor(stores: &mut Stores) -> NodeProcess {
    stores.nodes[0].signal("STOP");
    let node = stores.nodes.remove(1);
    eventually("the survivor refuses reads", SOON, || {
        stats(&node.location).is_some_and(|stats| stats.is_stopped == Some(true))
    });
    node
}

/// Presses ctrl-C, and returns the last line of the node's log.
fn last_error(mut node: NodeProcess) -> String {
    assert_eq!(node.interrupt().code(), Some(4));
    node.lines().pop().unwrap()
}

fn only_file(directory: &Path) -> String {
    let files = Vec::from_iter(fs::read_dir(directory).unwrap().map(Result::unwrap));
    assert_eq!(files.len(), 1, "{files:?}");
    files[0]
        .path()
        .canonicalize()
        .unwrap()
        .display()
        .to_string()
}

#[test]
fn a_survivor_without_a_majority_can_be_dumped_and_saves_its_keys_when_it_is_stopped() {
    let directory = tempfile::tempdir().unwrap();
    let mut stores = pair(directory.path(), &[]);
    write_keys(&stores.nodes[1]);
    let variants = [
        &[][..],
        &["--prefix=s", "--end"],
        &["--prefix=s", "--format=csv"],
        &["--prefix=s", "--format=json"],
        &["--format=redis"],
    ];
    let before = variants.map(|options| dump(&stores.nodes[1], options).0);
    assert_eq!(before[0].lines().count(), 6);

    let node = survivor(&mut stores);
    for (options, expected) in variants.iter().zip(&before) {
        let (local, said) = dump(&node, &[options, &["--local"][..]].concat());
        assert!(local == *expected, "the dumps with {options:?} differ");
        assert!(said.contains("may be stale"), "{said}");
    }

    let error = last_error(node);
    let file = only_file(directory.path());
    assert!(
        error.contains(&format!("saved 6 keys to {file}")),
        "{error}"
    );
    let new = start(&[]);
    let (status, said) = ended(&run("storeload", &["-h", new.at(), &file]));
    assert_eq!(status, Some(0), "{said}");
    assert!(dump(&new, &[]).0 == before[0], "the loaded keys differ");
}

#[test]
fn a_node_that_waits_for_its_cluster_after_a_restart_dumps_the_keys_on_its_disk() {
    let directory = tempfile::tempdir().unwrap();
    let (data, port) = (
        format!("--data={}", directory.path().display()),
        free_port().to_string(),
    );
    let other_directory = tempfile::tempdir().unwrap();
    let other_data = format!("--data={}", other_directory.path().display());
    let mut stores = Stores::start(1, &[&other_data]);
    let options = [&REDIS[..], &["--port", &port, &data]].concat();
    let joining = [&options[..], &["-h", stores.nodes[0].at()]].concat();
    stores.admit(NodeProcess::start_exactly("storeserver", &joining));
    stores.settle();
    write_keys(&stores.nodes[1]);
    let (before, _) = dump(&stores.nodes[1], &[]);
    stores.kill_two(0, 0);

    let node = NodeProcess::start_exactly("storeserver", &options);
    assert_eq!(stats(&node.location).unwrap().serving, Some(false));
    assert!(dump(&node, &["--local"]).0 == before, "the dumps differ");
}

#[test]
fn a_survivor_that_cannot_write_to_its_working_directory_uses_the_temporary_one() {
    let [working, temporary] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut stores = pair(
        working.path(),
        &[("TMPDIR", &temporary.path().canonicalize().unwrap())],
    );
    stores.clients()[0].put(b"key", b"value").unwrap();
    // Permissions would not keep root from writing there.
    working.close().unwrap();
    let error = last_error(survivor(&mut stores));
    let file = only_file(temporary.path());
    assert!(error.contains(&format!("saved 1 key to {file}")), "{error}");
}

#[test]
fn a_survivor_that_cannot_write_to_its_state_directory_says_that_the_keys_are_lost() {
    let working = tempfile::tempdir().unwrap();
    let state = working.path().join("missing");
    let mut stores = pair(working.path(), &[("STATE_DIRECTORY", &state)]);
    stores.clients()[0].put(b"key", b"value").unwrap();
    let error = last_error(survivor(&mut stores));
    let reason = format!(
        "are lost, because they could not be saved in {} (",
        state.display()
    );
    assert!(error.contains(&reason), "{error}");
}

#[test]
fn a_local_dump_is_refused_if_several_nodes_are_named() {
    let (status, said) = ended(&run(
        "storedump",
        &["--local", "-h", "127.0.0.1:1,127.0.0.1:2"],
    ));
    assert_eq!(status, Some(2), "{said}");
    assert!(said.contains("name the node with -h"), "{said}");
}
