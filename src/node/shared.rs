//! `Shared` holds the state that a node's threads share, and publishes membership changes as a new
//! ring.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Acquire, Ordering::Release};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::Node;
use super::activity::Activity;
use super::clock::{Clock, SAMPLE};
use super::denials::Denials;
use super::events::PendingEvents;
use super::hangups::Hangups;
use super::health::Health;
use super::local_peers::LocalPeers;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::hashing::hash_ring::HashRing;
use crate::membership::config::ISOLATED_AFTER;
use crate::membership::{Config, Event, EventKind, Membership, Now, RejectReason, Tags};
use crate::node::endpoint::Endpoint;
use crate::sys::{
    ArcSwap, Condvar, Instant, Mutex, MutexGuard, random_bits, thread::JoinHandle, unix_time,
};

/// The state of one node.
pub(super) struct Shared {
    pub endpoint: Endpoint,
    /// The zero of monotonic time.
    start: Instant,
    /// Copies of the time offset and the skew of `State::clock`, which requests read without the lock.
    pub time_offset: AtomicI64,
    pub date_skew: AtomicI64,
    /// Guards the membership and the state derived from it. Never held during a call or while logging.
    pub state: Mutex<State>,
    /// Notified when the driver may have to wake earlier, and when the view has changed.
    pub changed: Condvar,
    /// Notified when there is an event for the event thread, and when the node stops.
    pub event_added: Condvar,
    /// Replaced by the driver.
    view: ArcSwap<View>,
    /// The start time of the latest call that another member answered, in milliseconds since the node
    /// started. The arrival time of the reply would be misleading, because a process that was paused
    /// finds old replies waiting when it resumes.
    contact_at: AtomicU64,
    /// Counts how often this node was isolated and then heard from another member again.
    isolations: AtomicU64,
    /// This node's own generation. It is kept outside the view, which is published later, because a
    /// node that was declared down must see its new generation before it counts as being in contact
    /// again.
    generation: AtomicI64,
    /// The members on this host. Updated by the driver.
    pub local_peers: LocalPeers,
    pub hangups: Hangups,
    pub denials: Denials,
    pub protocol: OnceLock<i32>,
    /// True if a member only counts as exited when there is proof (see `Node::require_proof`).
    pub requires_proof: AtomicBool,
    /// The state of the health checks.
    pub health: Health,
    /// The node's counters and event history.
    pub activity: Activity,
    /// The node's own threads, joined when it stops.
    pub threads: Mutex<Vec<JoinHandle<()>>>,
}

/// What `Shared::state` guards.
pub(super) struct State {
    pub membership: Membership,
    pub clock: Clock,
    /// True if the timekeeper should compare clocks soon.
    pub doubts_time: bool,
    /// A few nodes whose records were rejected for being too far ahead of this node's time.
    pub rejected: BTreeSet<Location>,
    /// The error that prevents the node from taking part in the cluster.
    pub failure: Option<Error>,
    /// The peer through which the node is joining, or `None` once it has joined. The node serves calls
    /// before it has chosen a peer, and during that time this is its own location.
    pub joins: Option<Location>,
    /// True once the node has joined a cluster or started one.
    pub has_joined: bool,
    /// True once the node has begun to join or start a cluster.
    pub has_started: bool,
    /// True if the node was a member of its cluster before, and is looking for the other members.
    pub is_returning: bool,
    /// True if the node may have been a member without remembering it. It then waits to be contacted
    /// before it starts a new cluster.
    pub expects_callers: bool,
    /// True if a call from another cluster may mean that this node has started its own cluster by mistake.
    pub heeds_foreign_callers: bool,
    /// The latest such caller.
    pub foreign_caller: Option<Location>,
    /// True if the node waits for its peers without a time limit, even if it is not among them.
    pub waits_for_peers: bool,
    /// True if the service decides when a new cluster gets its id and its time.
    pub defers_founding: bool,
    /// Events that the view does not reflect yet.
    pub new_events: Vec<Event>,
    /// Events for the log and the handler.
    pub events: PendingEvents,
    /// The number of events collected so far, and the number of events that the view reflects.
    pub collected: usize,
    pub published: usize,
    pub stopped: bool,
}

