//! Tests counters, expiries, locks and the Redis port in a cluster of current and released nodes.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;

use thrifty_p2p::diststore::{StoreSyncClient, TStoreSyncClient};
use thrifty_p2p::rpc::dialer::call;

use crate::commands::{A4B07B1, B845DF0, released, start, today};
use crate::common::network::free_high_port;
use crate::common::stores::{redis_port, settle};
use crate::common::{NodeProcess, SOON, eventually};
use crate::resp::{Resp, eval};

/// Enough keys that nodes of both versions are primaries, whatever ports they have.
const KEYS: usize = 24;

/// Runs each function with every release that has these features, in both `--on-split` modes.
macro_rules! with_each_release_and_mode {
    ($($test:ident),*) => {$(
        mod $test {
            use super::*;

            #[test]
            fn beside_b845df0_where_splits_continue() {
                $test(B845DF0, "continue");
            }

            #[test]
            fn beside_b845df0_where_splits_stop() {
                $test(B845DF0, "stop");
            }

            #[test]
            fn beside_a4b07b1_where_splits_continue() {
                $test(A4B07B1, "continue");
            }

            #[test]
            fn beside_a4b07b1_where_splits_stop() {
                $test(A4B07B1, "stop");
            }
        }
    )*};
}

with_each_release_and_mode!(
    no_increment_is_lost_or_repeated,
    both_versions_agree_on_values_and_expiries,
    lock_holders_exclude_each_other_with_growing_tokens
);

/// Four nodes with Redis ports, old and new in turn. Each key has a node that does not hold it.
struct MixedCluster {
    old_commands: PathBuf,
    nodes: Vec<NodeProcess>,
    redis_ports: Vec<u16>,
}

impl MixedCluster {
    /// Returns `None` if the test is skipped.
    fn start(commit: &str, on_split: &str) -> Option<MixedCluster> {
        let old_commands = released(commit)?;
        let (mut nodes, mut redis_ports) = (Vec::<NodeProcess>::new(), Vec::new());
        for commands in [&old_commands, today()].repeat(2) {
            let ports = [free_high_port(), free_high_port()];
            let [port, redis] = ports.map(|port| port.to_string());
            let mut options = vec!["--port", &port, "--redis", &redis, "--on-split", on_split];
            match nodes.first() {
                Some(peer) => options.extend(["-h", peer.at()]),
                None => options.push("--bootstrap"),
            }
            nodes.push(start(commands.join("storeserver"), &options));
            redis_ports.push(ports[1]);
        }
        settle(&nodes);
        Some(MixedCluster {
            old_commands,
            nodes,
            redis_ports,
        })
    }

    /// Returns a connection to the Redis port of each node.
    fn clients(&self) -> Vec<Resp<TcpStream>> {
        let connect = |port: &u16| {
            let stream = TcpStream::connect(("127.0.0.1", *port)).unwrap();
            stream.set_read_timeout(Some(SOON)).unwrap();
            Resp::new(stream)
        };
        self.redis_ports.iter().map(connect).collect()
    }

    /// Stops the current nodes gracefully, so that only the old ones can answer.
    fn stop_new_nodes(&mut self) {
        for index in [3, 1] {
            self.redis_ports.remove(index);
            assert!(self.nodes.remove(index).interrupt().success());
            settle(&self.nodes);
        }
    }

    /// Returns a `storelock` from `commands` that runs a shell script under the lock `job`.
    fn storelock(&self, commands: &Path, options: &[&str], script: &str) -> Command {
        let mut command = Command::new(commands.join("storelock"));
        command.args(["-h", self.nodes[0].at()]).args(options);
        command.args(["job", "--", "sh", "-c", script]);
        command.stderr(Stdio::piped());
        command
    }
}

