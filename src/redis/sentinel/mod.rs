//! `Sentinel`: lets a node play a Redis Sentinel, so that clients fail over without a load balancer.
//!
//! Every node serves every key, but clients take two different answers for a failover. The nodes therefore agree on
//! one master, and call the others replicas. Each node surveys all members twice a second. `election` finds the master
//! in their reports, and `topology` describes the result to clients. With a log, the configuration has the reports, and
//! its leader is the master.
//!
//! A node names no master while its answer could differ from the majority's. It also closes its connections when their
//! clients would be better off elsewhere, because many clients ask a Sentinel only when they connect.

mod election;
mod pauses;
mod report;
mod topology;

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use log::{info, warn};

use self::election::Election;
use self::pauses::Pauses;
use self::report::State;
use super::engine::Engine;
use super::pubsub::broadcast;
use super::pubsub::hub::Hub;
use super::pubsub::names::Kind;
use crate::base::location::Location;
use crate::diststore::BusTopic;
use crate::store::local::Epoch;
use crate::sys::{Instant, Mutex, thread};

pub(crate) use self::election::DOWN_AFTER;
pub(crate) use self::report::Report;
pub(crate) use self::topology::{Topology, is_event};

/// The pause between two surveys, with and without a master.
const SURVEY_INTERVAL: Duration = Duration::from_millis(500);
const ELECTION_INTERVAL: Duration = Duration::from_millis(50);

/// A shorter outage closes no connection. During a longer one, a new connection has this time for its questions.
const GRACE: Duration = Duration::from_secs(1);

/// The ports at which a node speaks the Redis protocol.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Port {
    Data,
    /// This port is only a Sentinel.
    Sentinel,
}

pub(crate) struct Sentinel {
    /// The name by which clients ask for the master.
    pub name: String,
    /// Where clients can reach this node.
    pub address: Location,
    pub pauses: Pauses,
    run_id: String,
    sentinel_port: Option<u16>,
    /// The lock is never held while the bus is used, because the bus asks for reports under its own lock.
    knowledge: Mutex<Knowledge>,
}

#[derive(Default)]
struct Knowledge {
    election: Election,
    health: Health,
    /// The result of the last survey that found a master.
    topology: Option<Arc<Topology>>,
    /// This node's generation during that survey. None if the node has been cut off for a while since then.
    generation: Option<i64>,
    cut_off_since: Option<Instant>,
    /// True if another node has taken over since the last review.
    is_deposed: bool,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Health {
    Serving,
    DoubtfulSince(Instant),
    #[default]
    Down,
}

impl Sentinel {
    pub fn new(
        store: &Engine,
        name: String,
        address: Location,
        run_id: String,
        sentinel_port: Option<u16>,
    ) -> Sentinel {
        Sentinel {
            name,
            address,
            run_id,
            sentinel_port,
            pauses: Pauses::new(store.log().is_some()),
            knowledge: Mutex::default(),
        }
    }

    /// Returns what this node may tell clients, if anything. A node that has just begun to serve, or has just lost
    /// contact, waits for up to `patience`.
    pub fn topology(&self, store: &Engine, patience: Duration) -> Option<Arc<Topology>> {
        let deadline = Instant::now() + patience;
        loop {
            let (serves, has_contact) = (store.serves_clients(), store.has_contact());
            let known = self.knowledge.lock();
            if !serves && known.health == Health::Down {
                return None;
            }
            // A node that the others have given up on may have missed an election.
            let is_current = known.generation == Some(store.local_node().generation());
            if serves && has_contact && is_current {
                return known.topology.clone();
            }
            drop(known);
            if Instant::now() >= deadline {
                return None;
            }
            thread::sleep(ELECTION_INTERVAL);
        }
    }

    /// Returns true if this node serves or has just stopped, so that other Sentinels may still send clients here.
    pub fn may_be_named(&self) -> bool {
        self.knowledge.lock().health != Health::Down
    }

    /// Returns this node's answer to a member's survey.
    pub fn answer(&self, store: &Engine, name: &[u8]) -> Option<String> {
        (name == self.name.as_bytes()).then(|| self.report(store).to_string())
    }

    fn report(&self, store: &Engine) -> Report {
        let serves = store.serves_clients();
        let known = self.knowledge.lock();
        let state = if !serves {
            State::Down
        } else if known.election.has_claim {
            State::Master
        } else {
            State::Replica
        };
        self.report_as(state, known.election.epoch)
    }

    /// Returns what the configurations of a log keep about this node.
    pub fn card(&self) -> String {
        format!("{}\n{}", self.name, self.report_as(State::Replica, 0))
    }

    fn report_as(&self, state: State, epoch: u64) -> Report {
        Report {
            address: self.address.clone(),
            state,
            epoch,
            run_id: self.run_id.clone(),
            sentinel_port: self.sentinel_port,
        }
    }