impl State {
    /// Records what an event means for the timekeeper.
    fn note(&mut self, event: &Event) {
        match event.kind {
            // In a larger cluster, one more member does not move the median time.
            EventKind::Added | EventKind::Restarted => {
                self.doubts_time |= self.membership.size() <= SAMPLE + 1
            }
            EventKind::GossipRejected(RejectReason::ClockSkew) if self.rejected.len() < SAMPLE => {
                self.rejected.insert(event.location.clone());
                self.doubts_time = true;
            }
            _ => (),
        }
    }
}

/// The snapshot of the membership that requests read without taking the lock.
struct View {
    /// The ring of the live members.
    ring: Arc<HashRing<Location>>,
    /// Increases by one with each new view.
    revision: u64,
    /// True if any member is a legacy node.
    has_legacy: bool,
    /// True if the ring has at most one member that is not a legacy node, normally this node. It then
    /// cannot be isolated, because legacy nodes do not declare it down.
    is_alone: bool,
}

impl Shared {
    /// Creates the state of a node that knows only itself.
    pub fn new(endpoint: Endpoint, network: &str, tags: Tags) -> Shared {
        let network: Arc<str> = network.into();
        let start = Instant::now();
        let clock = Clock::new(unix_time().as_millis() as i64);
        let now = now_since(start, clock.time);
        let location = endpoint.location().clone();
        let seed = random_bits() as u64;
        let view = View {
            ring: Arc::new([location.clone()].into_iter().collect()),
            revision: 0,
            has_legacy: false,
            is_alone: true,
        };
        let local_peers = LocalPeers::new(&location);
        let joins = Some(location.clone());
        let config = Config {
            tags,
            ..Config::default()
        };
        let mut membership = Membership::new(location, network, Vec::new(), config, now, seed);
        // Discard the event which says that this node was added to its own ring.
        membership.events();
        Shared {
            endpoint,
            start,
            time_offset: AtomicI64::new(clock.time),
            date_skew: AtomicI64::new(clock.skew()),
            generation: AtomicI64::new(membership.generation()),
            state: Mutex::new(State {
                membership,
                clock,
                doubts_time: false,
                rejected: BTreeSet::new(),
                failure: None,
                joins,
                has_joined: false,
                has_started: false,
                is_returning: false,
                expects_callers: false,
                heeds_foreign_callers: false,
                foreign_caller: None,
                waits_for_peers: false,
                defers_founding: false,
                new_events: Vec::new(),
                events: PendingEvents::default(),
                collected: 0,
                published: 0,
                stopped: false,
            }),
            changed: Condvar::default(),
            event_added: Condvar::default(),
            view: ArcSwap::from_pointee(view),
            contact_at: AtomicU64::new(0),
            isolations: AtomicU64::new(0),
            local_peers,
            hangups: Hangups::default(),
            denials: Denials::default(),
            protocol: OnceLock::new(),
            requires_proof: AtomicBool::new(false),
            health: Health::default(),
            activity: Activity::new(now.unix_millis),
            threads: Mutex::default(),
        }
    }

    /// Collects the events of the membership.
    pub fn collect(&self, state: &mut State) {
        let mut events = state.membership.events();
        if events.is_empty() {
            return;
        }
        let (membership, dialer) = (&state.membership, self.endpoint.dialer());
        self.generation.store(membership.generation(), Release);
        let cut = membership.cut_links();
        let detours = cut.map(|(peer, via)| (peer.clone(), via.clone())).collect();
        let known = mem::replace(&mut *dialer.detours(), detours);
        // A cut link is reported once, not each time that a different helper is the first to reply.
        events.retain(|event| {
            !matches!(event.kind, EventKind::LinkCut(_)) || !known.contains_key(&event.location)
        });
        events.iter().for_each(|event| state.note(event));
        state.collected += events.len();
        state.new_events.extend(events);
    }