fn no_increment_is_lost_or_repeated(commit: &str, on_split: &str) {
    const ROUNDS: usize = 10;
    let Some(mut cluster) = MixedCluster::start(commit, on_split) else {
        return;
    };
    let increments = Vec::from_iter((0..KEYS).map(|key| format!("INCR {key}")));
    let rounds: Vec<Vec<String>> = thread::scope(|scope| {
        let count = |mut client: Resp<TcpStream>| {
            let increments = &increments;
            scope.spawn(move || [(); ROUNDS].map(|()| client.pipeline(increments)))
        };
        let threads = Vec::from_iter(cluster.clients().into_iter().map(count));
        let results = threads.into_iter().map(|thread| thread.join().unwrap());
        results.flatten().collect()
    });
    let total = rounds.len();
    for key in 0..KEYS {
        let mut sums = Vec::from_iter(rounds.iter().map(|replies| replies[key].clone()));
        sums.sort_by_key(|sum| (sum.len(), sum.clone()));
        let expected = Vec::from_iter((1..=total).map(|sum| format!(":{sum}")));
        assert_eq!(sums, expected, "key {key}");
    }
    cluster.stop_new_nodes();
    let sums = cluster.clients()[0].pipeline(&increments);
    assert_eq!(sums, vec![format!(":{}", total + 1); KEYS]);
}

/// Returns a script for each key that increments it.
fn counting_scripts() -> Vec<String> {
    let script = |key| eval("return redis.call('incr', KEYS[1])", &format!("1 {key}"));
    (0..KEYS).map(script).collect()
}

#[test]
fn scripts_and_pub_sub_work_beside_older_nodes_but_databases_wait_for_the_upgrade() {
    let Some(cluster) = MixedCluster::start(B845DF0, "continue") else {
        return;
    };
    let mut clients = cluster.clients();
    let scripts = counting_scripts();
    thread::scope(|scope| {
        for client in clients.iter_mut().skip(1).step_by(2) {
            scope.spawn(|| (0..10).for_each(|_| drop(client.pipeline(&scripts))));
        }
    });
    assert_eq!(clients[1].pipeline(&scripts), [":21"; KEYS]);
    assert_eq!(clients[1].call("DBSIZE"), format!(":{KEYS}"));
    assert!(clients[1].call("SELECT 1").contains("upgrade all nodes"));
    clients[3].call("SUBSCRIBE c");
    assert_eq!(clients[1].call("PUBLISH c m"), ":1");
    assert_eq!(clients[3].receive().unwrap(), "[\"message, \"c, \"m]");
}

#[test]
fn scripts_databases_and_messages_are_shared_with_nodes_of_a4b07b1() {
    let Some(cluster) = MixedCluster::start(A4B07B1, "stop") else {
        return;
    };
    let mut subscribers = cluster.clients();
    for subscriber in &mut subscribers {
        subscriber.call("SUBSCRIBE c");
    }
    for (sum, mut client) in (1..).zip(cluster.clients()) {
        assert_eq!(client.pipeline(&["DBSIZE", "SELECT 1"]), [":0", "+OK"]);
        assert_eq!(
            client.pipeline(&counting_scripts()),
            vec![format!(":{sum}"); KEYS]
        );
        assert_eq!(client.call("DBSIZE"), format!(":{KEYS}"));
        assert_eq!(client.call("PUBLISH c m"), ":4");
        let replies = client.pipeline(&["MULTI", "DEL none", "PUBLISH c n", "EXEC"]);
        assert_eq!(replies[3], "[:0, :4]");
        for subscriber in &mut subscribers {
            assert_eq!(subscriber.receive().unwrap(), "[\"message, \"c, \"m]");
            assert_eq!(subscriber.receive().unwrap(), "[\"message, \"c, \"n]");
        }
    }
}