    /// Returns the age from which connections must be closed now, if any must. Call it several times a second.
    pub fn review(&self, store: &Engine) -> Option<Duration> {
        if self.pauses.tick() {
            warn!(
                "this node has been frozen, so it closes its Redis connections and drops their waiting commands"
            );
            return Some(Duration::ZERO);
        }
        let (serves, mut known) = (store.serves_clients(), self.knowledge.lock());
        let health = match known.health {
            _ if serves => Health::Serving,
            Health::Serving => Health::DoubtfulSince(Instant::now()),
            Health::DoubtfulSince(since) if since.elapsed() >= GRACE => Health::Down,
            unchanged => unchanged,
        };
        let is_new = mem::replace(&mut known.health, health) != health;
        let is_deposed = mem::take(&mut known.is_deposed);
        drop(known);
        match health {
            Health::Down => {
                if is_new {
                    warn!(
                        "this node cannot serve, so it closes its Redis connections and names no master"
                    );
                }
                Some(GRACE)
            }
            _ => is_deposed.then_some(Duration::ZERO),
        }
    }

    /// Asks for the members' reports, and announces any change to the subscribers of each port. Blocks until every
    /// member has answered or has been removed. Returns the pause before the next survey.
    pub fn survey(&self, store: &Engine, hubs: &[(Port, Arc<Hub>)]) -> Duration {
        let (node, generation) = (store.local_node(), store.local_node().generation());
        let (reports, mut known) = (self.collect_reports(store), self.knowledge.lock());
        let now = Instant::now();
        let Some(reports) = reports else {
            known.election.on_failed_survey();
            if now - *known.cut_off_since.get_or_insert(now) >= GRACE {
                known.generation = None;
            }
            return ELECTION_INTERVAL;
        };
        known.cut_off_since = None;
        // After a partition, a member answers before gossip has taken it back into the ring.
        let (ring, seconds) = (node.ring().len(), node.time().unsigned_abs() / 1000);
        let members = reports.len().clamp(ring, ring + node.out_of_reach().len());
        let master = match store {
            Engine::PerKey(_) => {
                known
                    .election
                    .on_survey(&reports, &self.address, members, now, seconds)
            }
            Engine::Log(_) => reports.iter().find(|it| it.state == State::Master),
        };
        let Some(master) = master else {
            return ELECTION_INTERVAL;
        };
        let topology = Arc::new(Topology::new(master, &reports, known.topology.as_deref()));
        let before = known.topology.replace(topology.clone());
        let former = before.as_ref().map(|before| &before.master.address);
        known.generation = Some(generation);
        known.is_deposed |= former == Some(&self.address) && master.address != self.address;
        drop(known);
        if former != Some(&master.address) {
            info!("the master for Sentinel clients is {}", master.address);
        }
        if let Some(before) = before {
            for (port, hub) in hubs {
                for (channel, message) in topology.events_since(&before, &self.name, *port) {
                    hub.publish(&Kind::Channel.name(channel.as_bytes()), message.as_bytes());
                }
            }
        }
        if store.log().is_some() {
            ELECTION_INTERVAL
        } else {
            SURVEY_INTERVAL
        }
    }

    /// Returns the reports of the members that are not leaving. The first is the master.
    fn reports_in(&self, epoch: &Epoch) -> Vec<Report> {
        let (layout, mut reports) = (&epoch.layout, Vec::<Report>::new());
        for seat in (layout.leader..epoch.size()).chain(0..layout.leader) {
            if let Some((name, card)) = layout.offers[seat]
                .sentinel
                .as_ref()
                .and_then(|it| it.rsplit_once('\n'))
                && let Some(report) = Report::parse(card.as_bytes())
                && name == self.name
                && epoch
                    .placement
                    .members()
                    .any(|it| it.location == *epoch.location(seat))
            {
                let state = if reports.is_empty() {
                    State::Master
                } else {
                    State::Replica
                };
                reports.push(Report {
                    state,
                    epoch: epoch.id.era + epoch.id.epoch,
                    ..report
                });
            }
        }
        reports
    }

    /// Returns None if this node is cut off from the majority.
    fn collect_reports(&self, store: &Engine) -> Option<Vec<Report>> {
        let store = match store {
            Engine::PerKey(store) => store,
            Engine::Log(log) => {
                return Some(
                    self.reports_in(&*log.local().epoch().filter(|_| store.has_contact())?),
                );
            }
        };
        let question = broadcast::message(BusTopic::FIND_SENTINEL, self.name.as_bytes(), b"");
        let answers = store.bus.try_send(&[question])?.wait();
        let answers = answers.into_iter().flatten();
        let reports =
            Vec::from_iter(answers.filter_map(|(_, answer)| Report::parse(&answer.data?)));
        store.bus.receiver.review().then_some(reports)
    }
}
