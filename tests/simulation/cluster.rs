//! `Cluster`: simulated hosts that run `storeserver`, and the faults that a scenario can inject into them.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use log::info;
use thrifty_p2p::cli;
use thrifty_p2p::client::StoreClient;
use thrifty_p2p::diststore::{HeldCopy, NodeStats, Phase, StoreSyncClient, TStoreSyncClient};
use thrifty_p2p::error::Error;
use thrifty_p2p::location::Location;
use thrifty_p2p::locator::{Member, Status, TLocatorSyncClient};
use thrifty_p2p::programs::storeserver;
use thrifty_p2p::rpc::dialer::{Dialer, Input, Output};
use thrifty_p2p::status::store::StoreStatus;
use thrifty_p2p::testing::sys::simulated::process;

use crate::kernel::{
    self, Disk, Health, Host, Link, ProcessId, address_of, any, below, eventually, ms, sleep, up_to,
};
use crate::rows::Rows;

/// A network must be settled so long after its last fault.
const SETTLE_TIME: Duration = ms(30_000);
/// After this time some owners may have dropped a tombstone.
const TOMBSTONE_AGE: Duration = ms(45_000);

/// Replaces the option `--data` in a scenario that needs the real database instead of rows in memory.
pub const DATABASE: &str = "--data=database";

/// Runs the store on the log. With `SIMULATION_ON_LOG` set, every node gets this option.
pub const ONE_LOG: &str = "--one-log";

/// The dialer of the clients in a scenario with TLS.
pub static DIALER: OnceLock<Dialer> = OnceLock::new();

fn dialer() -> Dialer {
    DIALER.get().cloned().unwrap_or_default()
}

/// Where the node of a host listens.
pub fn location(host: Host) -> Location {
    SocketAddr::new(address_of(host), 9900).into()
}

fn directory(host: Host) -> PathBuf {
    host.to_string().into()
}

/// A client that calls one node.
pub fn client(host: Host) -> StoreClient {
    StoreClient::of(dialer(), vec![location(host)])
}

/// Calls a node as a generated client does: once, on a connection of its own.
pub fn call<T>(
    host: Host,
    body: impl FnOnce(&mut StoreSyncClient<Input, Output>) -> thrift::Result<T>,
) -> Result<T, Error> {
    dialer().call(StoreSyncClient::new, &location(host), body)
}

/// What a node tells `storestatus`, if it replies.
pub fn stats(host: Host) -> Option<NodeStats> {
    call(host, |node| node.stats(false)).ok()
}

/// Nodes are on the hosts from 1 on, one on each.
pub struct Cluster {
    options: String,
    /// Whether the nodes are told to trust all simulated hosts.
    pub trusts_all: bool,
    /// The last process of each host.
    nodes: BTreeMap<Host, ProcessId>,
    /// The rows of each host, on its disk.
    rows: BTreeMap<Host, Arc<Rows>>,
}

impl Cluster {
    /// No nodes yet. Each will get these options of `storeserver`, in which `--data` has no value.
    /// With that the rows are in memory, and with [`DATABASE`] in the files of the real engine.
    pub fn new(options: &str) -> Cluster {
        Cluster {
            options: options.into(),
            trusts_all: true,
            nodes: BTreeMap::new(),
            rows: BTreeMap::new(),
        }
    }

    /// A settled network of so many nodes.
    pub fn of(nodes: Host, options: &str) -> Cluster {
        let mut cluster = Cluster::new(options);
        cluster.start_with(1, "--bootstrap");
        for host in 2..=nodes {
            cluster.start_with(host, &format!("-h {}", location(1)));
        }
        cluster.settle();
        cluster
    }

    pub fn has_disks(&self) -> bool {
        self.options.contains("--data")
    }

    pub fn has_redis(&self) -> bool {
        self.options.contains("--redis")
    }

    /// The hosts whose node has not ended.
    pub fn running(&self) -> Vec<Host> {
        let hosts = self.nodes.keys().copied();
        hosts.filter(|host| self.end(*host).is_none()).collect()
    }

    /// The exit status of the last node of a host, if that has ended.
    pub fn end(&self, host: Host) -> Option<i32> {
        kernel::status(self.nodes[&host])
    }

    /// A host that has had no node.
    pub fn new_host(&self) -> Host {
        self.nodes.keys().last().map_or(1, |last| last + 1)
    }

