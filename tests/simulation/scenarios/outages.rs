//! Enumerates the outages of three nodes: every order of stopping and starting, with every state of each disk.

use log::info;
use thrifty_p2p::diststore::TStoreSyncClient;
use thrifty_p2p::locator::TLocatorSyncClient;
use thrifty_p2p::rpc::dialer::Dialer;
use thrifty_p2p::status::store::StoreStatus;

use crate::cluster::{Cluster, call, client, location, stats};
use crate::kernel::{self, Host, eventually, ms, sleep};
use crate::run::{simulate, simulate_seeds};
use crate::story;

pub const DATA: &str = "--data";
pub const SIZED: &str = "--data --cluster-size 3";
/// The last node of such a cluster carries on after the others have left.
pub const UNSIZED: &str = "--data --cluster-size 1";

const HOSTS: [Host; 3] = [1, 2, 3];
const ORDERS: [[Host; 3]; 6] = [
    [1, 2, 3],
    [1, 3, 2],
    [2, 1, 3],
    [2, 3, 1],
    [3, 1, 2],
    [3, 2, 1],
];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Disk {
    Intact,
    Empty,
    OldCopy,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum End {
    Leave,
    Crash,
}

#[derive(Debug)]
struct Outage {
    options: &'static str,
    has_name: bool,
    /// Whether host 1 has `--bootstrap` instead of the list of peers.
    bootstraps: bool,
    stops: [(Host, End); 3],
    starts: [(Host, Disk); 3],
}

/// An acknowledged write, and the nodes that were running at the time.
struct Write {
    key: String,
    holders: Vec<Host>,
}

pub fn peers(hosts: Host) -> String {
    let all = Vec::from_iter((1..=hosts).map(|host| location(host).to_string()));
    format!("-h {}", all.join(","))
}

pub fn serves(host: Host) -> bool {
    let has_lease =
        stats(host).is_some_and(|it| it.serving == Some(true) && it.is_stopped != Some(true));
    has_lease && call(host, |node| node.fetch(b"any".into())).is_ok()
}

pub fn verdict(host: Host) -> String {
    let status = StoreStatus::ask_once(&Dialer::default(), &location(host), None);
    status.unwrap().verdict()
}

/// Declares the members gone that the last line of `storestatus` names for that.
pub fn follow_advice(host: Host) {
    let verdict = verdict(host);
    info!("follows the advice: {verdict}");
    assert!(verdict.contains("--declare-gone"), "{verdict}");
    for member in (1..=9)
        .map(location)
        .filter(|it| verdict.contains(it.name()))
    {
        let nodes = StoreStatus::declare_gone(&Dialer::default(), &location(host), &member);
        assert!(nodes.unwrap() > 0, "nobody waits for {member}");
    }
}

impl Outage {
    /// Returns one of the 31,104 outages with these options. As many consecutive seeds give each of them once.
    fn of_seed(options: &'static str, seed: u64) -> Outage {
        let mut digits = seed as usize * 19_219;
        let mut next = |base: usize| {
            let digit = digits % base;
            digits /= base;
            digit
        };
        Outage {
            options,
            starts: ORDERS[next(6)]
                .map(|host| (host, [Disk::Intact, Disk::Empty, Disk::OldCopy][next(3)])),
            stops: ORDERS[next(6)].map(|host| (host, [End::Leave, End::Crash][next(2)])),
            has_name: next(2) == 1,
            bootstraps: next(2) == 1,
        }
    }

    fn hosts_with(&self, wanted: Disk) -> Vec<Host> {
        let starts = self.starts.iter().filter(|(_, disk)| *disk == wanted);
        starts.map(|(host, _)| *host).collect()
    }

    /// Returns true if an empty node founds a store alone. `--bootstrap` does that unless there is a `--cluster-size`.
    fn founds_by_force(&self) -> bool {
        self.options == DATA && self.bootstraps && self.hosts_with(Disk::Empty).contains(&1)
    }

    fn start(&self, cluster: &mut Cluster, host: Host) {
        if self.bootstraps && host == 1 {
            cluster.start_with(host, "--bootstrap");
        } else {
            cluster.start_with(host, &peers(3));
        }
    }

    fn start_all(&self, cluster: &mut Cluster) {
        for host in HOSTS {
            self.start(cluster, host);
            sleep(ms(300));
        }
        cluster.settle();
    }

    fn run(&self) {
        info!("{self:?}");
        let name = if self.has_name { "--network shop" } else { "" };
        let mut cluster = Cluster::new(&format!("{} {name}", self.options));
        self.start_all(&mut cluster);
        client(1).put(b"deleted", b"").unwrap();
        if !self.hosts_with(Disk::OldCopy).is_empty() {
            for (host, _) in self.stops {
                cluster.leave(host);
                cluster.copy_disk(host, host + 10);
            }
            self.start_all(&mut cluster);
        }
        let has_old_majority =
            self.hosts_with(Disk::OldCopy).len() > usize::from(self.options != UNSIZED);
        if has_old_majority {
            story::allow_forks();
        }
        client(1).delete(b"deleted").unwrap();
        let writes = self.stop_all(&cluster);
        for (host, disk) in self.starts {
            match disk {
                Disk::Intact => (),
                Disk::Empty => cluster.replace_disk(host),
                Disk::OldCopy => cluster.copy_disk(host + 10, host),
            }
            self.start(&mut cluster, host);
            // What a directory saves while it waits alone must not make it look newer than it is.
            if host == self.starts[0].0 && disk == Disk::OldCopy {
                sleep(ms(1_500));
                cluster.kill(host);
                self.start(&mut cluster, host);
            }
            sleep(ms(5_000));
            self.check_promises(&cluster, &writes);
        }
        self.recover(&mut cluster);
        let intact = self.hosts_with(Disk::Intact);
        let has_copy = |write: &&Write| write.holders.iter().any(|it| intact.contains(it));
        assert_has(1, writes.iter().filter(has_copy));
    }

    /// Stops the nodes, with a write before each stop if the remaining nodes take one.
    fn stop_all(&self, cluster: &Cluster) -> Vec<Write> {
        let mut writes = Vec::new();
        for (host, end) in self.stops {
            let (key, holders) = (format!("before {host} stopped"), cluster.running());
            if call(host, |node| node.write(key.clone().into(), Vec::new())).is_ok() {
                assert!(
                    holders.len() > 1 || self.options == UNSIZED,
                    "it writes alone"
                );
                writes.push(Write { key, holders });
            } else {
                assert_eq!(holders.len(), 1, "a majority refuses a write");
            }
            let began = kernel::now();
            if end == End::Crash {
                cluster.cut_power(host);
                sleep(ms(6_000));
            } else if self.options != UNSIZED {
                cluster.leave(host);
                assert!(kernel::now() - began < ms(5_000), "the exit is slow");
                sleep(ms(3_000));
            } else {
                cluster.interrupt(host);
                cluster.wait_for_end(host);
            }
        }
        writes
    }

    /// Checks what holds without an operator, for the nodes that have started so far.
    fn check_promises(&self, cluster: &Cluster, writes: &[Write]) {
        let running = cluster.running();
        let count = |disk| {
            self.hosts_with(disk)
                .iter()
                .filter(|it| running.contains(it))
                .count()
        };
        // Without a cluster size, the last node carries on if the one before it leaves.
        let keeps_votes = self.options != UNSIZED
            || (self.stops[1].1 == End::Crash && running.len() == count(Disk::Intact));
        if self.founds_by_force() {
            return;
        }
        if count(Disk::Intact) == 3 || (keeps_votes && count(Disk::Intact) == 2) {
            cluster.settle();
            assert_has(running[0], writes.iter());
        } else if keeps_votes && count(Disk::OldCopy) < 2 && count(Disk::Empty) < 3 {
            assert!(!running.into_iter().any(serves), "one directory serves");
        }
    }

    /// Does what the messages say, until all three nodes serve one store.
    fn recover(&self, cluster: &mut Cluster) {
        let knows_all = |host| call(host, |node| node.get_all()).is_ok_and(|it| it.len() == 3);
        if !eventually(ms(5_000), || HOSTS.into_iter().all(knows_all)) {
            assert!(
                self.options == UNSIZED || self.founds_by_force(),
                "empty nodes have founded a second store"
            );
            let empty = self.hosts_with(Disk::Empty);
            for host in &empty {
                cluster.kill(*host);
                cluster.replace_disk(*host);
            }
            for host in HOSTS.iter().filter(|it| !empty.contains(it)).chain(&empty) {
                if cluster.end(*host).is_some() {
                    cluster.start_with(*host, &peers(3));
                    sleep(ms(3_000));
                }
            }
        }
        if !eventually(ms(12_000), || HOSTS.into_iter().all(serves)) {
            follow_advice(self.starts[0].0);
        }
        cluster.settle_among(&HOSTS);
    }
}

/// Checks that the store has the `writes`, and the deletion that came before them.
fn assert_has<'a>(host: Host, writes: impl Iterator<Item = &'a Write>) {
    for Write { key, .. } in writes {
        assert!(
            client(host).get(key.as_bytes()).unwrap().is_some(),
            "the write {key} is lost"
        );
        assert_eq!(client(host).get(b"deleted").unwrap(), None);
    }
}

