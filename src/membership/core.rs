//! `Membership`: the state of one node, and its construction.
//!
//! Its methods are in the files of their subjects: `inputs` and `queries` have those for the
//! driver; the map in the module's documentation has the rest.

mod apply;
mod calls;
mod failure_detector;
mod inputs;
mod legacy;
pub(super) mod merge;
mod queries;
mod reports;
mod schedule;
mod timers;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use self::timers::Timers;
use super::action::{Action, Call, Failure, Token};
use super::config::{self, Config};
use super::event::Event;
use super::member::{Member, Status};
use super::rng::Rng;
use super::table::MemberTable;
use crate::location::Location;

/// The time of an input, by two clocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Time since any fixed start; never goes back. Measures all intervals.
    pub monotonic: Duration,
    /// The network's time in milliseconds, used for incarnations only. May be set forward and back.
    pub unix_millis: i64,
}

/// The last message of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Contact {
    /// Its digest in that message. None for a legacy node.
    pub digest: Option<u64>,
    /// When it arrived, by this node's monotonic clock.
    pub at: Duration,
}

/// A member to which a call failed, while helpers try to reach it.
#[derive(Debug, Clone)]
struct IndirectProbe {
    /// How the call failed.
    pub failure: Failure,
    /// When the failed call was made.
    pub called_at: Duration,
    /// The member's incarnation at the start. If it has changed, the member has refuted.
    pub incarnation: i64,
    /// Helpers that have not replied yet.
    pub awaited: usize,
    /// No helper has replied: this node may be cut off itself.
    pub is_cut_off: bool,
}

/// The membership protocol of one node, as a state machine.
///
/// No method blocks or touches a socket, thread, lock or clock. The driver calls
/// [`tick`](Membership::tick) at the time that [`wake_at`](Membership::wake_at) returns, makes
/// the calls that it gets, and reports each outcome by [`reply`](Membership::reply). After every
/// method that takes `&mut self` it takes the [`events`](Membership::events) and reads
/// `wake_at` again.
#[derive(Debug, Clone)]
pub struct Membership {
    me: Location,
    network: Arc<str>,
    config: Config,
    rng: Rng,
    now: Now,
    table: MemberTable,
    /// Live members and those in grace; this node included until it leaves.
    ring: BTreeSet<Location>,
    contacts: BTreeMap<Location, Contact>,
    /// Locations whose records have changed recently, the newest last. An exchange has their
    /// current records.
    rumors: Vec<Location>,
    /// This node has withdrawn a record of its own that was too far ahead of the network's time.
    was_ahead: bool,
    /// How slow this node seems itself; 0 is healthy (see `failure_detector`).
    local_health: u32,
    /// The calls in flight. Tokens increase with time.
    calls: BTreeMap<Token, Call>,
    last_token: u64,
    /// Calls that the driver gets at the end of the current input.
    outbox: Vec<Action>,
    /// When each SUSPECT member became SUSPECT here.
    suspect_since: BTreeMap<Location, Duration>,
    /// When a SUSPECT member becomes DOWN, a DOWN one in grace leaves the ring, and the record of
    /// one that is gone is dropped.
    timers: Timers,
    /// Running indirect probes, by target.
    indirect_probes: BTreeMap<Location, IndirectProbe>,
    /// Members that do not reply to this node while a helper reaches them, each with that helper.
    cut_links: BTreeMap<Location, Location>,
    /// Members that are DOWN and may be running, each with the time since when: there is no proof
    /// that their processes have ended (see `failure_detector`).
    out_of_reach: BTreeMap<Location, Duration>,
    /// The last incarnations of members that were declared gone, and until when gossip leaves them out.
    declared_gone: BTreeMap<Location, (i64, Duration)>,
    /// They are not forgotten without proof.
    keeps_out_of_reach: bool,
    /// Members that the layer above reported as unreachable: their suspect timeouts are short.
    urgent: BTreeSet<Location>,
    /// When locations are probed outside the schedule.
    probe_queue: Timers,
    /// Locations known from `join`, `add` or `get_all` only, with the number of failed calls.
    candidates: BTreeMap<Location, u32>,
    /// Legacy nodes whose last list had this node.
    listed_by: BTreeSet<Location>,
    /// The configured peers, each with the location that the node there uses for itself, if it is
    /// another one. A peer is called for as long as this node runs, while it is not live.
    seeds: BTreeMap<Location, Option<Location>>,
    /// Members that are still to be probed in this round.
    probe_round: Vec<Location>,
    /// Was the last scheduled probe one of the round, not of the successor?
    probed_round_robin: bool,
    /// The next gossip round; None while the node is cold.
    gossip_at: Option<Duration>,
    /// Gossip exchanges in a row from which neither side learned.
    useless_exchanges: u32,
    probe_at: Duration,
    reconnect_at: Duration,
    /// When this node last started a push-pull because of different digests.
    last_push_pull: Option<Duration>,
    /// The end of the last pause of this process, or its start.
    running_since: Duration,
    leaving_since: Option<Duration>,
    /// Events that the driver has not taken yet.
    pending_events: Vec<Event>,
    /// A member has left since the driver asked.
    has_new_leaver: bool,
    /// Until when no rejected gossip of a sender is reported.
    reported: Timers,
}

