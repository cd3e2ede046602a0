//! Compares three nodes with three real Sentinels, and tests the logins at the Sentinel port.

use std::collections::BTreeSet;

use crate::common::isolation::isolated_test;
use crate::common::stores::{Stores, logged_port};
use crate::common::{SOON, eventually};
use crate::reference::Reference;
use crate::{REDIS, connect, connect_to, port_of, start};

const SENTINEL: [&str; 2] = ["--redis-sentinel=shop", "--redis-sentinel-port=0"];

/// The fields by which clients choose a server. The others are times, offsets and ids.
const FIELDS: &str =
    "ip port flags role-reported num-slaves num-other-sentinels quorum master-link-status";
const INFO_FIELDS: &str =
    "role connected_slaves master_host master_port master_link_status sentinel_masters master0";

/// The ports of three hosts, each with a server and a Sentinel.
struct Site {
    servers: Vec<u16>,
    sentinels: Vec<u16>,
}

fn call(port: u16, command: &str) -> String {
    let reply = connect_to(port).and_then(|mut client| client.try_call(command));
    // This flag is left over from the vote of real Sentinels.
    reply.unwrap_or_default().replace(",master_down", "")
}

fn words(reply: &str) -> Vec<&str> {
    let words = reply.split(['[', ']', '"', ',', ' ']);
    words.filter(|word| !word.is_empty()).collect()
}

impl Site {
    /// Returns the host that the Sentinel on the host `asked` names.
    fn master(&self, asked: usize) -> Option<usize> {
        let address = call(
            self.sentinels[asked],
            "sentinel get-master-addr-by-name shop",
        );
        self.servers
            .iter()
            .position(|port| address == format!("[\"127.0.0.1, \"{port}]"))
    }

    /// Replaces the ports in a text by what they are.
    fn without_ports(&self, mut text: String, master: usize) -> String {
        text = text.replace(&self.servers[master].to_string(), "MASTER");
        for (server, sentinel) in self.servers.iter().zip(&self.sentinels) {
            text = text
                .replace(&server.to_string(), "REPLICA")
                .replace(&sentinel.to_string(), "SENTINEL");
        }
        text
    }

    /// Returns all that clients can learn from these hosts, in a form that does not depend on which is the master.
    fn observe(&self, hosts: &[usize]) -> Option<Vec<String>> {
        let (master, mut facts) = (self.master(hosts[0])?, Vec::new());
        for (server, sentinel) in hosts
            .iter()
            .map(|host| (self.servers[*host], self.sentinels[*host]))
        {
            for question in [
                "masters",
                "master shop",
                "replicas shop",
                "slaves shop",
                "sentinels shop",
            ] {
                for entry in call(sentinel, &format!("sentinel {question}")).split("], [") {
                    let entry = Vec::from_iter(entry.trim_end_matches(']').split(", \""));
                    let fields = entry
                        .chunks(2)
                        .filter(|pair| words(FIELDS).contains(&pair[0]));
                    facts.push(format!("{question}: {:?}", Vec::from_iter(fields)));
                }
            }
            for question in [
                "get-master-addr-by-name shop",
                "get-master-addr-by-name x",
                "master x",
                "ckquorum shop",
            ] {
                facts.push(call(sentinel, &format!("sentinel {question}")));
            }
            facts.extend(["role", "ping", "get k"].map(|command| call(sentinel, command)));
            facts.push(words(&call(server, "role")).first()?.to_string());
            let is_compared = |line: &&str| {
                line.split_once(':')
                    .is_some_and(|(name, _)| words(INFO_FIELDS).contains(&name))
            };
            facts.extend(
                [server, sentinel]
                    .map(|port| call(port, "info").lines().filter(is_compared).collect()),
            );
        }
        let mut facts = Vec::from_iter(
            facts
                .into_iter()
                .map(|fact| self.without_ports(fact, master)),
        );
        facts.sort();
        Some(facts)
    }

    /// Ends the master's host. Returns the other hosts, and the events at one of them from the switch on.
    fn fail_over(&self, kill: impl FnOnce(usize)) -> (Vec<usize>, BTreeSet<String>) {
        let dead = self.master(0).unwrap();
        let others = Vec::from_iter((0..3).filter(|host| *host != dead));
        let mut listener = connect_to(self.sentinels[others[0]]).unwrap();
        listener.pipeline(&[
            "subscribe +switch-master",
            "subscribe +slave",
            "subscribe +sdown",
        ]);
        kill(dead);
        let mut events = Vec::new();
        while !events
            .last()
            .is_some_and(|event: &String| event.contains("+sdown, \"slave"))
        {
            events.push(listener.receive().unwrap());
        }
        let master = self.master(others[0]).unwrap();
        let events = events
            .into_iter()
            .skip_while(|event| !event.contains("+switch-master"));
        (
            others,
            events
                .map(|event| self.without_ports(event, master))
                .collect(),
        )
    }
}