#[test]
fn any_two_intact_directories_serve_every_write_and_one_never_serves_alone() {
    simulate_seeds(40, |seed| {
        Outage::of_seed([DATA, SIZED][seed as usize % 2], seed / 2).run()
    });
}

#[test]
fn no_outage_without_a_cluster_size_discards_a_last_copy() {
    long_test!();
    simulate_seeds(16, |seed| Outage::of_seed(UNSIZED, seed).run());
}

#[test]
fn the_ordinary_outages_keep_their_promises() {
    use {Disk::*, End::*};
    long_test!();
    let cases = [
        // The last node to stop is the last to return.
        (DATA, [Leave; 3], [(1, Intact), (2, Intact), (3, Intact)]),
        (
            UNSIZED,
            [Leave, Crash, Crash],
            [(1, Intact), (2, Intact), (3, Intact)],
        ),
        // Its directory is restored from a backup, and boots first.
        (DATA, [Leave; 3], [(3, OldCopy), (1, Intact), (2, Intact)]),
        (DATA, [Crash; 3], [(3, OldCopy), (1, Intact), (2, Intact)]),
        // Two replaced disks boot before the survivor.
        (DATA, [Crash; 3], [(1, Empty), (2, Empty), (3, Intact)]),
    ];
    simulate_seeds(5, |seed| {
        let (options, ends, starts) = cases[seed as usize % cases.len()];
        let stops = HOSTS.map(|host| (host, ends[host as usize - 1]));
        Outage {
            options,
            has_name: false,
            bootstraps: false,
            stops,
            starts,
        }
        .run();
    });
}

#[test]
fn an_outdated_directory_keeps_its_keys_if_the_newest_is_of_a_node_that_had_left() {
    long_test!();
    simulate(2, || {
        let mut cluster = Cluster::of(4, "--data --replicas 2");
        for number in 0..60 {
            client(1)
                .put(format!("key{number}").as_bytes(), b"")
                .unwrap();
        }
        let held = |host| stats(host).unwrap().keys.unwrap();
        sleep(ms(1_000));
        cluster.cut_power(1);
        cluster.settle();
        let held_by_leaver = held(2);
        cluster.leave(2);
        cluster.cut_power(3);
        cluster.cut_power(4);
        cluster.start(1);
        cluster.start(2);
        sleep(ms(8_000));
        follow_advice(1);
        cluster.settle();
        assert!(held(1) > held_by_leaver && !story::has_logged(1, "discarded"));
    });
}
