//! Tests the Redis port with real clients in their default settings. `THRIFTY_PYTHON` names a Python with
//! `redis` and `django`, and `THRIFTY_NODE` a directory in which npm has installed `ioredis` and `redis`.

use std::env;
use std::process::Command;

use crate::common::certificates::{Certificates, with};
use crate::common::{NodeProcess, command_path, console, pipe, skip};
use crate::{is_installed, port_of, start};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

#[track_caller]
fn succeed(command: &mut Command, input: &str) -> String {
    let output = pipe(command, input.as_bytes());
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {errors}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn has_tools() -> bool {
    is_installed("redis-cli", Command::new("redis-cli").arg("--version"))
}

/// Runs one function of `clients.py` against the node, if Python has `packages`.
fn run_python(packages: &str, node: &NodeProcess, arguments: &[&str]) {
    let python = env::var("THRIFTY_PYTHON").unwrap_or("python3".into());
    let import = format!("import {packages}");
    if is_installed(packages, Command::new(&python).args(["-c", &import])) {
        let mut script = Command::new(&python);
        script.arg(format!("{ROOT}/tests/redis/clients.py"));
        succeed(script.arg(port_of(node).to_string()).args(arguments), "");
    }
}

#[test]
fn the_tools_of_redis_work() {
    if !has_tools() {
        return;
    }
    let node = start(&[]);
    let port = port_of(&node).to_string();
    let cli = |arguments: &[&str], input| {
        succeed(
            Command::new("redis-cli")
                .args(["-p", &port])
                .args(arguments),
            input,
        )
    };
    assert!(cli(&["--pipe"], "SET a 1\r\nINCR a\r\n").contains("errors: 0, replies: 2"));
    assert_eq!(cli(&["-3", "get", "a"], ""), "2\n");
    assert_eq!(cli(&["--scan"], ""), "a\n");
    let mut benchmark = Command::new("redis-benchmark");
    benchmark.args(["-p", &port]);
    benchmark.args("-q -n 200 -c 5 -P 4 -t ping,set,get,incr,mset".split(' '));
    succeed(&mut benchmark, "");
    assert_eq!(cli(&["get", "counter:__rand_int__"], ""), "200\n");
}

#[test]
fn the_commands_of_the_guide_print_what_it_shows() {
    let _ports = crate::common::network::default_ports();
    if !has_tools() {
        return;
    }
    if ![6379, 9900]
        .into_iter()
        .all(crate::common::network::is_free)
    {
        return skip("the ports 6379 and 9900 are not both free");
    }
    let clone = tempfile::tempdir().unwrap();
    let commands = std::path::Path::new(command_path("storeserver")).parent();
    std::fs::create_dir(clone.path().join("target")).unwrap();
    std::os::unix::fs::symlink(commands.unwrap(), clone.path().join("target/debug")).unwrap();
    let typed = |command: &str| {
        let wait = "\nuntil grep -qs 'Starting the server' target/1.log; do sleep 0.05; done";
        Some(command.to_owned() + if command.ends_with('&') { wait } else { "" })
    };
    let in_clone = |shell: &mut Command| {
        shell.current_dir(clone.path()).env_remove("RUST_LOG");
    };
    let page = include_str!("../../src/guide/redis.md");
    assert!(console::run_page(page, in_clone, typed, |line: &str| line.to_owned()) >= 3);
}

#[test]
fn redis_py_works() {
    run_python("redis", &start(&[]), &["plain"]);
}

#[test]
fn redis_py_works_over_tls() {
    let certificates = Certificates::new();
    let node = start(&with(&[], &certificates.options("node")));
    run_python("redis", &node, &["tls", &certificates.path("")]);
}

#[test]
fn the_cache_of_django_works() {
    run_python("redis, django", &start(&[]), &["django"]);
}

#[test]
fn ioredis_and_node_redis_work() {
    let modules = env::var("THRIFTY_NODE").unwrap_or_default() + "/node_modules";
    let node_js = |arguments: &[&str]| {
        let mut command = Command::new("node");
        command.env("NODE_PATH", &modules).args(arguments);
        command
    };
    let mut import = node_js(&["-e", "require('ioredis'); require('redis')"]);
    if is_installed("ioredis or node-redis", &mut import) {
        let (node, script) = (start(&[]), format!("{ROOT}/tests/redis/clients.js"));
        succeed(&mut node_js(&[&script, &port_of(&node).to_string()]), "");
    }
}