/// Commands on the key `K` with their replies. Each goes to the next node, and so to the other version.
const SESSION: &[(&str, &str)] = &[
    ("SET K 1 PXAT 4000000000000", "+OK"),
    ("SET K 2 NX", "$-1"),
    ("INCRBY K 4", ":5"),
    ("PEXPIRETIME K", ":4000000000000"),
    ("SET K 6 IFEQ 5 KEEPTTL", "+OK"),
    ("APPEND K 0", ":2"),
    ("PEXPIRETIME K", ":4000000000000"),
    ("PERSIST K", ":1"),
    ("TTL K", ":-1"),
    ("EXPIRE K 3600 NX", ":1"),
    ("EXPIRE K 60 GT", ":0"),
    ("DELIFEQ K 6", ":0"),
    ("GETDEL K", "\"60"),
    ("EXPIRE K 60", ":0"),
    ("DECR K", ":-1"),
    ("PEXPIREAT K 5000000000000", ":1"),
    ("GET K", "\"-1"),
];

fn both_versions_agree_on_values_and_expiries(commit: &str, on_split: &str) {
    let Some(mut cluster) = MixedCluster::start(commit, on_split) else {
        return;
    };
    let mut clients = cluster.clients();
    for key in 0..KEYS {
        for (step, (command, reply)) in SESSION.iter().enumerate() {
            let node = (key + step) % clients.len();
            let command = command.replacen(" K", &format!(" {key}"), 1);
            assert_eq!(clients[node].call(&command), *reply, "{command} at {node}");
        }

        let (this, other) = (key % clients.len(), (key + 1) % clients.len());
        let brief = format!("brief-{key}");
        let (watch, increment) = (format!("WATCH {brief}"), format!("INCR {brief}"));
        assert_eq!(clients[this].call(&watch), "+OK");
        assert_eq!(clients[other].call(&increment), ":1");
        let expire = format!("PEXPIRE {brief} 1000");
        let transaction = ["MULTI", &increment, &expire, "EXEC"];
        assert_eq!(clients[this].pipeline(&transaction)[3], "*-1");
        assert_eq!(clients[this].pipeline(&transaction)[3], "[:2, :1]");
    }
    for client in &mut clients {
        eventually("the brief keys expire", SOON, || {
            client.call("KEYS brief-*") == "[]"
        });
        assert_eq!(client.call("DBSIZE"), format!(":{KEYS}"));
    }

    cluster.stop_new_nodes();
    for mut client in cluster.clients() {
        for key in 0..KEYS {
            let reads = [
                format!("MGET {key} brief-{key}"),
                format!("PEXPIRETIME {key}"),
            ];
            assert_eq!(client.pipeline(&reads), ["[\"-1, $-1]", ":5000000000000"]);
        }
    }
}

/// A `storelock` that waits for the lock, prints its token, and holds the lock until its stdin is closed.
struct Holder(Child);

impl Holder {
    fn start(cluster: &MixedCluster, commands: &Path) -> Holder {
        let script = "echo $THRIFTY_LOCK_TOKEN; cat";
        let mut command = cluster.storelock(commands, &["--ttl=6s", "--wait=60s"], script);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        Holder(command.spawn().unwrap())
    }

    /// Waits until it has the lock, and returns its token.
    fn token(&mut self) -> i64 {
        let mut lines = BufReader::new(self.0.stdout.as_mut().unwrap()).lines();
        let line = lines.next().expect("it gets the lock");
        line.unwrap().parse().unwrap()
    }

