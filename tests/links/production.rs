//! Runs the commands of the guide's production setup, with real Redis clients, HAProxy and Prometheus.
//!
//! Each host has its own network, `/etc` and `/var`, so the commands keep their paths, users and permissions. The
//! test changes the page's addresses and shortens the waits of Prometheus. It also stands in for systemd: it starts
//! a node as the unit and the page configure it, as an unprivileged user but without the unit's sandbox.

#![cfg(target_os = "linux")]

mod sentinel;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use crate::common::hosts::{Hosts, address};
use crate::common::{NodeProcess, command_path, eventually, skip};

const PAGE: &str = include_str!("../../src/guide/production.md");
const UNIT: &str = include_str!("../../examples/storeserver.service");

const NODES: [usize; 3] = [0, 1, 2];
/// The admin host, which is also the application host.
const ADMIN: usize = 3;

/// How long each step may take. It is below HAProxy's idle timeouts, which would also end a hanging connection.
const DEADLINE: Duration = Duration::from_mins(2);

const SETTLED: &str = "settled, 3 copies; tolerates 1 failure";

/// The files that the page needs from Debian's packages.
const TOOLS: [&str; 6] = [
    "/usr/bin/curl",
    "/usr/sbin/haproxy",
    "/usr/bin/prometheus",
    "/usr/bin/promtool",
    "/usr/bin/redis-cli",
    "/usr/bin/openssl",
];

/// Creates the files of a newly installed host in the current directory.
const NEW_HOST: &str = "
    umask 022
    mkdir -p etc/{cron.daily,default,haproxy,prometheus,ssl} var/lib/private
    cp /etc/{passwd,group} etc
    cp /etc/ssl/openssl.cnf etc/ssl
    install -d -o prometheus var/lib/prometheus
    # This is how systemd lays out the state directory of a dynamic user.
    install -d -o nobody var/lib/private/storeserver
    ln -s private/storeserver var/lib/storeserver";

/// Puts a host's files in place, in a new mount namespace.
const ENTER_HOST: &str = r#"
    umask 022
    mount --bind "$PROGRAMS" /usr/local/bin
    mount --bind "$HOST/etc" /etc
    mount --bind "$HOST/var" /var"#;

/// Connects as the application. The default address is HAProxy's.
const REDIS_CLI: &str = "REDISCLI_AUTH=$(cat shop.password) timeout 30 \
    redis-cli --tls --cacert /etc/storeserver/ca.pem --user shop";

/// Returns the shell blocks under a heading of the page, of which there must be exactly `N`.
fn blocks<const N: usize>(heading: &str) -> [String; N] {
    let mut sections = PAGE.split("\n## ");
    let section = sections.find(|section| section.starts_with(heading));
    let mut section = section.expect(heading).to_owned();
    for node in NODES {
        section = section.replace(&format!("192.0.2.1{node}"), &address(node));
    }
    let blocks = section.split("```sh\n").skip(1);
    let blocks = blocks.map(|rest| rest.split("```").next().unwrap().to_owned());
    blocks.collect::<Vec<_>>().try_into().expect(heading)
}

/// Replaces text that a block must contain.
fn edited(block: &str, old: &str, new: &str) -> String {
    assert!(block.contains(old), "no {old:?} in {block}");
    block.replace(old, new)
}

/// The hosts of the page, with their files and running services.
struct Site {
    services: BTreeMap<(usize, String), NodeProcess>,
    hosts: Hosts,
    /// Has a subdirectory for each host. It is also the working directory of all hosts, so the certificates need
    /// not be copied.
    directory: TempDir,
}

impl Site {
    fn create_or_skip() -> Option<Site> {
        if let Some(tool) = TOOLS.iter().find(|tool| !Path::new(tool).exists()) {
            skip(format!("{tool} is not installed"));
            return None;
        }
        let hosts = Hosts::create_or_skip(NODES.len())?;
        let directory = tempfile::tempdir().unwrap();
        for host in 0..=ADMIN {
            let root = directory.path().join(host.to_string());
            fs::create_dir(&root).unwrap();
            let mut shell = Command::new("bash");
            shell.args(["-ec", NEW_HOST]).current_dir(root);
            assert!(shell.status().unwrap().success());
        }
        Some(Site {
            services: BTreeMap::new(),
            hosts,
            directory,
        })
    }

    /// Returns a shell that sees the files of a host, and stops at the first command that fails.
    fn shell(&self, host: usize, script: &str) -> Command {
        let commands = Path::new(command_path("storeserver")).parent().unwrap();
        let mut shell = Command::new("unshare");
        shell
            .args(["--mount", "bash", "--norc", "-euo", "pipefail", "-c"])
            .arg(format!("{ENTER_HOST}\n{script}"))
            .current_dir(&self.directory)
            .env_clear()
            .env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
            .env("PROGRAMS", commands)
            .env("HOST", host.to_string())
            .env("ADDRESS", address(host));
        shell
    }

