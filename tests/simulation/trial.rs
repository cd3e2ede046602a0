//! `Trial`: a cluster under load in which one node becomes half-alive.

use std::time::Duration;

use thrifty_p2p::location::Location;
use thrifty_p2p::locator::TLocatorSyncClient;

use crate::cluster::{Cluster, call, location};
use crate::defect::Defect;
use crate::kernel::NetworkFault::ClosedPort;
use crate::kernel::{Firewall, Host, any, eventually, ms, now, sleep, up_to};
use crate::long::amount;
use crate::meter::{Meter, RECOVERY_TIME};
use crate::run::simulate_seeds;
use crate::story::hosts_that_logged;
use crate::workload::Workload;

pub const CLOSED_PORT: Defect = Defect::Network(ClosedPort(Firewall::Drops));
pub const SLOW_DISK: Defect = Defect::SlowDisk(ms(2_000));

/// What a node logs when it goes out of service.
pub const WITHDRAWAL: &str = "this node is out of service";
/// What it logs when its probation ends.
pub const RETURN: &str = "this node is returning to service";

/// Runs a scenario with clusters of several sizes. Its argument is the number of nodes.
pub fn at_each_size(scenario: impl FnOnce(Host)) {
    simulate_seeds(amount(1, 3), |seed| scenario([3, 5, 4][seed as usize % 3]));
}

/// Returns the sorted members on the ring of a node.
pub fn ring_at(host: Host) -> Vec<Location> {
    let members = call(host, |node| node.get_all()).unwrap();
    let mut ring: Vec<Location> = members
        .into_iter()
        .map(|it| Location::try_from(&it).unwrap())
        .collect();
    ring.sort();
    ring
}

pub fn locations(hosts: &[Host]) -> Vec<Location> {
    hosts.iter().copied().map(location).collect()
}

pub fn assert_nobody_was_removed() {
    let removed = hosts_that_logged(WITHDRAWAL);
    assert!(removed.is_empty(), "{removed:?} went out of service");
}

/// A cluster under load, in which one node is going to be faulty.
pub struct Trial {
    pub cluster: Cluster,
    pub workload: Workload,
    pub bad: Host,
    pub healthy: Vec<Host>,
}

impl Trial {
    pub fn start(nodes: Host, options: &str) -> Trial {
        let cluster = Cluster::of(nodes, options);
        let workload = Workload::start(&cluster, Duration::ZERO);
        let mut healthy = cluster.running();
        let bad = any(&healthy);
        healthy.retain(|host| *host != bad);
        Trial {
            cluster,
            workload,
            bad,
            healthy,
        }
    }

    /// Causes a fault, and checks that the healthy nodes recover in time and keep serving.
    pub fn assert_recovery_from(&mut self, fault: impl FnOnce(&mut Cluster, Host)) {
        let meter = Meter::start(&self.workload, &self.healthy);
        let former = meter.measure();
        self.workload.rush();
        sleep(up_to(20));
        let began = now();
        fault(&mut self.cluster, self.bad);
        sleep(RECOVERY_TIME.saturating_sub(now() - began));
        meter.assert_half_of(former, amount(2, 6));
    }

    /// Gives the bad node a defect, and waits under load until the node goes out of service.
    pub fn take_out(&self, defect: Defect) {
        let (_load, before) = (
            Meter::start(&self.workload, &self.healthy),
            hosts_that_logged(WITHDRAWAL),
        );
        defect.inflict(&self.cluster, self.bad);
        let is_out = eventually(RECOVERY_TIME, || hosts_that_logged(WITHDRAWAL) != before);
        assert!(is_out, "the bad node stays in service");
    }

    /// Keeps the healthy nodes busy for longer than it takes to find a fault.
    pub fn keep_busy(&self) {
        let _load = Meter::start(&self.workload, &self.healthy);
        sleep(RECOVERY_TIME + ms(5_000));
    }

    /// Repairs all hosts. Every node must then return to service by itself.
    pub fn finish(self) {
        for host in self.cluster.running() {
            Defect::repair(&self.cluster, host);
        }
        self.cluster.heal();
        self.cluster.settle();
        self.workload.finish(&self.cluster);
    }
}
