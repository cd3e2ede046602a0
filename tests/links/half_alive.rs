//! Tests that a store continues without a half-alive process, and stays linearizable.
//!
//! The hosts are network namespaces (see `common::hosts`). The rates before and during each fault are printed
//! to stderr (`--nocapture`). The simulator checks the promised times, which a busy machine could miss.

#![cfg(target_os = "linux")]

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;
use thrifty_p2p::client::StoreClient;

use crate::common::checker::Workload;
use crate::common::hosts::Hosts;
use crate::common::http::{HTTP, get, http_of};
use crate::common::stores::{SETTLE_TIMEOUT, settle};
use crate::common::{NodeProcess, SetOnDrop, eventually, run, skip};

/// A store under a checked load. The last node is going to be faulty, and the clients call the others.
struct Trial {
    nodes: Vec<NodeProcess>,
    loads: Vec<Workload>,
    hosts: Hosts,
    _directories: TempDir,
}

fn client(node: &NodeProcess) -> StoreClient {
    StoreClient::new(node.location.clone())
}

impl Trial {
    fn start(count: usize) -> Option<Trial> {
        let hosts = Hosts::with_firewalls_or_skip(count)?;
        let directories = tempfile::tempdir().unwrap();
        let start = |host: usize| {
            let data = directories.path().join(host.to_string());
            let options = ["--data", data.to_str().unwrap(), HTTP[0], HTTP[1]];
            let mut node = hosts.spawn_store(host, (host > 0).then_some(0), &options);
            node.wait_until_it_serves();
            node
        };
        let nodes: Vec<NodeProcess> = (0..count).map(start).collect();
        settle(&nodes);
        let load =
            |host: usize| Workload::start(&format!("load{host}"), 2, 1, || client(&nodes[host]));
        let loads = (0..2).map(load).collect();
        Some(Trial {
            nodes,
            loads,
            hosts,
            _directories: directories,
        })
    }

    fn bad(&self) -> &NodeProcess {
        self.nodes.last().unwrap()
    }

    fn writes_per_second(&self) -> f64 {
        let writes = || {
            self.loads
                .iter()
                .map(|load| load.report().writes as f64)
                .sum::<f64>()
        };
        let (before, began) = (writes(), Instant::now());
        thread::sleep(Duration::from_secs(2));
        (writes() - before) / began.elapsed().as_secs_f64()
    }

    fn get(&self, host: usize, path: &str) -> (u16, String) {
        let at = http_of(&self.nodes[host]);
        let answer = self.hosts.on(host, || get(&at, path));
        (answer.status, answer.body)
    }

    /// Checks that the bad node goes out of service for a reason that starts with `reason`, that everybody says
    /// so, and that the others serve without it.
    fn assert_bad_node_is_taken_out(&self, former_rate: f64, reason: &str) {
        let (began, healthy) = (Instant::now(), &self.nodes[..self.nodes.len() - 1]);
        let notice = format!("{} is out of service: {reason}", self.bad().at());
        eventually("the others name the fault", SETTLE_TIMEOUT, || {
            healthy.iter().all(|node| node.says(&notice))
        });
        settle(healthy);
        let (time, rate) = (began.elapsed(), self.writes_per_second());
        eprintln!(
            "{notice}…: settled after {time:.1?}; {former_rate:.0} writes a second before, {rate:.0} now"
        );

        let status = run("storestatus", &["-h", healthy[0].at()]).stdout;
        assert!(String::from_utf8(status).unwrap().contains(&notice));
        let label = format!(
            "thrifty_member_fault{{member=\"{}\",reason=\"{reason}",
            self.bad().at()
        );
        for host in 0..healthy.len() {
            assert_eq!(self.get(host, "/readyz").0, 200);
            assert!(self.get(host, "/metrics").1.contains(&label));
        }
        for check in ["/readyz", "/servingz"] {
            let (status, why) = self.get(healthy.len(), check);
            assert!(status == 503 && why.contains(reason), "{status} {why}");
        }
    }

    /// Checks that the repaired node returns by itself, and that no client has seen a wrong value.
    fn finish(self) {
        settle(&self.nodes);
        for load in self.loads {
            let writes = load.report().writes;
            eventually("the load continues", SETTLE_TIMEOUT, || {
                load.report().writes > writes + 20
            });
            let report = load.finish(self.nodes.iter().map(client));
            assert_eq!((report.violations, report.undecided), (0, 0), "{report:#?}");
        }
    }
}

#[test]
fn a_node_whose_port_is_closed_is_taken_out_of_service_until_the_port_opens() {
    long_test!();
    let Some(trial) = Trial::start(3) else {
        return;
    };
    let rate = trial.writes_per_second();
    trial.hosts.close_port(2);
    trial.assert_bad_node_is_taken_out(rate, "it accepts no connections");
    trial.hosts.heal_all();
    trial.finish();
}

#[test]
fn a_node_whose_syncs_take_two_seconds_is_taken_out_of_service() {
    long_test!();
    if Command::new("strace").arg("-V").output().is_err() {
        return skip("there is no strace (Debian: apt-get install strace)");
    }
    let Some(trial) = Trial::start(5) else {
        return;
    };
    let rate = trial.writes_per_second();
    let mut tracer = Command::new("strace")
        .args([
            "-f",
            "-p",
            &trial.bad().id().to_string(),
            "-e",
            "trace=fsync,fdatasync",
        ])
        .args(["-e", "inject=fsync,fdatasync:delay_enter=2s"])
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    trial.assert_bad_node_is_taken_out(rate, "it");
    kill(Pid::from_raw(tracer.id() as i32), Signal::SIGINT).unwrap();
    tracer.wait().unwrap();
    trial.finish();
}

#[test]
fn a_starved_node_is_taken_out_of_service() {
    long_test!();
    let Some(trial) = Trial::start(5) else {
        return;
    };
    let rate = trial.writes_per_second();
    let (bad, is_over) = (
        Pid::from_raw(trial.bad().id() as i32),
        AtomicBool::new(false),
    );
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Relaxed) {
                kill(bad, Signal::SIGSTOP).unwrap();
                thread::sleep(Duration::from_millis(1_200));
                kill(bad, Signal::SIGCONT).unwrap();
                thread::sleep(Duration::from_millis(50));
            }
        });
        let _end = SetOnDrop(&is_over);
        trial.assert_bad_node_is_taken_out(rate, "it");
    });
    trial.finish();
}

#[test]
fn a_joiner_whose_port_is_closed_exits_and_names_the_port() {
    long_test!();
    let Some(hosts) = Hosts::with_firewalls_or_skip(2) else {
        return;
    };
    let mut first = hosts.spawn_store(0, None, &[]);
    first.wait_until_it_serves();
    hosts.close_port(1);
    let mut joiner = hosts.spawn_store(1, Some(0), &[]);
    assert_eq!(joiner.wait().code(), Some(3));
    joiner.wait_for("open TCP port 9900 at 10.99.0.2");
    assert!(!first.says("added"));
}