    /// Starts a node that names all running ones as its peers.
    pub fn start(&mut self, host: Host) {
        let peers = self.running().into_iter().map(location);
        let peers: Vec<String> = peers.map(|peer| peer.to_string()).collect();
        match peers.is_empty() {
            true => self.start_with(host, "--bootstrap"),
            false => self.start_with(host, &format!("-h {}", peers.join(","))),
        }
    }

    /// Starts a node with further options, and with the directory that its host has.
    pub fn start_with(&mut self, host: Host, more: &str) {
        let options = self.options.replace(DATABASE, "--data");
        let options = options.replace("--data", &format!("--data {host}"));
        let address = address_of(host);
        let trust = if self.trusts_all {
            "--trust 203.0.113.0/24"
        } else {
            ""
        };
        let mut line = format!("storeserver --bind {address} -p 9900 {trust} {options} {more}");
        if *crate::seeds::ALL_ON_LOG && !line.contains(ONE_LOG) {
            line = format!("{line} {ONE_LOG}");
        }
        info!("starts .{host}: {line}");
        let rows = self.rows.entry(host).or_default().clone();
        rows.disk.reopen(&directory(host));
        kernel::mount(host, rows.disk.clone());
        let engine = (!self.options.contains(DATABASE)).then_some(rows as _);
        kernel::set_online(host, true);
        let process = kernel::start(host, move || {
            if let Err(e) = storeserver::simulate(&line, engine) {
                info!("has failed: {e}");
                let status = (0..=u8::MAX).find(|status| cli::status(&e) == (*status).into());
                process::exit(status.unwrap().into());
            }
        });
        self.nodes.insert(host, process);
    }

    /// Does something to the process of a host, unless that has ended.
    fn signal(&self, host: Host, what: &str, act: impl FnOnce(ProcessId)) {
        if self.end(host).is_none() {
            info!("{what} .{host}");
            act(self.nodes[&host]);
        }
    }

    pub fn kill(&self, host: Host) {
        self.signal(host, "kills", kernel::kill);
    }

    /// Kills nodes, and tells the others what a node on the same machine would prove: that they have exited.
    pub fn kill_with_proof(&self, hosts: &[Host]) {
        hosts.iter().for_each(|host| self.kill(*host));
        let mut survivors = self.running();
        survivors.retain(|host| !kernel::is_stopped(self.nodes[host]));
        let is_killed = |member: &&mut Member| {
            let is_at = |host: &Host| member.location == Some((&location(*host)).into());
            hosts.iter().any(is_at)
        };
        for (sender, receiver) in survivors.iter().zip(survivors.iter().cycle().skip(1)) {
            let mut gossip = call(*sender, |node| node.members()).unwrap();
            for member in gossip.members.iter_mut().flatten().filter(is_killed) {
                (member.status, member.has_ended) = (Some(Status::DOWN), Some(true));
            }
            call(*receiver, |node| node.exchange(gossip)).unwrap();
        }
    }

    /// The host stays silent until a node is started on it.
    pub fn cut_power(&self, host: Host) {
        info!("cuts the power of .{host}");
        kernel::set_online(host, false);
        self.kill(host);
        kernel::with_own_stream(|| {
            self.rows[&host].cut_power();
            self.disk(host).cut_power(&directory(host));
        });
    }

    pub fn interrupt(&self, host: Host) {
        self.signal(host, "presses ctrl-C at", kernel::interrupt);
    }

    /// Lets a node leave, and waits for that.
    pub fn leave(&self, host: Host) {
        self.interrupt(host);
        assert_eq!(self.wait_for_end(host), 0);
    }

    /// All hosts lose power, start again in any order, and settle.
    pub fn black_out(&mut self) {
        let mut off = self.running();
        off.iter().for_each(|host| self.cut_power(*host));
        while !off.is_empty() {
            sleep(up_to(any(&[10, 2_000])));
            self.start(off.swap_remove(below(off.len())));
        }
        self.settle();
    }

    /// Waits for the end of a node, and returns its exit status.
    pub fn wait_for_end(&self, host: Host) -> i32 {
        eventually(SETTLE_TIME, || self.end(host).is_some());
        self.end(host)
            .unwrap_or_else(|| panic!(".{host} does not end"))
    }

    pub fn stop(&self, host: Host) {
        self.signal(host, "stops", kernel::stop);
    }

    pub fn resume(&self, host: Host) {
        self.signal(host, "continues", kernel::resume);
    }

    /// Lets a machine sleep. Blocks until it wakes.
    pub fn suspend(&self, host: Host, time: Duration) {
        kernel::set_online(host, false);
        self.signal(host, "suspends the machine", |process| {
            kernel::suspend(process, time)
        });
        sleep(time);
        kernel::set_online(host, true);
        self.resume(host);
    }