    /// Returns the stdout of a script, or all its output if it fails.
    fn output(&self, host: usize, script: &str) -> Result<String, String> {
        let mut shell = self.shell(host, script);
        let output = self.hosts.on(host, || shell.output().unwrap());
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        if !output.status.success() {
            return Err(stdout + &String::from_utf8_lossy(&output.stderr));
        }
        Ok(stdout)
    }

    fn spawn(&self, host: usize, name: &str, script: &str) -> NodeProcess {
        let shell = self.shell(host, script);
        let name = format!("{name} on host {host}");
        let spawn = || NodeProcess::spawn_command(shell, name);
        self.hosts.on(host, spawn)
    }

    /// Runs a block that must succeed at once, and carries out its `systemctl` lines.
    fn run(&mut self, host: usize, block: &str) {
        let Some((before, rest)) = block.split_once("systemctl ") else {
            if let Err(output) = self.output(host, block) {
                panic!("{block}\nfails on host {host}: {output}");
            }
            return;
        };
        let (arguments, after) = rest.split_once('\n').unwrap_or((rest, ""));
        self.run(host, before);
        match arguments.split(' ').collect::<Vec<_>>()[..] {
            ["daemon-reload"] => {}
            ["stop", service] => self.stop(host, service, "TERM"),
            ["start" | "restart", service] | ["enable", "--now", service] => {
                self.stop(host, service, "TERM");
                self.start(host, service);
            }
            _ => panic!("the test cannot run systemctl {arguments}"),
        }
        self.run(host, after);
    }

    fn start(&mut self, host: usize, service: &str) {
        let script = match service {
            "storeserver" => &self.script_of_unit(host),
            "haproxy" => "exec haproxy -db -f /etc/haproxy/haproxy.cfg",
            "prometheus" => {
                "exec setpriv --reuid prometheus --regid prometheus --init-groups prometheus"
            }
            _ => panic!("the test cannot start {service}"),
        };
        let process = self.spawn(host, service, &format!("cd /\n{script}"));
        self.services.insert((host, service.to_owned()), process);
    }

    fn stop(&mut self, host: usize, service: &str, signal: &str) {
        if let Some(mut process) = self.services.remove(&(host, service.to_owned())) {
            process.signal(signal);
            process.wait();
        }
    }

    fn cut_power(&mut self, node: usize) {
        let others: Vec<usize> = (0..=ADMIN).filter(|host| *host != node).collect();
        // The links go first, so that the kernel cannot tell anyone that the process has exited.
        self.hosts.split(&[node], &others);
        self.stop(node, "storeserver", "KILL");
    }

    /// Translates the node's unit, with the additions that the page has made on a host, into a script.
    fn script_of_unit(&self, host: usize) -> String {
        let additions = self.output(host, "cat /etc/systemd/system/storeserver.service.d/*.conf");
        let unit = format!("{UNIT}{}", additions.unwrap());
        let setting = |name: &str| {
            let values = unit.lines().filter_map(|line| line.strip_prefix(name));
            values.collect::<Vec<_>>().join(" ")
        };
        format!(
            "set -a; {}; . {}; exec setpriv --reuid nobody --regid nogroup --groups {} {}",
            setting("Environment="),
            setting("EnvironmentFile=-"),
            setting("SupplementaryGroups="),
            setting("ExecStart="),
        )
    }

    /// Repeats a script on the admin host until it succeeds, and the last line of its output is `expected`.
    #[track_caller]
    fn wait_for(&self, script: &str, expected: &str) {
        let mut previous = None;
        eventually(&format!("{expected:?} from {script}"), DEADLINE, || {
            let output = self.output(ADMIN, script);
            if previous.as_ref() != Some(&output) {
                println!("waiting for {expected:?}: {output:?}");
                previous = Some(output.clone());
            }
            output.is_ok_and(|output| output.lines().last().unwrap_or_default() == expected)
        });
    }

    /// Waits until a Prometheus query returns this many series.
    #[track_caller]
    fn wait_for_series(&self, query: &str, count: usize) {
        let query = format!("'count({query}) or vector(0)'");
        let script = format!("promtool query instant http://127.0.0.1:9090 {query}");
        self.wait_for(&format!("{script} | cut -d ' ' -f 3"), &count.to_string());
    }

