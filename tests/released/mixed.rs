//! Tests that the commands of the last release work with current nodes, and that its nodes are refused.

use std::path::Path;
use std::process::Command;

use thrifty_p2p::client::StoreClient;

use crate::commands::{released, spawn, start, today};
use crate::common::network::free_port;
use crate::common::{NodeProcess, SOON, ended, eventually, pipe, run, run_with_input};

const ADVICE: &str = "version; stop all nodes, install one version everywhere";

/// Commands in their order, each with its exit status and a part of what it prints.
const SESSION: &[(&str, i32, &str)] = &[
    ("storestatus --wait", 0, "settled, 1 copy"),
    ("locationstatus --json", 0, "alive"),
    ("storeput a apple", 0, ""),
    ("storeput --if-absent a other", 5, ""),
    ("storeput --ttl 1h b banana", 0, ""),
    ("storeget a", 0, "apple"),
    ("storeget --json b", 0, "banana"),
    ("storestatus --explain a", 0, "127.0.0.1"),
    ("storelist", 0, "a\nb\n"),
    ("storedel --if-version 1 a", 5, ""),
    ("storedel a", 0, ""),
    ("storeget a", 1, ""),
    ("storeget --no-such-option", 2, ""),
];

#[test]
fn the_commands_of_each_version_work_with_the_nodes_and_the_dumps_of_the_other() {
    let Some(old) = released() else { return };
    for (nodes, clients) in [(&*old, today()), (today(), &*old)] {
        let options = ["--port=0", "--bootstrap", "--replicas=1"];
        let node = start(nodes, &options);
        let call = |commands: &Path, line: &str, input: &str, status| {
            let mut words = line.split(' ');
            let mut command = Command::new(commands.join(words.next().unwrap()));
            let output = pipe(
                command.args(["-h", node.at()]).args(words),
                input.as_bytes(),
            );
            assert_eq!(
                output.status.code(),
                Some(status),
                "{command:?}: {output:?}"
            );
            String::from_utf8(output.stdout).unwrap()
        };
        for (line, status, part) in SESSION {
            let printed = call(clients, line, "", *status);
            assert!(printed.contains(part), "{line}: {printed}");
        }
        let dump = call(nodes, "storedump --end", "", 0);
        call(clients, "storedel b", "", 0);
        call(clients, "storeload -", &dump, 0);
        assert!(call(clients, "storedump", "", 0).contains("b\tbanana\texpires="));
    }
}

#[test]
fn nodes_of_the_two_versions_refuse_each_other_and_say_why() {
    let Some(old) = released() else { return };
    for (member, joiner) in [(&*old, today()), (today(), &*old)] {
        let member = start(member, &["--port=0", "--bootstrap"]);
        let client = StoreClient::new(member.location.clone());
        client.put(b"key", b"value").unwrap();
        let mut joiner = spawn(joiner, &["--port=0", "-h", member.at()]);
        assert!(!joiner.wait().success());
        let refusals = joiner
            .lines()
            .into_iter()
            .filter(|line| line.contains(ADVICE));
        assert_eq!(refusals.count(), 1);
        assert!(!member.says("added"));
        assert_eq!(client.get(b"key").unwrap().unwrap(), b"value");
    }
}

#[test]
fn a_store_upgrades_by_a_full_stop_and_not_node_by_node() {
    let Some(old) = released() else { return };
    let directory = tempfile::tempdir().unwrap();
    let ports = [(); 3].map(|()| free_port());
    let peers = ports.map(|port| format!("127.0.0.1:{port}")).join(",");
    let node = |commands: &Path, port: u16| {
        let data = format!("--data={}/{port}", directory.path().display());
        let options = [
            &data,
            &format!("--port={port}"),
            "-h",
            &peers,
            "--on-split=stop",
        ];
        spawn(commands, &options)
    };
    let settle = |count: usize| {
        eventually("the nodes are settled", SOON, || {
            let table = run("storestatus", &["-h", &peers]).stdout;
            String::from_utf8_lossy(&table).matches(" settled ").count() == count
        });
    };
    let mut nodes = ports.map(|port| node(&old, port));
    settle(3);
    assert!(
        run("storeput", &["-h", &peers, "key", "value"])
            .status
            .success()
    );

    nodes[0].kill();
    let mut early = node(today(), ports[0]);
    assert_eq!(early.wait().code(), Some(2));
    early.wait_for(ADVICE);

    // A current node that is there first waits for the others, which must not be declared gone.
    nodes[1..].iter_mut().for_each(NodeProcess::kill);
    let mut first = node(today(), ports[0]);
    first.wait_until_it_serves();
    let mut late = [ports[1], ports[2]].map(|port| node(&old, port));
    late.iter_mut().for_each(NodeProcess::wait_until_it_serves);
    eventually("the status names the versions", SOON, || {
        let table = String::from_utf8(run("storestatus", &["-h", first.at()]).stdout).unwrap();
        table.contains("mixed versions: ") && !table.contains("--declare-gone")
    });
    let declare = ["-h", first.at(), "--declare-gone", late[0].at()];
    let (status, errors) = ended(&run("storestatus", &declare));
    assert!(status == Some(2) && errors.contains(ADVICE), "{errors}");

    late.iter_mut().for_each(NodeProcess::kill);
    let _second = node(today(), ports[1]);
    let mut forgotten = node(&old, ports[2]);
    forgotten.wait_for(ADVICE);
    forgotten.kill();
    let _last = node(today(), ports[2]);
    settle(3);
    assert_eq!(run("storeget", &["-h", &peers, "key"]).stdout, b"value\n");
}

#[test]
fn a_dump_of_a_newer_format_is_refused() {
    let node = NodeProcess::start("storeserver", &["--bootstrap", "--advertise=127.0.0.1"]);
    for rest in ["key\tvalue\n", "anything else\n"] {
        let dump = format!("# storedump: format 2\n{rest}");
        let loaded = run_with_input("storeload", &["-h", node.at(), "-"], dump.as_bytes());
        let (status, why) = ended(&loaded);
        assert!(status == Some(2) && why.contains("has format 2"), "{why}");
    }
    assert_eq!(
        run("storeget", &["-h", node.at(), "key"]).status.code(),
        Some(1)
    );
}