    /// Lets a long time pass in few steps, because all machines sleep through it.
    pub fn skip(&self, time: Duration) {
        info!("skips {time:?}");
        let running = self.running().into_iter().map(|host| self.nodes[&host]);
        let awake = Vec::from_iter(running.filter(|process| !kernel::is_stopped(*process)));
        awake
            .iter()
            .for_each(|process| kernel::suspend(*process, time));
        sleep(time);
        awake.into_iter().for_each(kernel::resume);
    }

    /// Lets one host swap, or none.
    pub fn let_swap(&self, host: Option<Host>) {
        info!("the host that swaps: {host:?}");
        kernel::set_swapping(host);
    }

    /// An hour of sweeps at one node, in few steps.
    pub fn let_tombstones_age(&self, host: Host) {
        for _ in 0..62 {
            self.suspend(host, ms(60_000));
            sleep(ms(2_100));
        }
    }

    /// Steps the wall clock of a host, to so many milliseconds ahead of the true time.
    pub fn set_clock(&self, host: Host, ahead: i64) {
        info!("sets the clock of .{host} to {ahead:+} ms");
        kernel::set_clock(host, ahead);
    }

    fn disk(&self, host: Host) -> &Disk {
        &self.rows[&host].disk
    }

    pub fn set_disk(&self, host: Host, health: Health) {
        info!("the disk of .{host} is {health:?}");
        self.disk(host).set_health(health);
    }

    /// Gives a host without a running node an empty disk.
    pub fn replace_disk(&mut self, host: Host) {
        info!("replaces the disk of .{host}");
        self.rows.insert(host, Arc::default());
        let _ = fs::remove_dir_all(directory(host));
    }

    /// Leaves the directory of a host without a running node as a release without consensus would.
    pub fn forget_votes(&self, host: Host) {
        fs::remove_file(directory(host).join("promises")).unwrap();
    }

    /// Moves the disk of a host without a running node to a new host.
    pub fn move_disk(&mut self, from: Host, to: Host) {
        info!("moves the disk of .{from} to .{to}");
        let rows = self.rows.insert(from, Arc::default()).unwrap();
        self.rows.insert(to, rows);
        let _ = fs::rename(directory(from), directory(to));
    }

