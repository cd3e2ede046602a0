//! `Shared`: the state of one node that its threads share, and how decisions become the ring.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Acquire, Ordering::Release};
use std::time::Duration;

use super::Node;
use super::activity::Activity;
use super::clock::{Clock, SAMPLE};
use super::events::PendingEvents;
use super::local_peers::LocalPeers;
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::hash_ring::HashRing;
use crate::location::Location;
use crate::membership::{Config, Event, EventKind, Membership, Now, RejectReason, Tags};
use crate::sys::{
    ArcSwap, Condvar, Instant, Mutex, MutexGuard, random_bits, thread::JoinHandle, unix_time,
};

/// A node that has heard no other member for this time may have been declared down: it is
/// isolated. Less than the time that the others need to declare it down.
const ISOLATED_AFTER: Duration = Duration::from_secs(2);

/// The state of one node.
pub(super) struct Shared {
    pub endpoint: Endpoint,
    /// The zero of monotonic time.
    start: Instant,
    /// The time and the skew of `State::clock`, for requests.
    pub time_offset: AtomicI64,
    pub date_skew: AtomicI64,
    /// The membership and what follows from it. Held to decide, never during a call or a log line.
    pub state: Mutex<State>,
    /// Notified when the driver may have to wake earlier, and when the view has changed.
    pub changed: Condvar,
    /// Notified when there is an event for the event thread, and when the node stops.
    pub event_added: Condvar,
    /// Replaced by the driver.
    view: ArcSwap<View>,
    /// When the last call started that another member answered, in milliseconds since the
    /// start. Not when the reply arrived: a process that was stopped in between finds old
    /// replies waiting for it.
    contact_at: AtomicU64,
    /// Counts how often this node was isolated and then heard another member again.
    isolations: AtomicU64,
    /// This node's own generation. Not part of the view: a node that learns that it was declared
    /// down must know it before it is in contact again.
    generation: AtomicI64,
    /// The members on this host. Updated by the driver.
    pub local_peers: LocalPeers,
    /// Only proof takes a member for ended (see `Node::require_proof`).
    pub requires_proof: AtomicBool,
    /// What happened so far.
    pub activity: Activity,
    /// The node's own threads, joined when it stops.
    pub threads: Mutex<Vec<JoinHandle<()>>>,
}

/// What `Shared::state` guards.
pub(super) struct State {
    pub membership: Membership,
    pub clock: Clock,
    /// Clocks are to be compared soon.
    pub doubts_time: bool,
    /// Members that tell no time, with their generations. They log each call for it as an error.
    pub timeless: BTreeMap<Location, i64>,
    /// A few senders of records that were too far ahead of this node's time.
    pub rejected: BTreeSet<Location>,
    /// The network's time when this process last continued after a hang.
    pub hung_at: i64,
    /// The same when it last learned that it was declared down, if that was not for a hang.
    pub cut_off_at: i64,
    /// Why the node cannot take part.
    pub failure: Option<Error>,
    /// The peer through which the node joins, until it has joined. The node itself while it has none:
    /// it serves calls before it looks for one.
    pub joins: Option<Location>,
    /// The node has joined its network, or started it.
    pub has_joined: bool,
    /// The node has begun to call others, or to be a network.
    pub has_started: bool,
    /// The node was a member of its network before, and looks for the other ones.
    pub is_returning: bool,
    /// It may have been one without knowing, and waits to be called before it starts a network.
    pub expects_callers: bool,
    /// Events that the view does not account for yet.
    pub new_events: Vec<Event>,
    /// Events for the log and the handler.
    pub events: PendingEvents,
    /// The number of events so far, and of those for which the view accounts.
    pub collected: usize,
    pub published: usize,
    pub stopped: bool,
}

impl State {
    /// Keeps what an event means for the timekeeper, and for telling a split from a hang.
    fn note(&mut self, event: &Event, time: i64) {
        match event.kind {
            // In a larger network one more member does not move the median.
            EventKind::Added | EventKind::Restarted => {
                self.doubts_time |= self.membership.size() <= SAMPLE + 1
            }
            EventKind::GossipRejected(RejectReason::ClockSkew) if self.rejected.len() < SAMPLE => {
                self.rejected.insert(event.location.clone());
                self.doubts_time = true;
            }
            EventKind::ProcessPaused(length) if length >= ISOLATED_AFTER => self.hung_at = time,
            EventKind::Refuted(incarnation)
                if incarnation == self.membership.generation()
                    && time - self.hung_at > ISOLATED_AFTER.as_millis() as i64 =>
            {
                self.cut_off_at = time
            }
            _ => (),
        }
    }
}

/// What requests read of the membership, without its lock.
struct View {
    /// The ring of the live members.
    ring: Arc<HashRing<Location>>,
    /// Counts the views.
    revision: u64,
    /// There are legacy nodes among the members.
    has_legacy: bool,
    /// This node is the only one of ours on its ring. Legacy nodes do not declare it down.
    is_alone: bool,
    /// Members that are down and may be running on the other side of a split.
    silent: usize,
}

