//! Tests that `locatekeys` assigns every key to its owner, and to the next node when the owner dies.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};
use std::thread;

use crate::common::legacy::LegacyNode;
use crate::common::namespace::Namespace;
use crate::common::network::all_agree;
use crate::common::{NodeProcess, SOON, command_path, ended, eventually, pipe, run_with_input};
use crate::local_methods::{FAR, NEAR, two_hosts};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use thrifty_p2p::endpoint::BindOptions;
use thrifty_p2p::handler::serve;
use thrifty_p2p::location::Location;
use thrifty_p2p::locator::LocatorSyncProcessor;
use thrifty_p2p::node::Node;
use thrifty_p2p::testing::PlainLocator;

fn files() -> String {
    (0..1000).map(|number| format!("{number}.gz\n")).collect()
}

/// The last two have the tag `gpu`.
fn three() -> [NodeProcess; 3] {
    let first = NodeProcess::start_bootstrap("location");
    let start = |tag| NodeProcess::start("location", &["-h", first.at(), "--tag", tag]);
    let [second, third] = ["gpu=a", "gpu=b"].map(start);
    let nodes = [first, second, third];
    all_agree(&nodes, SOON);
    nodes
}

fn printed(peer: &str, options: &[&str], input: &[u8]) -> Vec<u8> {
    let output = run_with_input("locatekeys", &[&["-h", peer], options].concat(), input);
    assert!(output.status.success(), "{}", ended(&output).1);
    output.stdout
}

fn lines(peer: &str, options: &[&str]) -> Vec<String> {
    let text = String::from_utf8(printed(peer, options, files().as_bytes())).unwrap();
    text.lines().map(str::to_owned).collect()
}

/// A node in this process, which serves until it is dropped.
struct Serving(Node);

impl Serving {
    fn start(peer: Location) -> Serving {
        let node = Node::bind(&BindOptions::at(0..=0), "locator.Locator").unwrap();
        let handler = PlainLocator { node: node.clone() };
        thread::spawn(move || serve(handler, LocatorSyncProcessor::new, &[peer]));
        Serving(node)
    }
}

impl Drop for Serving {
    fn drop(&mut self) {
        self.0.endpoint().shutdown().request();
    }
}

#[test]
fn a_node_of_the_library_has_the_share_that_the_command_prints() {
    let first = NodeProcess::start("location", &["--bootstrap", "--tag=weight=3"]);
    let Serving(node) = &Serving::start(first.location.clone());
    let options = [
        "--min-nodes=2",
        "--timeout=60",
        "--of",
        node.location().name(),
    ];
    let (share, files) = (lines(first.at(), &options), files());
    eventually("it has joined", SOON, || node.ring().len() == 2);
    assert_eq!(node.share_of(files.lines()), share);
    assert!(files.lines().filter(|file| node.owns(file)).eq(&share));
    let balanced = lines(first.at(), &[&options[..], &["--balanced"]].concat());
    assert_eq!(node.balanced_share_of(files.lines()), balanced);
    assert!((170..330).contains(&balanced.len()), "{}", balanced.len());
}

#[test]
fn shares_are_those_of_the_owners_also_with_copies_and_tags() {
    let nodes = three();
    let peer = nodes[0].at();
    assert!(
        lines(peer, &["--mine", "--min-nodes=3"])
            .iter()
            .eq(files().lines())
    );
    for (option, sharing, total) in [
        ("--copies=1", 3, 1000),
        ("--copies=2", 3, 2000),
        ("--copies=9", 3, 3000),
        ("--tag=gpu", 2, 1000),
        ("--tag=gpu=b", 1, 1000),
        ("--balanced", 3, 1000),
        ("--balanced --copies=2", 3, 2000),
        ("--balanced --tag=gpu --copies=9", 2, 2000),
    ] {
        let options = Vec::from_iter(option.split(' '));
        let all = lines(peer, &options);
        let sizes = nodes.each_ref().map(|node| {
            let named = format!("localhost:{}", node.location.port());
            let share = lines(
                node.at(),
                &[&options[..], &["--min-nodes=1", "--of", &named]].concat(),
            );
            let pairs = all.iter().flat_map(|line| line.split_once('\t'));
            let owned = pairs.filter(|(owners, _)| owners.contains(node.at()));
            assert!(owned.map(|(_, key)| key).eq(&share), "{option}");
            share.len()
        });
        assert_eq!(sizes.iter().sum::<usize>(), total, "{option}");
        assert_eq!(sizes.iter().position(|size| *size > 0), Some(3 - sharing));
    }
}

#[test]
fn two_hosts_that_run_the_same_line_divide_the_files() {
    let Some([near, far]) = two_hosts() else {
        return;
    };
    let start = |host: &Namespace, options: &[&str]| {
        let mut command = host.command("location");
        command.args(options);
        NodeProcess::spawn_command(command, options.join(" "))
    };
    let locate = |host: &Namespace, options: &[&str]| {
        let mut command = host.command("locatekeys");
        pipe(
            command.args(["-h", NEAR, "--timeout=60"]).args(options),
            files().as_bytes(),
        )
    };
    let mut first = start(&near, &["--bootstrap", "--advertise", NEAR, "--trust", FAR]);
    first.wait_until_it_serves();
    let (status, why) = ended(&locate(&near, &["--mine"]));
    assert!(status == Some(2) && why.contains("--min-nodes"), "{why}");
    let _second = start(&far, &["-h", NEAR, "--advertise", FAR]);
    let shares = [&near, &far].map(|host| locate(host, &["--mine", "--min-nodes=2"]).stdout);
    assert!(shares.iter().all(|share| !share.is_empty()));
    assert_eq!(shares.concat().len(), files().len());
    assert_eq!(
        locate(&far, &["--of=localhost:9900", "--min-nodes=2"]).stdout,
        shares[1]
    );
}