    /// Releases the lock, and checks that it was held until now.
    fn release(self) {
        let output = self.0.wait_with_output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

fn lock_holders_exclude_each_other_with_growing_tokens(commit: &str, on_split: &str) {
    let Some(cluster) = MixedCluster::start(commit, on_split) else {
        return;
    };
    let (old, new) = (cluster.old_commands.as_path(), today());

    let mut holder = Holder::start(&cluster, old);
    let mut tokens = vec![holder.token()];
    for other in [new, old] {
        // The wait is longer than the time to live, so the holder must renew its lock meanwhile.
        let refused = cluster.storelock(other, &["--wait=7s"], "true").output();
        let refused = refused.unwrap();
        assert_eq!(refused.status.code(), Some(5), "{refused:?}");
        let next = Holder::start(&cluster, other);
        holder.release();
        holder = next;
        tokens.push(holder.token());
    }
    holder.release();

    // `mkdir` fails if two contenders hold the lock at once.
    const TURNS: usize = 5;
    let script = "mkdir held && echo $THRIFTY_LOCK_TOKEN >>tokens && sleep 0.05 && rmdir held";
    let (directory, contenders) = (tempfile::tempdir().unwrap(), [old, new, old, new]);
    thread::scope(|scope| {
        for commands in contenders {
            let mut command = cluster.storelock(commands, &["--wait=60s"], script);
            command.current_dir(&directory);
            scope.spawn(move || {
                for _ in 0..TURNS {
                    let output = command.output().unwrap();
                    assert!(output.status.success(), "{output:?}");
                }
            });
        }
    });
    let written = fs::read_to_string(directory.path().join("tokens")).unwrap();
    assert_eq!(written.lines().count(), TURNS * contenders.len());
    tokens.extend(written.lines().map(|token| token.parse::<i64>().unwrap()));
    assert!(tokens.is_sorted_by(|one, next| one < next), "{tokens:?}");
}

#[test]
fn no_tombstone_is_cleared_beside_an_older_node_nor_just_after_it_has_left() {
    let Some(mut cluster) = MixedCluster::start(B845DF0, "continue") else {
        return;
    };
    let new_node = cluster.nodes[1].location.clone();
    let assert_refuses = || {
        let reply = call(StoreSyncClient::new, &new_node, |node| {
            let placement_id = node.stats(false)?.placement_id.unwrap();
            node.finish_writes(placement_id)
        });
        assert!(format!("{reply:?}").contains("older release"), "{reply:?}");
    };
    assert_refuses();
    for index in [2, 0] {
        assert!(cluster.nodes.remove(index).interrupt().success());
        settle(&cluster.nodes);
    }
    assert_refuses();
}

#[test]
fn collections_survive_a_downgrade_and_an_upgrade_but_none_is_created_beside_an_older_node() {
    let Some(old) = released(A4B07B1) else { return };
    for on_split in ["continue", "stop"] {
        let directory = tempfile::tempdir().unwrap();
        let start_from = |commands: &Path, data: &str, more: &[&str]| {
            let data = format!("--data={}", directory.path().join(data).display());
            let options = [&data, "--redis=0", "--on-split", on_split];
            let node = start(commands.join("storeserver"), &[&options, more].concat());
            let stream = TcpStream::connect(("127.0.0.1", redis_port(&node))).unwrap();
            stream.set_read_timeout(Some(SOON)).unwrap();
            (node, Resp::new(stream))
        };
        let [first_port, port] = [(); 2].map(|()| format!("--port={}", free_high_port()));
        let (mut first, mut client) = start_from(today(), "first", &[&first_port, "--bootstrap"]);
        assert_eq!(
            client.pipeline(&["HSET h a 1", "SADD s a", "ZADD z 1 a", "RPUSH l a"]),
            [":1"; 4]
        );
        let (mut older, _) = start_from(&old, "second", &[&port, "-h", first.at()]);
        settle([&first, &older]);
        assert!(client.call("SADD new a").contains("upgrade all nodes"));
        assert_eq!(client.call("RPUSH l b"), ":2");
        assert!(first.interrupt().success());
        settle([&older]);
        assert!(older.interrupt().success());

        let (_upgraded, mut client) = start_from(today(), "second", &[&port]);
        let replies = client.pipeline(&[
            "HGET h a",
            "SISMEMBER s a",
            "ZSCORE z a",
            "LRANGE l 0 -1",
            "SADD new a",
        ]);
        assert_eq!(replies, ["\"1", ":1", "\"1", "[\"a, \"b]", ":1"]);
    }
}
