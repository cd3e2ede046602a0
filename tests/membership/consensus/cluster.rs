//! `Cluster`: runs consensus cores on a simulated network that drops, delays and reorders messages. The clocks of
//! the cores run at different rates.
//!
//! Three invariants are checked after every step. A configuration id names only one configuration. A process has no
//! lease once any node knows of its removal. A removed process never becomes a member again.

use std::collections::{BTreeMap, BTreeSet};

use thrifty_p2p::location::Location;
use thrifty_p2p::membership::Rng;
use thrifty_p2p::protocol::placement::ProcessId;
use thrifty_p2p::testing::consensus::{
    Configuration, ConfigurationId, Core, LeaseStatus, LocalView, Promises, Report,
};

/// The time between two ticks, and between two calls to a node.
const STEP_MS: u64 = 250;

pub fn location(at: usize) -> Location {
    Location::new("127.0.0.1", at as u16 + 1).unwrap()
}

pub struct Process {
    pub core: Core,
    pub view: LocalView,
    /// The process takes no step until this time.
    pub paused_until: u64,
    /// True if the process can call others but cannot be called.
    pub refuses_calls: bool,
    /// The speed of the process's clock, in percent.
    clock_rate: u64,
    /// The process's report at the last tick.
    sent: Option<Report>,
}

struct Call {
    from: usize,
    /// The generation of the calling process.
    caller: i64,
    to: usize,
    asked_at: u64,
    request: Report,
    reply: Option<Report>,
}

pub struct Cluster {
    pub now: u64,
    pub rng: Rng,
    pub processes: Vec<Process>,
    /// The cut links. No message passes from the first node of a pair to the second.
    pub cuts: BTreeSet<(usize, usize)>,
    pub max_delay: usize,
    seed: u64,
    is_durable: bool,
    locations: Vec<Location>,
    /// The requests and replies in transit, ordered by their time of arrival.
    calls: BTreeMap<(u64, u64), Box<Call>>,
    chosen: BTreeMap<ConfigurationId, Configuration>,
    removed: BTreeSet<ProcessId>,
}

impl Cluster {
    /// Creates a cluster whose store has settled through gossip, and whose nodes have not exchanged a report yet.
    pub fn new(seed: u64, count: usize, is_durable: bool) -> Cluster {
        let mut cluster = Cluster {
            now: 1,
            rng: Rng::new(seed),
            processes: Vec::new(),
            cuts: BTreeSet::new(),
            max_delay: 20,
            seed,
            is_durable,
            locations: (0..count).map(location).collect(),
            calls: BTreeMap::new(),
            chosen: BTreeMap::new(),
            removed: BTreeSet::new(),
        };
        for at in 0..count {
            let mut process = cluster.start(at, None);
            process.view.serving = Some(
                (0..count)
                    .map(|at| ProcessId::new(location(at), 1))
                    .collect(),
            );
            process.view.is_settled = true;
            cluster.processes.push(process);
        }
        cluster
    }

    /// Creates a cluster and runs it until all nodes serve.
    pub fn serving(seed: u64, count: usize, is_durable: bool) -> Cluster {
        let mut cluster = Cluster::new(seed, count, is_durable);
        assert!(cluster.run_until(2_000, Cluster::all_serve), "seed {seed}");
        cluster
            .processes
            .iter_mut()
            .for_each(|it| it.view.serving = None);
        cluster
    }

    fn start(&mut self, at: usize, saved: Option<Promises>) -> Process {
        let (generation, clock_rate) = (self.now as i64, 100 + self.rng.below(10) as u64);
        let promises = saved.unwrap_or(Promises {
            voter: self.rng.bits(),
            ..Promises::default()
        });
        let node = ProcessId::new(location(at), generation);
        Process {
            core: Core::new(self.now * clock_rate / 100, node, self.is_durable, promises),
            view: LocalView {
                generation,
                ring: self.locations.iter().cloned().collect(),
                ..LocalView::default()
            },
            paused_until: 0,
            refuses_calls: false,
            clock_rate,
            sent: None,
        }
    }

    pub fn restart(&mut self, at: usize) {
        let saved = self.is_durable.then(|| self.processes[at].core.promises());
        self.processes[at] = self.start(at, saved);
    }

    /// Restarts all nodes, each at the address of the node before it.
    pub fn rotate_addresses(&mut self) {
        self.calls.clear();
        self.processes.rotate_left(1);
        (0..self.processes.len()).for_each(|at| self.restart(at));
    }

    pub fn cut_off(&mut self, side: &[usize]) {
        for other in (0..self.processes.len()).filter(|at| !side.contains(at)) {
            self.cuts
                .extend(side.iter().flat_map(|at| [(*at, other), (other, *at)]));
        }
    }