impl Shared {
    /// The state of a node that knows only itself.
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
            silent: 0,
        };
        let local_peers = LocalPeers::new(&location);
        let joins = Some(location.clone());
        let config = Config {
            tags,
            ..Config::default()
        };
        let mut membership = Membership::new(location, network, Vec::new(), config, now, seed);
        // The event that this node is on its own ring is not reported.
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
                timeless: BTreeMap::new(),
                rejected: BTreeSet::new(),
                hung_at: 0,
                cut_off_at: 0,
                failure: None,
                joins,
                has_joined: false,
                has_started: false,
                is_returning: false,
                expects_callers: false,
                new_events: Vec::new(),
                events: PendingEvents::default(),
                collected: 0,
                published: 0,
                stopped: false,
            }),
            changed: Condvar::new(),
            event_added: Condvar::new(),
            view: ArcSwap::from_pointee(view),
            contact_at: AtomicU64::new(0),
            isolations: AtomicU64::new(0),
            local_peers,
            requires_proof: AtomicBool::new(false),
            activity: Activity::new(now.unix_millis),
            threads: Mutex::default(),
        }
    }

    /// Collects the events of the membership.
    pub fn collect(&self, state: &mut State) {
        let events = state.membership.events();
        if events.is_empty() {
            return;
        }
        let (membership, dialer) = (&state.membership, self.endpoint.dialer());
        self.generation.store(membership.generation(), Release);
        let cut = membership.cut_links();
        *dialer.detours() = cut.map(|(peer, via)| (peer.clone(), via.clone())).collect();
        let time = self.now().unix_millis;
        events.iter().for_each(|event| state.note(event, time));
        state.collected += events.len();
        state.new_events.extend(events);
    }

    /// Publishes what the collected events have changed: first the view, then the events. Called by
    /// the driver only, so that rings are computed one after another and never under the lock.
    /// Returns the lock again.
    pub fn publish<'a>(&'a self, mut state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        while state.membership.take_new_leaver() || !state.new_events.is_empty() {
            let (events, collected) = (mem::take(&mut state.new_events), state.collected);
            let live = state.membership.live();
            let live = live.map(|(location, generation)| (location.clone(), generation));
            let (live, silent) = (live.collect(), state.membership.out_of_reach().count());
            let all = state.membership.members();
            let all = all.map(|member| (member.location.clone(), member.generation));
            let all: BTreeMap<Location, i64> = all.collect();
            drop(state);
            self.local_peers.update(&all);
            self.change_view(&live, silent);
            state = self.state.lock();
            state.events.add(events);
            state.published = collected;
            self.event_added.notify_all();
            self.changed.notify_all();
        }
        state
    }

    /// Replaces the view by that of these `live` members, each with its generation.
    fn change_view(&self, live: &BTreeMap<Location, i64>, silent: usize) {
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
            // Before there was another member, none could be heard.
            self.contact_at.fetch_max(self.millis(), Release);
        }
        let legacy = live.values().filter(|generation| **generation == 0).count();
        self.view.store(Arc::new(View {
            ring,
            revision: old.revision + 1,
            has_legacy: legacy > 0,
            is_alone: live.len() - legacy < 2,
            silent,
        }));
    }

    /// Records that a member has answered a call that started at `began` (see
    /// [`millis`](Shared::millis)). Called after its reply was merged.
    pub fn record_contact(&self, began: u64) {
        if self.is_isolated_at(began) {
            self.isolations.fetch_add(1, Release);
        }
        self.contact_at.fetch_max(began, Release);
    }

    fn is_isolated_at(&self, millis: u64) -> bool {
        self.silence_at(millis) >= ISOLATED_AFTER
    }

    /// For how long no member had answered at that time.
    pub fn silence_at(&self, millis: u64) -> Duration {
        Duration::from_millis(millis.saturating_sub(self.contact_at.load(Acquire)))
    }

    /// Milliseconds since the start.
    pub fn millis(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }

    /// The current time by the monotonic clock and by the network's.
    pub fn now(&self) -> Now {
        now_since(self.start, self.time_offset.load(Acquire))
    }
}

/// What can be read without the lock. None of these blocks.
impl Node {
    /// The ring of the live members, as it is now.
    pub fn ring(&self) -> Arc<HashRing<Location>> {
        self.shared.view.load().ring.clone()
    }

    /// Grows with every change of the membership.
    pub(crate) fn revision(&self) -> u64 {
        self.shared.view.load().revision
    }

    /// This node's own generation. It changes when the node learns that it was declared down.
    pub(crate) fn generation(&self) -> i64 {
        self.shared.generation.load(Acquire)
    }

    /// Has this node heard another member recently, or is it alone? Otherwise the others may
    /// have declared it down.
    pub(crate) fn has_contact(&self) -> bool {
        let shared = &self.shared;
        shared.view.load().is_alone || !shared.is_isolated_at(shared.millis())
    }

    /// Grows with every isolation of this node, noticed or not.
    pub(crate) fn isolations(&self) -> u64 {
        self.shared.isolations.load(Acquire)
    }

    /// How many members are down and may be running on the other side of a split?
    pub(crate) fn out_of_reach_count(&self) -> usize {
        self.shared.view.load().silent
    }

    /// Are there legacy nodes among the members?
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
