//! Tests counters, expiries, locks and the Redis port in a cluster of current and released nodes.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;

use crate::commands::{E285748, released, start, today};
use crate::common::network::free_high_port;
use crate::common::stores::{redis_port, settle};
use crate::common::{NodeProcess, SOON, eventually};
use crate::resp::{Resp, eval};

/// Enough keys that nodes of both versions are primaries, whatever ports they have.
const KEYS: usize = 24;

/// Runs each function in both `--on-split` modes.
macro_rules! in_both_modes {
    ($($test:ident),*) => {$(
        mod $test {
            use super::*;

            #[test]
            fn where_splits_continue() {
                $test("continue");
            }

            #[test]
            fn where_splits_stop() {
                $test("stop");
            }
        }
    )*};
}

in_both_modes!(
    no_increment_is_lost_or_repeated,
    the_sentinels_of_both_versions_count_each_other,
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
    fn start(on_split: &str) -> Option<MixedCluster> {
        let old_commands = released(E285748)?;
        let (mut nodes, mut redis_ports) = (Vec::<NodeProcess>::new(), Vec::new());
        for commands in [&old_commands, today()].repeat(2) {
            let ports = [free_high_port(), free_high_port()];
            let [port, redis] = ports.map(|port| port.to_string());
            let mut options = vec!["--port", &port, "--redis", &redis, "--on-split", on_split];
            options.push("--redis-sentinel=shop");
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

fn the_sentinels_of_both_versions_count_each_other(on_split: &str) {
    let Some(cluster) = MixedCluster::start(on_split) else {
        return;
    };
    eventually("the Sentinels have met", SOON, || {
        let answers = Vec::from_iter(
            cluster
                .clients()
                .iter_mut()
                .map(|client| client.call("SENTINEL MASTER shop")),
        );
        answers
            .iter()
            .all(|answer| answer.contains("\"num-other-sentinels, \"3"))
            && answers[1] == answers[3]
            && answers[1].contains("\"num-slaves, \"1")
    });
}

fn no_increment_is_lost_or_repeated(on_split: &str) {
    const ROUNDS: usize = 10;
    let Some(mut cluster) = MixedCluster::start(on_split) else {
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
fn scripts_databases_and_messages_are_shared_with_released_nodes() {
    let Some(cluster) = MixedCluster::start("stop") else {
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

fn both_versions_agree_on_values_and_expiries(on_split: &str) {
    let Some(mut cluster) = MixedCluster::start(on_split) else {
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

fn lock_holders_exclude_each_other_with_growing_tokens(on_split: &str) {
    let Some(cluster) = MixedCluster::start(on_split) else {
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
fn collections_survive_a_downgrade_and_an_upgrade() {
    let Some(old) = released(E285748) else { return };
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