    #[track_caller]
    fn wait_for_alert(&self, name: &str, node: usize) {
        let instance = format!("{}:9980", address(node));
        let labels = format!(r#"alertname="{name}",alertstate="firing",instance="{instance}""#);
        self.wait_for_series(&format!("count(ALERTS{{{labels}}})"), 1);
    }

    /// Repeats a Redis command through HAProxy until it gets this reply.
    #[track_caller]
    fn wait_for_reply(&self, command: &str, reply: &str) {
        self.wait_for(&format!("{REDIS_CLI} {command}"), reply);
    }

    #[track_caller]
    fn settle(&self) {
        let [_, check] = blocks("Start the nodes");
        self.wait_for(&check, SETTLED);
    }
}

fn install_certificates(site: &mut Site, days: u32) {
    let [_, issue, install] = blocks("Create the certificates");
    let issue = edited(&issue, "-days 365", &format!("-days {days}"));
    site.run(ADMIN, &issue);
    site.run(ADMIN, &format!("cd admin\n{install}"));
    for node in NODES {
        site.run(node, &format!("cd $ADDRESS\n{install}"));
    }
}

fn start_nodes(site: &mut Site) {
    let [create_ca, _, _] = blocks("Create the certificates");
    site.run(ADMIN, &create_ca);
    install_certificates(site, 365);

    let [start, _] = blocks("Start the nodes");
    let [create_users, install_users] = blocks("Create the users");
    site.run(ADMIN, &create_users);
    for node in NODES.into_iter().rev() {
        site.run(node, &install_users);
        site.run(node, &start);
    }
    site.settle();
}

fn set_up_admin_host(site: &mut Site) {
    let [haproxy] = blocks("Connect your applications");
    site.run(ADMIN, &haproxy);
    site.wait_for_reply("set fruit apple", "OK");

    let [pack] = blocks("Open the web page");
    site.run(ADMIN, &pack);
    let browser = "curl -so /dev/null -w '%{http_code}' --cacert ca.pem --cert-type P12";
    site.wait_for(
        &format!(
            "{browser} --cert viewer.p12:$(cat viewer.password) https://{}:9980/",
            address(0)
        ),
        "200",
    );

    let [backup] = blocks("Back up every day");
    site.wait_for(&backup, "");

    let [prometheus] = blocks("Set up three alerts");
    let prometheus = edited(&edited(&prometheus, "15s", "2s"), "for: 5m", "for: 0s");
    site.run(ADMIN, &prometheus);
    // A rule with a misspelled metric is valid, but never fires. Only a faulty member has a `member_fault`, and
    // only a cache counts evictions.
    let absent = ["thrifty_member_fault", "thrifty_store_evicted_keys_total"];
    for word in prometheus.split_whitespace() {
        if word.starts_with("thrifty_") && !absent.contains(&word) {
            site.wait_for_series(word, NODES.len());
        }
    }
}

/// Opens an idle connection through HAProxy. Returns its node, and a client that exits when the connection closes.
fn connect(site: &Site) -> (usize, NodeProcess) {
    let script = "cd /etc/storeserver; exec openssl s_client -quiet -connect 127.0.0.1:6379 -nameopt RFC2253 \
        -cert client.pem -key client.key -CAfile ca.pem -verify_ip 127.0.0.1";
    let mut client = site.spawn(ADMIN, "client", script);
    let mut node = None;
    eventually("a node presents its certificate", DEADLINE, || {
        if client.try_wait().is_some() {
            client = site.spawn(ADMIN, "client", script);
        }
        let is_connected = |node: &usize| client.says(&format!("CN={}", address(*node)));
        node = NODES.into_iter().find(is_connected);
        node.is_some()
    });
    (node.unwrap(), client)
}

fn lose_a_machine(site: &mut Site) {
    site.settle();
    let (dead, mut client) = connect(site);
    site.cut_power(dead);

    eventually("HAProxy closes the connection", DEADLINE, || {
        client.try_wait().is_some()
    });
    assert!(!client.says("verify error"));
    site.wait_for_reply("get fruit", "apple");
    site.wait_for_reply("mset fruit pear newer key", "OK");
    for node in NODES {
        site.wait_for_alert("StoreDegraded", node);
    }

    site.hosts.heal_all();
    site.start(dead, "storeserver");
    site.settle();
    site.wait_for_reply("get fruit", "pear");
    site.wait_for_series("ALERTS", 0);
}

fn restore(site: &mut Site) {
    let [set_aside, start, load] = blocks("Restore a backup");
    for block in [set_aside, start] {
        for node in NODES {
            site.run(node, &block);
        }
    }
    let load = format!("DUMP=$(ls /var/backups/store/*.tsv)\n{load}");
    site.wait_for(&load, SETTLED);
    site.wait_for_reply("get fruit", "apple");
    site.wait_for_reply("exists newer", "0");
}

fn run_out_of_time_and_memory(site: &mut Site) {
    install_certificates(site, 13);
    site.wait_for_alert("StoreCertificateExpiring", 0);

    let [start, _] = blocks("Start the nodes");
    site.wait_for_reply("setrange large 94999 x", "95000");
    site.settle();
    site.run(0, "systemctl stop storeserver");
    site.run(0, &edited(&start, "2gb", "100000"));
    site.wait_for_alert("StoreNearlyFull", 0);
}

#[test]
fn the_production_setup_survives_a_dead_machine_restores_a_backup_and_raises_its_alerts() {
    long_test!();
    let Some(mut site) = Site::create_or_skip() else {
        return;
    };
    start_nodes(&mut site);
    set_up_admin_host(&mut site);
    lose_a_machine(&mut site);
    restore(&mut site);
    run_out_of_time_and_memory(&mut site);
}