    pub fn declare_gone(&mut self, at: usize, gone: usize) -> bool {
        let mut unreached = self.lease_status(at).unwrap().unreached;
        unreached.retain(|member| member.location == location(gone));
        self.processes[at].view.gone.extend_from_slice(&unreached);
        !unreached.is_empty()
    }

    pub fn clock(&self, at: usize) -> u64 {
        self.now * self.processes[at].clock_rate / 100
    }

    pub fn lease_status(&self, at: usize) -> Option<LeaseStatus> {
        self.processes[at].core.lease_status(self.clock(at))
    }

    pub fn serves(&self, at: usize) -> bool {
        self.lease_status(at)
            .is_some_and(|it| self.clock(at) < it.lease_until)
    }

    pub fn all_serve(&self) -> bool {
        (0..self.processes.len()).all(|at| self.serves(at))
    }

    pub fn latest(&self) -> &Configuration {
        self.chosen.values().next_back().unwrap()
    }

    pub fn run(&mut self, time: u64) {
        self.run_until(time, |_| false);
    }

    /// Runs until `is_done` returns true, or for `time` milliseconds. Returns false if the time ran out.
    pub fn run_until(&mut self, time: u64, is_done: impl Fn(&Cluster) -> bool) -> bool {
        (0..time.div_ceil(STEP_MS)).any(|_| {
            let end = self.now + STEP_MS;
            (0..self.processes.len()).for_each(|at| self.tick(at));
            while let Some(first) = self.calls.first_entry().filter(|it| it.key().0 < end) {
                self.now = first.key().0;
                let call = first.remove();
                self.deliver(call);
            }
            self.now = end;
            is_done(self)
        })
    }

    fn tick(&mut self, from: usize) {
        let (asked_at, process) = (self.clock(from), &mut self.processes[from]);
        if process.paused_until > self.now {
            return;
        }
        process
            .core
            .tick(asked_at, process.view.clone(), self.rng.bits());
        let caller = process.view.generation;
        // Like the driver, send a changed report to all nodes, and otherwise skip the resting ones.
        let report = Some(process.core.report(asked_at));
        let mut skipped = process.core.resting_targets();
        if process.sent != report {
            process.sent = report;
            skipped.clear();
        }
        skipped.insert(location(from));
        self.check(from);
        for to in 0..self.processes.len() {
            if !skipped.contains(&self.locations[to]) && !self.cuts.contains(&(from, to)) {
                let request = self.processes[from]
                    .core
                    .request(asked_at, &self.locations[to]);
                self.send(
                    self.now,
                    Box::new(Call {
                        from,
                        caller,
                        to,
                        asked_at,
                        request,
                        reply: None,
                    }),
                );
            }
        }
    }

    fn send(&mut self, at: u64, call: Box<Call>) {
        let arrival = at + self.rng.below(self.max_delay) as u64;
        self.calls.insert((arrival, self.rng.bits()), call);
    }

    fn deliver(&mut self, mut call: Box<Call>) {
        let at = if call.reply.is_some() {
            call.from
        } else {
            call.to
        };
        let (now, random, process) = (self.clock(at), self.rng.bits(), &mut self.processes[at]);
        let paused_until = process.paused_until;
        match &call.reply {
            _ if paused_until > self.now => return self.send(paused_until, call),
            Some(_) if process.view.generation != call.caller => return,
            Some(reply) => {
                process
                    .core
                    .on_reply(now, (call.asked_at, &call.request), reply, random)
            }
            None if process.refuses_calls => return,
            None => {
                call.reply = Some(process.core.on_request(now, &call.request, random));
                if !self.cuts.contains(&(call.to, call.from)) {
                    self.send(self.now, call);
                }
            }
        }
        self.check(at);
    }

    fn check(&mut self, at: usize) {
        let (seed, Some(status)) = (self.seed, self.lease_status(at)) else {
            return;
        };
        let has_lease = self.clock(at) < status.lease_until;
        assert!(
            !(has_lease && self.removed.contains(&status.me)),
            "seed {seed}: {at} was dropped and serves"
        );
        let next = status.configuration;
        if let Some(known) = self.chosen.get(&next.id) {
            return assert_eq!(*known, next, "seed {seed}");
        }
        assert!(
            !self.removed.iter().any(|node| next.contains(node)),
            "seed {seed}: one returns in {next:?}"
        );
        let before = self
            .chosen
            .values()
            .flat_map(|it| &it.members)
            .map(|member| &member.node);
        self.removed
            .extend(before.filter(|node| !next.contains(node)).cloned());
        self.chosen.insert(next.id, next);
        (0..self.processes.len()).for_each(|at| self.check(at));
    }
}
