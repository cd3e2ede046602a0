//! Defines `Membership`, the protocol state of one node, and its constructor.
//!
//! The other methods are grouped by subject in the files under `core/`. The driver uses the methods in
//! `inputs` and `queries`. The documentation of the `membership` module lists all files.

mod apply;
mod calls;
mod failure_detector;
mod inputs;
mod legacy;
mod local_health;
pub(super) mod merge;
mod queries;
mod reports;
mod schedule;
mod timers;
mod withdrawal;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use self::local_health::LocalHealth;
use self::timers::Timers;
use super::action::{Action, Call, Failure, Token};
use super::config::{self, Config};
use super::event::Event;
use super::member::{Member, Status};
use super::table::MemberTable;
use crate::base::location::Location;
use crate::base::rng::Rng;

/// The time of an input, as a monotonic time and as a cluster time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// The time since an arbitrary fixed start. It never goes back, and is used to measure all
    /// intervals.
    pub monotonic: Duration,
    /// The cluster time in milliseconds. It is only used for incarnations, and may be set forward or
    /// back.
    pub unix_millis: i64,
}

/// Describes the last message that was received from a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Contact {
    /// The member's digest in that message, or `None` for a legacy node.
    pub digest: Option<u64>,
    /// When it arrived, by this node's monotonic clock.
    pub at: Duration,
}

/// The state of an indirect probe, in which helpers try to reach a member after a direct call has
/// failed.
#[derive(Debug, Clone)]
struct IndirectProbe {
    /// How the call failed.
    pub failure: Failure,
    /// When the failed call was made.
    pub called_at: Duration,
    /// When the helpers were asked.
    pub started_at: Duration,
    /// The member's incarnation when the probe started. A change means that the member has refuted a
    /// suspicion.
    pub incarnation: i64,
    /// Helpers that have not replied yet.
    pub awaited: usize,
    /// True while no helper in service has replied, which suggests that this node itself is cut off.
    pub is_cut_off: bool,
}