    /// Publishes the changes of the collected events. The view is replaced first, and then the events
    /// are passed on. Only the driver calls this, so rings are computed one at a time even though the
    /// lock is released during the computation. Returns the reacquired lock.
    pub fn publish<'a>(&'a self, mut state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        while state.membership.take_quiet_change() || !state.new_events.is_empty() {
            let (events, collected) = (mem::take(&mut state.new_events), state.collected);
            let live = state.membership.live();
            let live = live.map(|(location, generation)| (location.clone(), generation));
            let live = live.collect();
            let all = state.membership.members();
            let all = all.map(|member| (member.location.clone(), member.generation));
            let all: BTreeMap<Location, i64> = all.collect();
            drop(state);
            self.local_peers.update(&all);
            self.change_view(&live);
            self.hangups.retain(|peer| live.contains_key(peer));
            state = self.state.lock();
            state.events.add(events);
            state.published = collected;
            self.event_added.notify_all();
            self.changed.notify_all();
        }
        state
    }

    /// Replaces the view. `live` maps the location of each live member to its generation.
    fn change_view(&self, live: &BTreeMap<Location, i64>) {
        let old = self.view.load();
        let added = live.keys().filter(|member| !old.ring.contains(member));
        let added: Vec<_> = added.map(|member| (member.clone(), 1)).collect();
        let removed = old.ring.nodes().filter(|node| !live.contains_key(node));
        let removed: Vec<Location> = removed.cloned().collect();
        let ring = if added.is_empty() && removed.is_empty() {
            old.ring.clone()
        } else {
            Arc::new(old.ring.updated(added, &removed))
        };
        if old.is_alone {
            // Time spent alone does not count as isolation, because there was no member to hear from.
            self.contact_at.fetch_max(self.millis(), Release);
        }
        let legacy = live.values().filter(|generation| **generation == 0).count();
        self.view.store(Arc::new(View {
            ring,
            revision: old.revision + 1,
            has_legacy: legacy > 0,
            is_alone: live.len() - legacy < 2,
        }));
    }

    /// Records that a member has answered a call that started at `began` (see
    /// [`millis`](Shared::millis)). Must be called after the reply has been merged. If this call ends an
    /// isolation, returns how long the node had been without contact.
    pub fn record_contact(&self, began: u64) -> Option<Duration> {
        let silence = self.isolation_at(began);
        if silence.is_some() {
            self.isolations.fetch_add(1, Release);
        }
        let before = self.contact_at.fetch_max(began, Release);
        // Of several calls that return together, only the first one ends the isolation.
        silence.filter(|_| began >= before + ISOLATED_AFTER.as_millis() as u64)
    }

    /// If this node was isolated at the given time, returns how long it had been without contact. A node that is alone
    /// is never isolated, because it has no member to hear from.
    fn isolation_at(&self, millis: u64) -> Option<Duration> {
        // The view is read first, because `change_view` resets the silence before it replaces the view.
        let is_alone = self.view.load().is_alone;
        let silence = self.silence_at(millis);
        (!is_alone && silence >= ISOLATED_AFTER).then_some(silence)
    }

    /// Returns how long this node had been without contact at the given time.
    pub fn silence_at(&self, millis: u64) -> Duration {
        Duration::from_millis(millis.saturating_sub(self.contact_at.load(Acquire)))
    }

    /// Milliseconds since the start.
    pub fn millis(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }

    /// Returns the current monotonic time and cluster time.
    pub fn now(&self) -> Now {
        now_since(self.start, self.time_offset.load(Acquire))
    }
}

/// Queries that read the published snapshot. They take no lock and never block.
impl Node {
    /// Returns the current ring of live members.
    pub fn ring(&self) -> Arc<HashRing<Location>> {
        self.shared.view.load().ring.clone()
    }

    /// Returns a number that increases with every change of the membership.
    pub(crate) fn revision(&self) -> u64 {
        self.shared.view.load().revision
    }

    /// Returns this node's generation, which changes when the node learns that it was declared down.
    pub(crate) fn generation(&self) -> i64 {
        self.shared.generation.load(Acquire)
    }

    /// Returns true if another member has recently answered this node, or if the node is alone. Otherwise
    /// the other members may have declared it down.
    pub(crate) fn has_contact(&self) -> bool {
        // Every read asks this, and the first check spares it a look at the view.
        let now = self.shared.millis();
        self.shared.silence_at(now) < ISOLATED_AFTER || self.shared.isolation_at(now).is_none()
    }

    /// Returns how often this node has been isolated, whether or not any request noticed the isolation.
    pub(crate) fn isolations(&self) -> u64 {
        self.shared.isolations.load(Acquire)
    }

    /// Returns true if any member is a legacy node.
    pub(crate) fn has_legacy(&self) -> bool {
        self.shared.view.load().has_legacy
    }
}

fn now_since(start: Instant, time_offset: i64) -> Now {
    let monotonic = start.elapsed();
    Now {
        monotonic,
        unix_millis: monotonic.as_millis() as i64 + time_offset,
    }
}