#[test]
fn names_of_files_come_out_as_they_went_in_also_by_a_node_of_the_original() {
    let node = LegacyNode::start(None);
    let peer = node.location.name();
    let names = b"a\\nb\\\n with\ttab \n\xc3\xa9\n{\"key\":\"a\"}\n";
    assert_eq!(printed(peer, &["--mine", "--min-nodes=1"], names), names);
    assert_eq!(
        printed(peer, &["--mine", "--min-nodes=1", "-0"], b"a\r\n\0\xff"),
        b"a\r\n\0\xff\0"
    );
    assert_eq!(printed(peer, &[], b""), b"");
    let object: Value =
        serde_json::from_slice(&printed(peer, &["--json", "-0"], b"a\xff")).unwrap();
    assert_eq!(
        (&object["key_hex"], &object["owners"]),
        (&json!("61ff"), &json!([peer]))
    );
}

#[test]
fn what_would_leave_work_undone_is_an_error() {
    let node = NodeProcess::start("location", &["--bootstrap", "--tag=weight=0"]);
    for (options, input, status, why) in [
        (
            "--of=127.0.0.1:1 --min-nodes=1 --timeout=1",
            "a",
            4,
            "127.0.0.1:1 is not a member",
        ),
        ("--of=127.0.0.1:1", "a", 2, "need --min-nodes"),
        ("--tag=gpu", "a", 3, "no member has the tag gpu"),
        ("--balanced", "a", 3, "has weight 0"),
        ("--json", "first\0second\0", 2, "use --null"),
        ("--null", "a\nb\n", 2, "a zero byte"),
        ("a\nb", "", 2, "a key contains a newline"),
        ("--follow", "a", 2, "--mine"),
        ("--min-nodes=2 --timeout=1", "a", 4, "timed out after"),
    ] {
        let options = Vec::from_iter(options.split(' ').chain(["-h", node.at()]));
        let output = run_with_input("locatekeys", &options, input.as_bytes());
        let (code, errors) = ended(&output);
        assert!(
            code == Some(status) && errors.contains(why),
            "{options:?}: {errors}"
        );
        assert_eq!(output.stdout, b"");
    }
}

/// `locatekeys --follow` of the files, with an input that stays open. It is killed when dropped.
struct Follower(Child);

impl Follower {
    fn start(options: &[&str], output: impl Into<Stdio>) -> Follower {
        let mut command = Command::new(command_path("locatekeys"));
        command
            .args(["--follow", "--min-nodes=1"])
            .args(options)
            .stdin(Stdio::piped());
        let follower = Follower(command.stdout(output).spawn().unwrap());
        follower
            .0
            .stdin
            .as_ref()
            .unwrap()
            .write_all(files().as_bytes())
            .unwrap();
        follower
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn followers_take_over_from_their_killed_peer_and_lose_keys_to_a_new_node() {
    let [mut first, second, third] = three();
    let [text, json] = [(); 2].map(|()| NamedTempFile::new().unwrap());
    let _followers = [
        Follower::start(
            &["-h", first.at(), "--of", second.at()],
            text.reopen().unwrap(),
        ),
        Follower::start(
            &["-h", first.at(), "--of", third.at(), "--json"],
            json.reopen().unwrap(),
        ),
    ];
    let have_their_shares = || {
        let [text, json] = [&text, &json].map(|file| std::fs::read_to_string(file).unwrap());
        let mut held = BTreeSet::new();
        for object in json.lines().flat_map(serde_json::from_str::<Value>) {
            let key = object["key"].as_str().unwrap().to_owned();
            match object["change"] == "gained" {
                true => assert!(held.insert(key), "{object} twice"),
                false => assert!(held.remove(&key), "{object} was never gained"),
            }
        }
        let share = |node: &NodeProcess| {
            BTreeSet::from_iter(lines(node.at(), &["--min-nodes=1", "--of", node.at()]))
        };
        held == share(&third)
            && share(&second).is_subset(&text.lines().map(str::to_owned).collect())
    };
    eventually("they print their shares", SOON, have_their_shares);
    first.kill();
    all_agree([&second, &third], SOON);
    eventually("they take over", SOON, have_their_shares);
    let fourth = NodeProcess::start("location", &["-h", second.at()]);
    all_agree([&second, &third, &fourth], SOON);
    eventually("keys are lost", SOON, have_their_shares);
}

#[test]
fn a_follower_ends_with_its_reader() {
    let node = NodeProcess::start_bootstrap("location");
    let Follower(child) = &mut Follower::start(&["-h", node.at(), "--mine"], Stdio::piped());
    let mut all = files().into_bytes();
    child.stdout.take().unwrap().read_exact(&mut all).unwrap();
    eventually("it ends", SOON, || child.try_wait().unwrap().is_some());
    assert!(child.wait().unwrap().success());
}