impl Membership {
    /// The node `me` of `network`, which knows only itself and `seeds`. Its own location among
    /// the seeds is ignored. Nodes should have different `random_seed`s; equal seeds, times and
    /// inputs give equal decisions.
    pub fn new(
        me: Location,
        network: Arc<str>,
        seeds: Vec<Location>,
        config: Config,
        now: Now,
        random_seed: u64,
    ) -> Membership {
        let generation = now.unix_millis.max(0);
        let tags = config.tags.clone();
        let mut rng = Rng::new(random_seed);
        // Nodes that start at the same time must not probe at the same time.
        let probe_at = now.monotonic + config::PROBE_INTERVAL.mul_f64(rng.fraction() / 2.0);
        let mut membership = Membership {
            me: me.clone(),
            network,
            config,
            rng,
            now,
            table: MemberTable::default(),
            ring: BTreeSet::new(),
            contacts: BTreeMap::new(),
            rumors: Vec::new(),
            was_ahead: false,
            local_health: 0,
            calls: BTreeMap::new(),
            last_token: 0,
            outbox: Vec::new(),
            suspect_since: BTreeMap::new(),
            timers: Timers::default(),
            indirect_probes: BTreeMap::new(),
            cut_links: BTreeMap::new(),
            out_of_reach: BTreeMap::new(),
            declared_gone: BTreeMap::new(),
            keeps_out_of_reach: false,
            urgent: BTreeSet::new(),
            probe_queue: Timers::default(),
            candidates: BTreeMap::new(),
            listed_by: BTreeSet::new(),
            seeds: seeds.into_iter().map(|seed| (seed, None)).collect(),
            probe_round: Vec::new(),
            probed_round_robin: true,
            gossip_at: None,
            useless_exchanges: 0,
            probe_at,
            reconnect_at: now.monotonic,
            last_push_pull: None,
            running_since: now.monotonic,
            leaving_since: None,
            pending_events: Vec::new(),
            has_new_leaver: false,
            reported: Timers::default(),
        };
        membership.apply(Member {
            location: me,
            incarnation: generation,
            status: Status::Alive,
            generation,
            tags,
        });
        membership
    }

    /// This node's own record.
    pub fn own_record(&self) -> Member {
        let own = self.table.get(&self.me);
        own.expect("a node's own record is never dropped").clone()
    }

    /// Is no other member on the ring?
    fn is_alone(&self) -> bool {
        self.ring.iter().all(|member| *member == self.me)
    }
}