/// The membership protocol of one node, as a state machine.
///
/// No method blocks or uses a socket, thread, lock or clock. The driver calls
/// [`tick`](Membership::tick) at the time that [`wake_at`](Membership::wake_at) returns, makes the
/// calls that the tick asks for, and reports each outcome with [`reply`](Membership::reply). After
/// every method that takes `&mut self`, the driver takes the [`events`](Membership::events) and reads
/// `wake_at` again.
#[derive(Debug, Clone)]
pub struct Membership {
    me: Location,
    network: Arc<str>,
    config: Config,
    rng: Rng,
    now: Now,
    table: MemberTable,
    /// The live members and the members in their grace period. Includes this node until it leaves.
    ring: BTreeSet<Location>,
    contacts: BTreeMap<Location, Contact>,
    /// The locations whose records have changed recently, newest last. Every exchange includes their
    /// current records.
    rumors: Vec<Location>,
    /// True if this node has withdrawn its own record because it was too far ahead of the cluster time.
    was_ahead: bool,
    local_health: LocalHealth,
    /// The calls in flight. Tokens increase with time.
    calls: BTreeMap<Token, Call>,
    last_token: u64,
    /// Calls that the driver gets at the end of the current input.
    outbox: Vec<Action>,
    /// When each SUSPECT member became SUSPECT here.
    suspect_since: BTreeMap<Location, Duration>,
    /// Each member's next deadline: when a SUSPECT member becomes DOWN, when a grace period ends, or
    /// when a tombstone is dropped.
    timers: Timers,
    /// Running indirect probes, by target.
    indirect_probes: BTreeMap<Location, IndirectProbe>,
    /// The members whose hosts accepted the connection of the latest failed call.
    accepting: BTreeSet<Location>,
    /// The members that have replied to a helper but not to this node, each with that helper and the time
    /// at which the link counts as cut.
    doubted_links: BTreeMap<Location, (Location, Duration)>,
    /// Maps each member that this node cannot reach directly to a helper that can reach it.
    cut_links: BTreeMap<Location, Location>,
    /// The DOWN members that are not proven to have exited (see `failure_detector`), each with the time
    /// at which it became DOWN.
    out_of_reach: BTreeMap<Location, Duration>,
    /// The DOWN members that have taken themselves out of service, each with its fault. This node may be
    /// one of them (see `withdrawal`).
    faults: BTreeMap<Location, String>,
    /// The peer that answered this node's latest successful exchange, and when that call was made.
    last_answer: Option<(Location, Duration)>,
    /// The duration of the fastest exchange with each member since its process is last known to have exited. A new
    /// generation does not reset it, because a slow member gets one each time it is declared down.
    fastest_exchanges: BTreeMap<Location, Duration>,
    /// For each member that was declared gone, its last incarnation and the time until which gossip
    /// about it is ignored.
    declared_gone: BTreeMap<Location, (i64, Duration)>,
    /// True if members that are out of reach must be remembered until there is proof that they have
    /// exited.
    keeps_out_of_reach: bool,
    /// The members that the service has reported as unreachable. They get shorter suspect timeouts.
    urgent: BTreeSet<Location>,
    /// The members that have left, and that the helpers could not reach, each with the failure of its last probe.
    unreachable_leavers: BTreeMap<Location, Failure>,
    /// The probes that are queued outside the regular schedule, with their due times.
    probe_queue: Timers,
    /// Locations known from `join`, `add` or `get_all` only, with the number of failed calls.
    candidates: BTreeMap<Location, u32>,
    /// The legacy nodes whose latest member list included this node.
    listed_by: BTreeSet<Location>,
    /// The configured peers. If a peer advertises a different location, that location is stored as the
    /// value. This node keeps calling a seed whenever the seed is not a live member.
    seeds: BTreeMap<Location, Option<Location>>,
    /// Members that are still to be probed in this round.
    probe_round: Vec<Location>,
    /// True if the last scheduled probe went to a member of the round, and false if it went to the
    /// successor.
    probed_round_robin: bool,
    /// The next gossip round; None while the node is cold.
    gossip_at: Option<Duration>,
    /// Gossip exchanges in a row from which neither side learned.
    useless_exchanges: u32,
    probe_at: Duration,
    reconnect_at: Duration,
    /// When this node last started a push-pull because of different digests.
    last_push_pull: Option<Duration>,
    /// The time at which this process started or last resumed after a pause.
    running_since: Duration,
    /// How long the last pause lasted.
    last_pause: Duration,
    leaving_since: Option<Duration>,
    /// Events that the driver has not taken yet.
    pending_events: Vec<Event>,
    /// True if something that the service must know has changed without an event (see `take_quiet_change`).
    has_quiet_change: bool,
    /// For each sender, the time until which further rejected gossip is not reported.
    reported: Timers,
}

impl Membership {
    /// Creates the state of node `me` in the cluster named `network`. The node initially knows only
    /// itself and `seeds`, and ignores its own location among the seeds. Each node should get a
    /// different `random_seed`. The same random seed, times and inputs always lead to the same
    /// decisions.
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
            local_health: LocalHealth::default(),
            calls: BTreeMap::new(),
            last_token: 0,
            outbox: Vec::new(),
            suspect_since: BTreeMap::new(),
            timers: Timers::default(),
            indirect_probes: BTreeMap::new(),
            accepting: BTreeSet::new(),
            doubted_links: BTreeMap::new(),
            cut_links: BTreeMap::new(),
            out_of_reach: BTreeMap::new(),
            faults: BTreeMap::new(),
            last_answer: None,
            fastest_exchanges: BTreeMap::new(),
            declared_gone: BTreeMap::new(),
            keeps_out_of_reach: false,
            urgent: BTreeSet::new(),
            unreachable_leavers: BTreeMap::new(),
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
            last_pause: Duration::ZERO,
            leaving_since: None,
            pending_events: Vec::new(),
            has_quiet_change: false,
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

    /// Returns this node's own record.
    pub fn own_record(&self) -> Member {
        let own = self.table.get(&self.me);
        own.expect("a node's own record is never dropped").clone()
    }

    /// Returns true if no other member is on the ring.
    fn is_alone(&self) -> bool {
        self.ring.iter().all(|member| *member == self.me)
    }
}