/// Waits until the real Sentinels report `settled`, and the nodes give the same answers as they do.
#[track_caller]
fn compare(ours: (&Site, &[usize]), theirs: (&Site, &[usize]), settled: &str) {
    let mut last = [None, None];
    eventually("both give the same answers", SOON, || {
        let facts = [ours, theirs].map(|(site, hosts)| site.observe(hosts));
        if facts != last {
            eprintln!("ours: {:?}\ntheirs: {:?}", facts[0], facts[1]);
        }
        last = facts;
        last[0] == last[1]
            && last[1]
                .as_ref()
                .is_some_and(|facts| facts.concat().contains(settled))
    });
}

#[test]
fn three_nodes_answer_as_three_real_sentinels_do_before_and_after_a_failover() {
    long_test!();
    isolated_test!();
    let Some(first) = Reference::start("--repl-diskless-sync-delay 0") else {
        return;
    };
    let port = first.port;
    let replica = || {
        Reference::start(&format!(
            "--repl-diskless-sync-delay 0 --replicaof 127.0.0.1 {port}"
        ))
        .unwrap()
    };
    let servers = [first, replica(), replica()];
    eventually("the replicas are in sync", SOON, || {
        call(port, "info").matches("state=online").count() == 2
    });
    // Two Sentinels that time out together can split their votes, so each has another timeout.
    let mut hosts = Vec::from_iter(servers.into_iter().zip([3, 3, 5]).map(|(server, seconds)| {
        let lines = format!(
            "sentinel monitor shop 127.0.0.1 {port} 2\nsentinel down-after-milliseconds shop {seconds}000\n\
             sentinel failover-timeout shop 5000"
        );
        (server, Reference::with_file(&lines, "--sentinel").unwrap())
    }));
    let (servers, sentinels) = hosts
        .iter()
        .map(|(server, sentinel)| (server.port, sentinel.port))
        .unzip();
    let theirs = Site { servers, sentinels };
    let mut stores = Stores::start(3, &[REDIS, SENTINEL].concat());
    let (servers, sentinels) = stores
        .nodes
        .iter()
        .map(|node| (port_of(node), logged_port(node, "Sentinel")))
        .unzip();
    let ours = Site { servers, sentinels };

    compare(
        (&ours, &[0, 1, 2]),
        (&theirs, &[0, 1, 2]),
        "slaves=2,sentinels=3",
    );
    let (our_hosts, our_events) = ours.fail_over(|host| drop(stores.kill(host)));
    let (their_hosts, their_events) = theirs.fail_over(|host| drop(hosts.remove(host)));
    assert_eq!(our_events, their_events);
    compare((&ours, &our_hosts), (&theirs, &their_hosts), "OK 2 usable");
}

#[test]
fn the_sentinel_port_needs_only_its_own_password_which_opens_nothing_else() {
    let directory = tempfile::tempdir().unwrap();
    let [of_master, of_sentinel] = ["redis", "redis-sentinel"].map(|name| {
        let path = directory.path().join(name);
        std::fs::write(&path, name).unwrap();
        format!("--{name}-password-file={}", path.display())
    });
    let open = start(&[SENTINEL[0], SENTINEL[1], &of_master]);
    let mut client = connect_to(logged_port(&open, "Sentinel")).unwrap();
    assert_eq!(
        client.pipeline(&["PING", "AUTH redis", "AUTH shop other"]),
        ["+PONG", "+OK", "+OK"]
    );

    let closed = start(&[SENTINEL[0], SENTINEL[1], &of_master, &of_sentinel]);
    let mut client = connect_to(logged_port(&closed, "Sentinel")).unwrap();
    assert!(client.call("SENTINEL MASTERS").starts_with("-NOAUTH"));
    assert!(client.call("AUTH redis").starts_with("-WRONGPASS"));
    assert_eq!(
        client.pipeline(&["AUTH redis-sentinel", "PING"]),
        ["+OK", "+PONG"]
    );
    assert!(
        connect(&closed)
            .call("AUTH redis-sentinel")
            .starts_with("-WRONGPASS")
    );
}