    /// Copies the data directory of a host to another host, which has no running node.
    pub fn copy_disk(&mut self, from: Host, to: Host) {
        info!("copies the data directory of .{from} to .{to}");
        self.rows.insert(to, Arc::new(self.rows[&from].copy()));
        // The files are copied before the old directory is removed, so that its inode is not reused.
        fs::create_dir("copy").unwrap();
        for file in fs::read_dir(directory(from)).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), PathBuf::from("copy").join(file.file_name())).unwrap();
        }
        let _ = fs::remove_dir_all(directory(to));
        fs::rename("copy", directory(to)).unwrap();
    }

    /// Replaces the options that every node gets from now on.
    pub fn set_options(&mut self, options: &str) {
        self.options = options.into();
    }

    /// Spoils the links from some hosts to others.
    pub fn spoil(&self, from: &[Host], to: &[Host], link: Link) {
        info!("from {from:?} to {to:?}: {link:?}");
        for from in from {
            to.iter()
                .filter(|to| *to != from)
                .for_each(|to| kernel::set_link(*from, *to, link));
        }
    }

    /// Spoils the links between these hosts and all other nodes, in both directions. Clients reach all.
    pub fn split(&self, side: &[Host], link: Link) {
        let mut others: Vec<Host> = self.nodes.keys().copied().collect();
        others.retain(|host| !side.contains(host));
        self.spoil(side, &others, link);
        self.spoil(&others, side, link);
    }

    pub fn heal(&self) {
        info!("heals all links");
        kernel::heal_links();
    }

    /// `storestatus --declare-gone`, at the first other node that runs.
    pub fn declare_gone(&self, host: Host) {
        let running = self.running();
        let at = location(*running.iter().find(|it| **it != host).unwrap_or(&host));
        let declared = StoreStatus::declare_gone(&Dialer::default(), &at, &location(host));
        info!("declares .{host} gone: {declared:?}");
    }

    /// Kills a node, declares it gone, and waits until the others have settled.
    pub fn give_up(&self, host: Host) {
        self.kill(host);
        self.declare_gone(host);
        self.settle();
    }

    /// Restarts all nodes without their votes, and keeps them from agreeing on a configuration until the links heal.
    pub fn suspend_consensus(&mut self) {
        let hosts = self.running();
        for host in &hosts {
            self.kill(*host);
            self.forget_votes(*host);
        }
        self.spoil(&hosts, &hosts, Link::DelaysCalls("report", ms(3_600_000)));
        hosts.iter().for_each(|host| self.start(*host));
        sleep(ms(5_000));
    }

    /// Kills up to half of the nodes while there is no consensus. The others then settle with a gap, which awaits these
    /// nodes. Under consensus they would not settle before the nodes had returned. The log always has consensus, and
    /// closes the ranges of these nodes.
    pub fn leave_gap(&mut self, hosts: &[Host]) {
        if *crate::seeds::ALL_ON_LOG {
            self.kill_with_proof(hosts);
            return sleep(ms(9_000));
        }
        self.suspend_consensus();
        self.kill_with_proof(hosts);
        sleep(ms(9_000));
        self.heal();
        self.settle();
    }

    /// Waits until all nodes that run are settled in one network.
    pub fn settle(&self) {
        self.wait_until_settled(|| self.running());
    }

    /// Waits until the nodes on `hosts` are settled without any others.
    pub fn settle_among(&self, hosts: &[Host]) {
        self.wait_until_settled(|| hosts.to_vec());
    }

    fn wait_until_settled(&self, hosts: impl Fn() -> Vec<Host>) {
        if !eventually(SETTLE_TIME, || are_settled(&hosts())) {
            for host in self.running() {
                let stats = stats(host).map(|all| NodeStats {
                    server: None,
                    ..all
                });
                info!(".{host}: {stats:?}");
            }
            panic!("the network does not settle within {SETTLE_TIME:?}");
        }
        info!("settled: {:?}", hosts());
    }

    /// The promise of a settled network: so many nodes have the last write of each key.
    pub fn assert_replicated(&self, keys: &[String]) {
        let running = self.running();
        let replicas = stats(running[0]).unwrap().replicas.unwrap() as usize;
        let ask = |keys: &[String]| {
            let held = |node: &mut StoreSyncClient<_, _>| {
                keys.iter()
                    .map(|key| node.held_copy(key.clone().into()))
                    .collect()
            };
            let all = running.iter().map(|host| call(*host, held).unwrap());
            all.collect::<Vec<Vec<HeldCopy>>>()
        };
        let first = ask(keys);
        for (nth, key) in keys.iter().enumerate() {
            let committed = first.iter().map(|held| &held[nth]);
            let committed = committed.filter(|held| held.is_finished == Some(true));
            let Some(last) = committed.max_by_key(|held| held.version) else {
                continue;
            };
            let may_be_dropped = last.bytes.is_none() && kernel::now() > TOMBSTONE_AGE;
            let last = last.version;
            let is_replicated = |all: &[Vec<HeldCopy>], nth: usize| {
                // A node that has dropped the last tombstone can get an older one from a member that returns.
                let has_had = |held: &HeldCopy| {
                    held.version >= last || (may_be_dropped && held.bytes.is_none())
                };
                let holders = all.iter().filter(|held| has_had(&held[nth]));
                holders.count() >= replicas.min(running.len())
            };
            // It may have been written between the calls.
            if is_replicated(&first, nth) {
                continue;
            }
            // On the log, a value that has been deleted meanwhile leaves no tombstone.
            let second = ask(&keys[nth..=nth]);
            let is_deleted = || {
                *crate::seeds::ALL_ON_LOG && second.iter().all(|held| held[0].version == Some(0))
            };
            if is_replicated(&second, 0) || is_deleted() {
                continue;
            }
            // A node can go out of service for a fault that has just been repaired.
            if !are_settled(&self.running()) {
                self.settle();
                return self.assert_replicated(keys);
            }
            panic!(
                "version {last:?} of {key} lacks a copy: {running:?} have {:?}",
                Vec::from_iter(first.iter().map(|held| held[nth].version))
            );
        }
    }
}

fn are_settled(hosts: &[Host]) -> bool {
    let mut placement = None;
    let is_settled = |host: &Host| {
        let reply = call(*host, |node| Ok((node.get_all()?, node.stats(false)?)));
        reply.is_ok_and(|(ring, stats)| {
            ring.len() == hosts.len()
                && (stats.serving, stats.phase) == (Some(true), Some(Phase::SETTLED))
                && stats.is_stopped != Some(true)
                && *placement.get_or_insert(stats.placement_id) == stats.placement_id
        })
    };
    hosts.iter().all(is_settled)
}
