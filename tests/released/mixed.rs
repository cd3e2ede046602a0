//! Tests that the commands of a release work together with the current ones.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use thrifty_p2p::client::{RingClient, StoreClient};
use thrifty_p2p::diststore::Phase;
use thrifty_p2p::endpoint::{BindOptions, Endpoint};
use thrifty_p2p::handler::{BaseHandler, LocatorHandler, serve, service_chain};
use thrifty_p2p::locator::LocatorSyncProcessor;
use thrifty_p2p::node::Node;
use thrifty_p2p::refusal::RefusalKind;

use crate::commands::{A2023BA, E285748, RETIRED, released, start, today};
use crate::common::load::{finish, run_for_a_while, start_load};
use crate::common::network::free_port;
use crate::common::stores::{Stores, stats};
use crate::common::{NodeProcess, SOON, ended, eventually, pipe, run, run_with_input};

/// A node that returns makes a call for each stripe and source, and yields to the load after each.
const COPY_TIMEOUT: Duration = Duration::from_secs(180);

/// A released primary retries a write whose rollback takes longer than this. The retry finds only that the write was
/// rolled back, and not why.
const ROUNDS_TIMEOUT: Duration = Duration::from_millis(100);

#[test]
fn the_commands_of_each_version_work_with_the_nodes_and_the_dumps_of_the_other() {
    for commit in RETIRED.into_iter().chain([E285748]) {
        use_the_nodes_of_the_other_version(commit);
    }
}

#[test]
fn a_rolling_upgrade_and_the_way_back_refuse_no_call_in_memory() {
    upgrade_and_go_back(false, "continue", None);
}

#[test]
fn a_rolling_upgrade_and_the_way_back_refuse_no_call_with_directories() {
    upgrade_and_go_back(true, "continue", None);
}

#[test]
fn a_rolling_upgrade_and_the_way_back_refuse_no_call_where_splits_stop() {
    upgrade_and_go_back(true, "stop", None);
}

#[test]
fn a_rolling_upgrade_that_adopts_a_cluster_size_and_the_way_back_refuse_no_call() {
    upgrade_and_go_back(true, "stop", Some(3));
}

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

/// Runs the session and a restore with the clients of each version, against a node of the other.
fn use_the_nodes_of_the_other_version(commit: &str) {
    let Some(old) = released(commit) else { return };
    for (nodes, clients) in [(&*old, today()), (today(), &*old)] {
        let options = ["--port=0", "--bootstrap", "--replicas=1"];
        let node = start(nodes.join("storeserver"), &options);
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
        let dump = call(nodes, "storedump", "", 0);
        call(clients, "storedel b", "", 0);
        call(clients, "storeload -", &dump, 0);
        assert!(call(clients, "storedump", "", 0).contains("b\tbanana\texpires="));
    }
}

#[test]
fn updates_and_watches_are_refused_and_change_nothing_in_a_cluster_of_a2023ba() {
    let Some(old) = released(A2023BA) else { return };
    let node = start(old.join("storeserver"), &["--port=0", "--bootstrap"]);
    let ring = RingClient::connect(&node.location).unwrap();
    let (client, key) = (StoreClient::new(node.location.clone()), *b"key");
    client.put(&key, b"7").unwrap();
    let errors = [
        client.increment(&key, 1, None).unwrap_err(),
        client.touch(&key, None).unwrap_err(),
        client.put_keeping_ttl(&key, b"8").unwrap_err(),
        ring.watch(&key).next().unwrap().unwrap_err(),
        ring.watch_prefix(&key).next().unwrap().unwrap_err(),
        ring.increment(&key, 1, None).unwrap_err(),
    ];
    for error in errors {
        assert_eq!(
            error.refusal_kind(),
            Some(RefusalKind::Unsupported),
            "{error}"
        );
        assert!(error.to_string().contains("older release"), "{error}");
    }
    assert_eq!(client.get(&key).unwrap().unwrap(), b"7");
}

