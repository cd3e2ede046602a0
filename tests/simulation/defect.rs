//! Defects: faults that leave a node running but hard for its peers to use.

use std::time::Duration;

use log::info;

use crate::cluster::Cluster;
use crate::kernel::{self, Firewall, Health, Host, NetworkFault, ProcessorFault, any, ms};

/// A fault of one host. It survives restarts of the node, and lasts until it is repaired.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Defect {
    Network(NetworkFault),
    Processor(ProcessorFault),
    /// Each sync takes this much longer.
    SlowDisk(Duration),
}

impl Defect {
    /// Chooses a defect that can affect a node of `cluster`. Some are too mild to matter.
    pub fn any(cluster: &Cluster) -> Defect {
        let firewall = any(&[Firewall::Drops, Firewall::Rejects]);
        let mut defects = vec![
            Defect::Network(NetworkFault::ClosedPort(firewall)),
            Defect::Network(NetworkFault::NoOutgoing(firewall)),
            Defect::Network(NetworkFault::LostAddress),
            Defect::Network(NetworkFault::Bandwidth(any(&[10_000, 50_000, 1_000_000]))),
            Defect::Network(NetworkFault::PacketSize(any(&[1_400, 4_000]))),
            Defect::Processor(ProcessorFault::Starved(
                ms(any(&[50, 600, 1_200, 3_000])),
                ms(50),
            )),
            Defect::Processor(ProcessorFault::Slow(ms(any(&[1, 10, 50])))),
        ];
        if cluster.has_disks() {
            defects.extend([Defect::SlowDisk(ms(any(&[20, 300, 2_000, 8_000]))); 2]);
        }
        any(&defects)
    }

    /// Gives `host` this defect, in place of any other defect of the same part.
    pub fn inflict(self, cluster: &Cluster, host: Host) {
        info!("gives .{host} a defect: {self:?}");
        match self {
            Defect::Network(fault) => kernel::set_interface(host, Some(fault)),
            Defect::Processor(fault) => kernel::set_processor(host, Some(fault)),
            Defect::SlowDisk(time) => cluster.set_disk(host, Health::Slow(time)),
        }
    }

    /// Repairs all defects of `host`.
    pub fn repair(cluster: &Cluster, host: Host) {
        info!("repairs the defects of .{host}");
        kernel::set_interface(host, None);
        kernel::set_processor(host, None);
        cluster.set_disk(host, Health::Good);
    }
}
