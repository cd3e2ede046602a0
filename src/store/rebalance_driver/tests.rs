//! Enumerates the outages of three nodes against the deciding code, which is the rebalance and the consensus.
//!
//! There are no threads, and calls take no time. Gossip is perfect, and a table is a set of keys. The simulator's
//! `outages` run a sample of the same cases on whole nodes. `ALL_OUTAGES=1` runs all of them here.

use std::collections::{BTreeMap, BTreeSet};

use super::members::by_consensus;
use crate::base::location::Location;
use crate::protocol::placement::{Key, ProcessId};
use crate::store::consensus::core::Core;
use crate::store::consensus::state::{LocalView, Promises};
use crate::store::lineage::Lineage;
use crate::store::rebalance::{
    Authority, DiskState, Liveness, MemberSnapshot, Rebalance, Reload, Saved,
};

const OUTAGES: usize = 31_104;
const ORDERS: [[usize; 3]; 6] = [
    [0, 1, 2],
    [0, 2, 1],
    [1, 0, 2],
    [1, 2, 0],
    [2, 0, 1],
    [2, 1, 0],
];
const STEP_MS: u64 = 400;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Mode {
    /// The nodes have no list of peers, so an empty one can found a second store.
    Plain,
    /// Every node has the list of all peers.
    Listed,
    /// Every node has `--cluster-size 3`.
    Sized,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Leave,
    Crash,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum State {
    Intact,
    Empty,
    OldCopy,
}

#[derive(Debug)]
struct Outage {
    stops: [(usize, End); 3],
    starts: [(usize, State); 3],
    has_name: bool,
    /// Whether host 0 has `--bootstrap`.
    bootstraps: bool,
}

#[derive(Clone, Default)]
struct Directory {
    /// The cluster id. Nodes with different ids never meet.
    network: Option<u64>,
    saved: Saved,
    lineage: Lineage,
    promises: Option<Promises>,
    keys: BTreeSet<u8>,
}

/// What the nodes have left behind when all have stopped.
struct Remains {
    intact: [Directory; 3],
    old_copies: [Directory; 3],
    writes: BTreeSet<u8>,
}

struct Node {
    id: ProcessId,
    rebalance: Rebalance,
    core: Core,
    table: BTreeSet<u8>,
    is_leaving: bool,
    crashed: BTreeSet<ProcessId>,
}

struct Cluster {
    mode: Mode,
    has_name: bool,
    now: u64,
    directories: [Directory; 3],
    nodes: BTreeMap<usize, Node>,
}

impl Node {
    fn serves(&self, now: u64) -> bool {
        let (routing, status) = (&self.rebalance, self.core.lease_status(now));
        routing.is_serving()
            && routing.wait.is_none()
            && routing.gap_members().next().is_none()
            && status.is_none_or(|it| now < it.lease_until)
    }

    fn follow(&mut self, members: MemberSnapshot, now: u64) {
        let rebalance = &mut self.rebalance;
        let silent = self.crashed.clone();
        rebalance.observe(
            Liveness {
                silent,
                ..Liveness::default()
            },
            now as i64,
        );
        let is_running = rebalance.read_placement().is_some() || rebalance.wait.is_none();
        let placement = rebalance.current().members().cloned().collect();
        let view = LocalView {
            generation: self.id.generation,
            is_leaving: self.is_leaving,
            ring: members.live.iter().map(|it| it.location.clone()).collect(),
            serving: rebalance.is_serving().then_some(placement),
            is_settled: rebalance.is_settled(),
            holds_store: !rebalance.is_agreed() && is_running && rebalance.holds_store(),
            cluster_size: rebalance.cluster_size,
            gone: rebalance.declared_gone.clone(),
            ..LocalView::default()
        };
        self.core.tick(now, view, random(&self.id, now));
        let (authority, members) = match self.core.lease_status(now) {
            Some(status) => by_consensus(&status),
            None => (Authority::default(), members),
        };
        rebalance.follow(authority, members);
        rebalance.mark_joined();
        rebalance.on_published();
    }

    fn call(&mut self, peer: &mut Node, now: u64) {
        let request = self.core.request(now, &peer.id.location);
        let reply = peer.core.on_request(now, &request, random(&peer.id, now));
        self.core
            .on_reply(now, (now, &request), &reply, random(&self.id, now));
        let (own, theirs) = (&mut self.rebalance, &peer.rebalance);
        own.on_status(Some(0), theirs.status_for(own.me()), theirs.history());
        own.on_published();
        for (source, pull) in own.pulls() {
            if source == *theirs.me()
                && let Some(filter) = theirs.transfer_filter(&pull)
            {
                self.table.extend(
                    peer.table
                        .iter()
                        .filter(|key| filter.includes(Key::new(&[**key]))),
                );
                own.pulled(own.attempt_id(), &source, None);
            }
        }
    }

    fn refuses(&self, peer: &Node) -> bool {
        let stranger = ProcessId::new(self.id.location.clone(), 0);
        self.rebalance.awaits_verdict
            && self
                .rebalance
                .facts()
                .is_of_other_store(&peer.rebalance.status_for(&stranger))
    }

    /// Reloads, discards and saves as the rebalance says. Returns false if the node exits.
    fn use_directory(&mut self, directory: &mut Directory) -> bool {
        while let Some(reload) = self.rebalance.must_reload() {
            let mut keys = directory.keys.clone();
            match reload {
                Reload::All => (),
                Reload::Lost(gaps) => {
                    keys.retain(|key| gaps.iter().any(|it| it.contains(Key::new(&[*key]), 3)))
                }
                Reload::Refused(_) => return false,
            }
            self.table.extend(&keys);
            self.rebalance.on_reloaded(!keys.is_empty());
        }
        while let Some(saved) = self.rebalance.wanted_save() {
            (directory.keys, directory.saved) = (self.table.clone(), saved.clone());
            self.rebalance.on_saved(saved);
        }
        directory.keys.extend(&self.table);
        directory.lineage = Lineage::clone(&self.rebalance.record.lineage);
        directory.promises = Some(self.core.promises());
        true
    }
}

fn random(node: &ProcessId, now: u64) -> u64 {
    (now + u64::from(node.location.port())).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl Cluster {
    fn new(mode: Mode, has_name: bool, now: u64) -> Cluster {
        Cluster {
            mode,
            has_name,
            now,
            directories: Default::default(),
            nodes: BTreeMap::new(),
        }
    }

    fn start(&mut self, host: usize, bootstraps: bool) {
        let location = Location::new("127.0.0.1", host as u16 + 1).unwrap();
        let id = ProcessId::new(location, self.now as i64);
        let Directory {
            network,
            saved,
            lineage,
            promises,
            keys,
        } = self.directories[host].clone();
        let mut rebalance = Rebalance::new(id.clone(), Some(3));
        rebalance.use_disk(DiskState::new(
            saved,
            Some(3),
            lineage,
            !keys.is_empty(),
            &id.location,
        ));
        let joins_caller = self.has_name && !self.nodes.is_empty();
        if self.mode == Mode::Sized {
            rebalance.set_cluster_size(3);
        } else if self.mode == Mode::Listed && network.is_none() {
            rebalance.set_founders(3);
        } else if bootstraps && network.is_none() && !joins_caller {
            rebalance.bootstrap(3);
            self.directories[host].network = Some(self.now);
        }
        let promises = promises.unwrap_or(Promises {
            voter: random(&id, self.now),
            ..Promises::default()
        });
        let core = Core::new(self.now, id.clone(), true, promises);
        self.nodes.insert(
            host,
            Node {
                id,
                rebalance,
                core,
                table: BTreeSet::new(),
                is_leaving: false,
                crashed: BTreeSet::new(),
            },
        );
        self.step(host);
        self.settle(5_000);
    }

    fn stop(&mut self, host: usize, end: End) {
        if end == End::Leave {
            self.nodes.get_mut(&host).unwrap().is_leaving = true;
            self.run(5_000, |it| it.nodes[&host].rebalance.may_exit());
            self.nodes.get_mut(&host).unwrap().core.say_goodbye();
            self.run(2_000, |_| false);
        }
        let stopped = self.nodes.remove(&host).unwrap();
        if end == End::Crash {
            for node in self.nodes.values_mut() {
                node.crashed.insert(stopped.id.clone());
            }
        }
        self.run(15_000, |_| false);
    }

    fn meet(&self, one: usize, other: usize) -> bool {
        self.has_name || self.directories[one].network == self.directories[other].network
    }

    fn step(&mut self, host: usize) {
        let mut node = self.nodes.remove(&host).unwrap();
        let joined = self
            .nodes
            .keys()
            .find_map(|it| self.directories[*it].network);
        let founded = node.rebalance.read_placement().map(|_| self.now);
        self.directories[host].network = self.directories[host].network.or(joined).or(founded);
        let peers = Vec::from_iter(self.nodes.keys().copied().filter(|it| self.meet(host, *it)));
        let others = || peers.iter().map(|peer| &self.nodes[peer]);
        if others().any(|peer| node.refuses(peer)) {
            return;
        }
        let live = others().chain([&node]).filter(|it| !it.is_leaving);
        let leaving = others().filter(|it| it.is_leaving);
        let members = MemberSnapshot {
            me: node.id.clone(),
            live: live.map(|it| it.id.clone()).collect(),
            leaving: leaving.map(|it| it.id.clone()).collect(),
        };
        node.follow(members, self.now);
        for peer in &peers {
            node.call(self.nodes.get_mut(peer).unwrap(), self.now);
        }
        if node.use_directory(&mut self.directories[host]) {
            self.nodes.insert(host, node);
        }
    }

    fn run(&mut self, time_ms: u64, is_done: impl Fn(&Cluster) -> bool) -> bool {
        (0..time_ms / STEP_MS).any(|_| {
            self.now += STEP_MS;
            for host in Vec::from_iter(self.nodes.keys().copied()) {
                self.step(host);
            }
            is_done(self)
        })
    }

    fn settle(&mut self, time_ms: u64) -> bool {
        self.run(time_ms, |it| {
            it.nodes.values().all(|node| {
                let routing = &node.rebalance;
                let has_all = routing.current().members().len() == it.nodes.len();
                has_all && node.serves(it.now) && routing.is_settled() && routing.is_agreed()
            })
        })
    }

    fn start_all(&mut self) {
        (0..3).for_each(|host| self.start(host, host == 0));
        self.assert_serves(&BTreeSet::new());
        self.run(5_000, |_| false);
    }

    /// Returns true if the write is acknowledged.
    fn write(&mut self, key: u8) -> bool {
        if !self.settle(STEP_MS) {
            assert_eq!(self.nodes.len(), 1, "a majority refuses a write");
            return false;
        }
        for (host, node) in &mut self.nodes {
            node.rebalance.record_write(0);
            node.table.insert(key);
            node.use_directory(&mut self.directories[*host]);
        }
        true
    }

    fn assert_serves(&mut self, keys: &BTreeSet<u8>) {
        let is_settled = self.settle(20_000);
        let waits = Vec::from_iter(self.nodes.values().map(|it| &it.rebalance.wait));
        assert!(is_settled, "the store does not serve: {waits:?}");
        for Node { table, .. } in self.nodes.values() {
            assert!(table.is_superset(keys), "{table:?} lacks some of {keys:?}");
        }
    }

    fn declare_awaited_members_gone(&mut self) {
        let mut awaited = BTreeSet::new();
        for Node { rebalance, .. } in self.nodes.values() {
            let named = rebalance.wait.iter().flat_map(|it| &it.members);
            awaited.extend(named.chain(rebalance.gap_members()).cloned());
        }
        for member in &awaited {
            for node in self.nodes.values_mut() {
                let unreached = node.core.lease_status(self.now).map(|it| it.unreached);
                node.rebalance
                    .declare_gone(member, &unreached.unwrap_or_default());
            }
        }
    }
}

impl Outage {
    fn numbered(mut number: usize) -> Outage {
        let mut next = |base: usize| {
            let digit = number % base;
            number /= base;
            digit
        };
        Outage {
            stops: ORDERS[next(6)].map(|host| (host, [End::Leave, End::Crash][next(2)])),
            starts: ORDERS[next(6)]
                .map(|host| (host, [State::Intact, State::Empty, State::OldCopy][next(3)])),
            has_name: next(2) == 1,
            bootstraps: next(2) == 1,
        }
    }

    /// Takes a cold backup, and later stops the nodes with a write before each stop.
    fn stop_all(&self, mode: Mode) -> Remains {
        let mut cluster = Cluster::new(mode, false, 1_000);
        cluster.start_all();
        let mut writes = BTreeSet::from([0]);
        cluster.write(0);
        for (host, _) in self.stops {
            cluster.stop(host, End::Leave);
        }
        let old_copies = cluster.directories.clone();
        cluster.start_all();
        for (key, (host, end)) in (1..).zip(self.stops) {
            if cluster.write(key) {
                writes.insert(key);
            }
            cluster.stop(host, end);
        }
        assert!(!writes.contains(&3), "one node writes alone");
        Remains {
            intact: cluster.directories,
            old_copies,
            writes,
        }
    }

    fn restart(&self, mode: Mode, remains: &Remains) {
        let mut cluster = Cluster::new(mode, self.has_name, 1_000_000);
        let mut stored = BTreeSet::new();
        for (started, (host, state)) in (1..).zip(self.starts) {
            cluster.directories[host] = match state {
                State::Intact => remains.intact[host].clone(),
                State::Empty => Directory::default(),
                State::OldCopy => remains.old_copies[host].clone(),
            };
            stored.extend(&cluster.directories[host].keys);
            cluster.start(host, self.bootstraps && host == 0);

            let count = |state| {
                self.starts[..started]
                    .iter()
                    .filter(|it| it.1 == state)
                    .count()
            };
            let intact = count(State::Intact);
            let keeps_votes = mode != Mode::Plain || intact == started;
            if intact == 3 || (keeps_votes && intact == 2) {
                cluster.assert_serves(&remains.writes);
            } else if keeps_votes && count(State::OldCopy) < 2 && count(State::Empty) < 3 {
                assert!(
                    !cluster.nodes.values().any(|it| it.serves(cluster.now)),
                    "one directory serves"
                );
            }
        }
        self.follow_advice(&mut cluster);
        cluster.assert_serves(&stored);
        assert_eq!(cluster.nodes.len(), 3);
    }

    fn follow_advice(&self, cluster: &mut Cluster) {
        if cluster.nodes.len() < 3 || !(cluster.meet(0, 1) && cluster.meet(0, 2)) {
            assert_eq!(cluster.mode, Mode::Plain, "there is a second store");
            let mut starts = self.starts;
            starts.sort_by_key(|(_, state)| *state == State::Empty);
            for (host, _) in starts.iter().filter(|it| it.1 == State::Empty) {
                cluster.nodes.remove(host);
                cluster.directories[*host] = Directory::default();
            }
            for (host, _) in starts {
                if !cluster.nodes.contains_key(&host) {
                    cluster.start(host, false);
                }
            }
        }
        if !cluster.settle(2_000) {
            cluster.declare_awaited_members_gone();
        }
    }
}

fn check_outages(mode: Mode) {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    // These steps share no factor with the number of outages, so every choice varies.
    let step = if is_set("ALL_OUTAGES") {
        1
    } else if is_set("LONG_TESTS") {
        211
    } else {
        3_467
    };
    let (mut stopped, mut failures) = (BTreeMap::new(), Vec::new());
    for outage in (0..OUTAGES).step_by(step).map(Outage::numbered) {
        let remains = stopped
            .entry(outage.stops)
            .or_insert_with(|| outage.stop_all(mode));
        if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            outage.restart(mode, remains)
        }))
        .is_err()
        {
            println!("in {outage:?}");
            failures.push(outage);
        }
    }
    assert_eq!(failures.len(), 0, "outages have broken a promise");
}

#[test]
fn with_a_cluster_size_two_intact_directories_are_enough_and_one_is_not() {
    check_outages(Mode::Sized);
}

#[test]
fn without_a_list_the_advice_ends_every_outage_and_no_last_copy_is_discarded() {
    check_outages(Mode::Plain);
}

#[test]
fn with_a_list_of_peers_two_intact_directories_are_enough_and_one_is_not() {
    check_outages(Mode::Listed);
}