#[test]
fn nodes_of_e285748_are_told_apart_and_pass_on_refusals_with_their_kind() {
    let Some(old) = released(E285748) else { return };
    let first = start(
        today().join("storeserver"),
        &[
            "--port=0",
            "--bootstrap",
            "--replicas=2",
            "--max-memory=100000",
        ],
    );
    let second = start(old.join("storeserver"), &["--port=0", "-h", first.at()]);
    let status = run("storestatus", &["-h", first.at(), "--wait"]);
    let table = String::from_utf8(status.stdout).unwrap();
    let row_of = |node: &NodeProcess| {
        table
            .lines()
            .find(|row| row.starts_with(node.at()))
            .unwrap()
    };
    assert!(
        row_of(&first).contains(env!("CARGO_PKG_VERSION")),
        "{table}"
    );
    assert!(
        !row_of(&second).contains(env!("CARGO_PKG_VERSION")),
        "{table}"
    );

    // Either node may be the primary.
    for (node, key) in [&first, &second].into_iter().cycle().zip(0..20) {
        let client = StoreClient::new(node.location.clone());
        let started = Instant::now();
        let error = client.put(&[key], &[0; 200_000]).unwrap_err();
        let kind = error.refusal_kind().unwrap();
        let was_retried = kind == RefusalKind::Aborted && started.elapsed() >= ROUNDS_TIMEOUT;
        assert!(kind == RefusalKind::OutOfSpace || was_retried, "{error}");
        assert!(!error.may_have_taken_effect(), "{error}");
        assert_eq!(client.get(&[key]).unwrap(), None);
    }
}

/// Restarts three released nodes one by one with today's `storeserver`, and again with the released one,
/// under a load in which no call may fail.
fn upgrade_and_go_back(has_data: bool, on_split: &str, size: Option<i32>) {
    let Some(old) = released(E285748) else { return };
    let directory = tempfile::tempdir().unwrap();
    let ports = [(); 3].map(|()| free_port().to_string());
    let mut stores = Stores::default();
    let add = |stores: &mut Stores, commands: &Path, port: &str| {
        let data = format!("--data={}/{port}", directory.path().display());
        let mut options = vec!["--port", port, "--on-split", on_split];
        options.extend(has_data.then_some(data.as_str()));
        let size = size.map(|size| format!("--cluster-size={size}"));
        if commands == today() {
            options.extend(size.as_deref());
        }
        match stores.nodes.first() {
            Some(peer) => options.extend(["-h", peer.at()]),
            None => options.push("--bootstrap"),
        }
        let node = start(commands.join("storeserver"), &options);
        let at = node.location.clone();
        let is_settled = || stats(&at).is_some_and(|stats| stats.phase == Some(Phase::SETTLED));
        stores.admit(node);
        eventually("it has copied", COPY_TIMEOUT, is_settled);
        stores.settle();
    };
    ports.iter().for_each(|port| add(&mut stores, &old, port));
    // Written once, and enough that a node which returns compares digests.
    let pairs = || (0..40).map(|number| ([number], vec![number; 110_000]));
    for (key, value) in pairs() {
        stores.clients()[0].put(&key, &value).unwrap();
    }
    let load = start_load(&stores, 2);
    for commands in [today(), &old] {
        for port in &ports {
            run_for_a_while(&load);
            let mut node = stores.interrupt(0);
            assert!(node.wait().success());
            eventually("its calls end", SOON, || {
                !stores.callable.exclude(&node.location)
            });
            add(&mut stores, commands, port);
        }
        if commands == today() {
            eventually("the size is in force", SOON, || {
                stats(&stores.nodes[0].location).unwrap().cluster_size == size.or(Some(0))
            });
        }
    }
    run_for_a_while(&load);
    finish("an upgrade and back", load, &stores);
    for client in stores.clients() {
        assert!(pairs().all(|(key, value)| client.get(&key).unwrap() == Some(value)));
    }
}

/// A node of a protocol that today's nodes cannot speak (see `store::handler::SERVICE`).
#[derive(Clone)]
struct Future(Node);

const FUTURE: &str = "diststore.Store.v2";

impl BaseHandler for Future {
    fn endpoint(&self) -> &Endpoint {
        self.0.endpoint()
    }

    fn service_types(&self) -> Vec<String> {
        service_chain(&[FUTURE])
    }
}

impl LocatorHandler for Future {
    fn node(&self) -> &Node {
        &self.0
    }
}

#[test]
fn a_node_refuses_a_network_of_a_newer_protocol() {
    let advertise = Some("127.0.0.1".parse().unwrap());
    let node = Node::bind(
        &BindOptions {
            advertise,
            ..BindOptions::at(0..=0)
        },
        FUTURE,
    )
    .unwrap();
    let (future, at) = (Future(node.clone()), [node.location().clone()]);
    let server = std::thread::spawn(move || serve(future, LocatorSyncProcessor::new, &at));
    eventually("it serves", SOON, || node.has_joined());
    let options = [
        "--port=0",
        "--advertise=127.0.0.1",
        "-h",
        node.location().name(),
    ];
    let mut joiner = NodeProcess::spawn("storeserver", &options);
    assert!(!joiner.wait().success());
    joiner.wait_for("the cluster diststore.Store.v2, not to diststore.Store");
    node.endpoint().shutdown().request();
    server.join().unwrap().unwrap();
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
