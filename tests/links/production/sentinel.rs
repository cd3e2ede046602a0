//! Tests that real Sentinel clients, with the settings on the production page, keep writing when their node fails.
//!
//! Each client writes the keys `NAME:1`, `NAME:2` and so on, and repeats a write until it is acknowledged. It then
//! logs `wrote NUMBER HOST`, with the master that its node names.

use std::process::Command;
use std::{env, fs};

use super::{DEADLINE, NODES, PAGE, REDIS_CLI, Site, edited, start_nodes};
use crate::common::hosts::address;
use crate::common::{NodeProcess, eventually, skip};

const PYTHON: &str = r#"
import sys, time, redis
name, password, *hosts = sys.argv[1:]
SETTINGS
number = 1
while True:
    try:
        store.set(f"{name}:{number}", "x")
        host, _ = store.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "store")
        print("wrote", number, host.decode(), file=sys.stderr)
        number += 1
    except Exception as error:
        print(repr(error), file=sys.stderr)
    time.sleep(0.2)"#;

const JAVASCRIPT: &str = r#"
const Redis = require("ioredis");
const { createSentinel } = require("redis");
const [name, password, ...hosts] = process.argv.slice(1);
(async () => {
  SETTINGS
  const call = (...words) => (name === "ioredis" ? store.call(...words) : store.sendCommand(false, words));
  for (let number = 1; ; ) {
    try {
      await store.set(`${name}:${number}`, "x");
      const [host] = await call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "store");
      console.error(`wrote ${number++} ${host}`);
    } catch (error) {
      console.error(String(error));
    }
    await timers.promises.setTimeout(200);
  }
})();"#;

/// The page has no settings for Ruby, whose client has timeouts by default. It uses the Redis ports as its Sentinels.
const RUBY: &str = r##"
require "redis"
name, password, *hosts = ARGV
login = { username: "shop", password: password }
sentinels = hosts.map { |host| { host: host, port: 6379, **login } }
store = Redis.new(url: "rediss://store", sentinels: sentinels, ssl_params: { ca_file: "ca.pem" }, **login)
(1..).each do |number|
  sleep 0.2
  store.set("#{name}:#{number}", "x")
  warn "wrote #{number} #{store.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "store").first}"
rescue => error
  warn error.inspect
  retry
end"##;

/// Returns the page's block in a language, with the path that the CA has outside the hosts.
fn settings(language: &str) -> String {
    let (_, rest) = PAGE.split_once(&format!("```{language}\n")).unwrap();
    edited(rest.split("```").next().unwrap(), "/etc/storeserver/", "")
}

/// Returns the program for a Node.js library. The page has common lines, and then a comment above each library's own.
fn javascript(library: &str) -> String {
    let block = settings("js");
    let mut parts = block.split("// ");
    let common = parts.next().unwrap();
    let own = parts.find_map(|part| part.strip_prefix(library)).unwrap();
    edited(JAVASCRIPT, "SETTINGS", &format!("{common}{own}"))
}

fn python(program: &str) -> Command {
    let mut command = Command::new(env::var("THRIFTY_PYTHON").unwrap_or("python3".into()));
    command.args(["-c", program]);
    command
}

fn node_js(program: &str) -> Command {
    let modules = env::var("THRIFTY_NODE").unwrap_or_default() + "/node_modules";
    let mut command = Command::new("node");
    command.env("NODE_PATH", modules).args(["-e", program]);
    command
}

fn ruby(program: &str) -> Command {
    let mut command = Command::new("ruby");
    command.args(["-e", program]);
    command
}

struct Client {
    name: &'static str,
    process: NodeProcess,
}

impl Client {
    fn start(site: &Site, name: &'static str, mut command: Command) -> Client {
        let password = fs::read_to_string(site.directory.path().join("shop.password")).unwrap();
        command
            .args([name, password.trim()])
            .args(NODES.map(address));
        command.current_dir(&site.directory);
        let process = NodeProcess::spawn_command(command, name.to_owned());
        Client { name, process }
    }

    /// Returns the node of each acknowledged write.
    fn writes(&self) -> Vec<usize> {
        let node_of = |line: &String| {
            let (_, host) = line.strip_prefix("wrote ")?.split_once(' ')?;
            NODES.into_iter().find(|node| address(*node) == host)
        };
        self.process.lines().iter().filter_map(node_of).collect()
    }

    /// Waits for a write that starts after this call, and returns its node.
    fn next_write(&self) -> usize {
        let next = self.writes().len() + 1;
        eventually(&format!("{} writes", self.name), DEADLINE, || {
            self.writes().len() > next
        });
        self.writes()[next]
    }
}

/// Applies a fault to the node that most clients use, and waits until all write elsewhere. Returns that node.
fn fail_over(clients: &[Client], fault: impl FnOnce(usize)) -> usize {
    let used: Vec<usize> = clients.iter().map(Client::next_write).collect();
    let users = |node: &usize| used.iter().filter(|used| *used == node).count();
    let failed = NODES.into_iter().max_by_key(users).unwrap();
    fault(failed);
    for client in clients {
        assert_ne!(client.next_write(), failed, "{}", client.name);
    }
    failed
}

#[test]
fn sentinel_clients_leave_a_dead_isolated_frozen_or_killed_node_and_lose_no_write() {
    long_test!();
    for mut import in [
        python("import redis"),
        node_js("require('ioredis'); require('redis')"),
        ruby("require 'redis'"),
    ] {
        if !import.output().is_ok_and(|output| output.status.success()) {
            return skip(format!("a Redis client is not installed: {import:?}"));
        }
    }
    let Some(mut site) = Site::create_or_skip() else {
        return;
    };
    start_nodes(&mut site);
    let redis_py = edited(PYTHON, "SETTINGS", &settings("python"));
    let clients = [
        Client::start(&site, "redis-py", python(&redis_py)),
        Client::start(&site, "ioredis", node_js(&javascript("ioredis"))),
        Client::start(&site, "node-redis", node_js(&javascript("node-redis"))),
        Client::start(&site, "redis-rb", ruby(RUBY)),
    ];

    let dead = fail_over(&clients, |node| site.cut_power(node));
    site.hosts.heal_all();
    site.start(dead, "storeserver");
    site.settle();

    fail_over(&clients, |node| {
        let peers: Vec<usize> = NODES.into_iter().filter(|peer| *peer != node).collect();
        site.hosts.split(&[node], &peers);
    });
    site.hosts.heal_all();
    site.settle();

    let signal = |node, name| site.services[&(node, "storeserver".to_owned())].signal(name);
    let frozen = fail_over(&clients, |node| signal(node, "STOP"));
    signal(frozen, "CONT");
    site.settle();

    fail_over(&clients, |node| site.stop(node, "storeserver", "KILL"));
    for client in &clients {
        let host = address(client.next_write());
        let count = client.writes().len();
        let exists = format!(
            "{REDIS_CLI} -h {host} exists {}:{{1..{count}}}",
            client.name
        );
        site.wait_for(&exists, &count.to_string());
    }
}
