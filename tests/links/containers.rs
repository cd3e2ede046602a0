//! Runs the commands and probes of the Compose file and the Kubernetes manifest, while the addresses change.

#![cfg(target_os = "linux")]

mod files;
mod runtime;

use std::process::Command;
use std::time::Duration;
use std::{env, thread};

use crate::common::{ended, eventually, skip};
use files::Deployment;
use runtime::Runtime;

const ALL: [usize; 3] = [0, 1, 2];

/// How long each step may take.
const DEADLINE: Duration = Duration::from_secs(90);

/// The pause after a failed probe. Each probe starts several processes.
const PERIOD: Duration = Duration::from_millis(500);

/// Takes the number of a round and the Sentinels. Through each Sentinel, it checks the keys of the earlier rounds and
/// writes new keys.
const CLIENT: &str = r#"
import os, sys, redis
now = int(sys.argv[1])
login, link = dict(password=open("shop.password").read().strip()), dict(socket_timeout=20)
if os.path.exists("ca.crt"):
    login.update(username="shop")
    link.update(ssl=True, ssl_ca_certs="ca.crt", ssl_check_hostname=True)
for host, port in zip(sys.argv[2::2], map(int, sys.argv[3::2])):
    sentinel = redis.Sentinel([(host, port)], sentinel_kwargs=link)
    assert sentinel.discover_master("store")[0] in sys.argv[2::2]
    store = sentinel.master_for("store", **login, **link)
    for earlier in range(now):
        assert store.mget(f"{host}/{earlier}/{key}" for key in range(10)) == [b"kept"] * 10
    store.mset({f"{host}/{now}/{key}": "kept" for key in range(10)})
"#;

struct Trial {
    runtime: Runtime,
    python: String,
    rounds: usize,
}

#[track_caller]
fn poll(what: &str, probe: impl Fn() -> bool) {
    eventually(what, DEADLINE, || {
        let has_passed = probe();
        if !has_passed {
            thread::sleep(PERIOD);
        }
        has_passed
    });
}

impl Trial {
    fn create_or_skip(deployment: Deployment) -> Option<Trial> {
        let python = env::var("THRIFTY_PYTHON").unwrap_or("/usr/bin/python3".into());
        let mut tools = Command::new("sh");
        tools.args([
            "-c",
            r#"curl -V && openssl version && "$0" -c 'import redis'"#,
            &python,
        ]);
        if !tools.output().unwrap().status.success() {
            skip("curl, openssl or redis-py is not installed");
            return None;
        }
        Some(Trial {
            runtime: Runtime::create_or_skip(deployment)?,
            python,
            rounds: 0,
        })
    }

    fn is_ready(&self, number: usize) -> bool {
        self.runtime
            .passes(number, &self.runtime.containers[number].readiness)
    }

    fn wait_until_ready(&self, number: usize) {
        poll(&format!("container {number} is ready"), || {
            self.is_ready(number)
        });
    }

    /// Checks that a container which has found no other is not ready, and would not be killed for that.
    fn expect_waiting(&self, number: usize, log_line: &str) {
        self.runtime.process(number).wait_for(log_line);
        for probe in &self.runtime.containers[number].liveness {
            poll("the container is live", || {
                self.runtime.passes(number, probe)
            });
        }
        assert!(!self.is_ready(number));
    }

    /// Checks that the containers form one settled store, which has all keys and takes new ones.
    fn check(&mut self, event: &str) {
        println!("after {event}:");
        for number in ALL {
            self.wait_until_ready(number);
        }
        let status = ["storestatus", "--host=127.0.0.1", "--timeout=20"];
        poll("the store settles", || self.runtime.exec(0, &status));
        poll("a Sentinel client reads and writes", || {
            let mut client = self.runtime.client(&self.python);
            client.args(["-c", CLIENT, &self.rounds.to_string()]);
            for container in &self.runtime.containers {
                client.args([&container.names[0], &container.sentinel_port.to_string()]);
            }
            let (status, errors) = ended(&client.output().unwrap());
            assert!(!errors.contains("AssertionError"), "{errors}");
            print!("{errors}");
            status == Some(0)
        });
        self.rounds += 1;
    }

    fn start(&mut self, number: usize, host: usize) {
        self.runtime.start(number, host);
        self.runtime.publish_names();
    }

    fn start_all(&mut self, hosts: [usize; 3]) {
        ALL.into_iter()
            .for_each(|number| self.start(number, hosts[number]));
    }

    /// Starts all containers, and updates the names only after each has looked them up.
    fn start_before_names(&mut self, hosts: [usize; 3], log_line: &str) {
        ALL.into_iter()
            .for_each(|number| self.runtime.start(number, hosts[number]));
        ALL.into_iter()
            .for_each(|number| self.expect_waiting(number, log_line));
        self.runtime.publish_names();
    }
}

fn start_replace_and_crash(trial: &mut Trial) {
    trial.start_before_names([2, 0, 1], "this node waits until a peer is up");
    trial.check("a first start with names that resolve late");

    trial.runtime.crash(&[1]);
    trial.start(1, 3);
    trial.check("the replacement of one container");

    for (number, host) in [(2, 4), (1, 1), (0, 5)] {
        trial.runtime.stop(&[number]);
        trial.start(number, host);
        trial.wait_until_ready(number);
    }
    trial.check("a rolling restart");

    trial.runtime.crash(&ALL);
    trial.start_all([1, 4, 5]);
    trial.check("a crash, with swapped addresses");
}

#[test]
fn the_store_of_the_compose_file_keeps_its_keys_while_addresses_change() {
    long_test!();
    let Some(mut trial) = Trial::create_or_skip(files::compose()) else {
        return;
    };
    start_replace_and_crash(&mut trial);

    trial.runtime.stop(&ALL);
    trial.start_all([5, 4, 9]);
    trial.check("a graceful stop of all containers");
}

#[test]
fn the_store_of_the_stateful_set_keeps_its_keys_while_addresses_change() {
    long_test!();
    let Some(mut trial) = Trial::create_or_skip(files::kubernetes()) else {
        return;
    };
    start_replace_and_crash(&mut trial);

    trial.runtime.crash(&ALL);
    trial.start_before_names([6, 7, 8], "Returning to the cluster");
    trial.check("a crash, with new addresses and outdated names");

    trial.runtime.crash(&ALL);
    trial.start(0, 0);
    trial.expect_waiting(0, "Returning to the cluster");
    trial.start(1, 1);
    trial.wait_until_ready(0);
    trial.start(2, 2);
    trial.check("a crash, with one container starting after the other");
}
