//! The intervals, timeouts and limits of the membership protocol, with the reasons for their values.
//!
//! All nodes of a cluster should use the same values. Nodes with different values still converge, at
//! the pace of the slowest node.

use std::time::Duration;

use super::tags::Tags;

/// The interval in which a cold node probes two members: its successor in sorted order, and the next
/// member of a shuffled list.
///
/// Probing the successor bounds the time to detect a crash in a cluster of any size. The shuffled list
/// covers members whose predecessor is also down. At this interval, two requests and two replies of
/// about 100 bytes each stay below 500 bytes per second. If the successor is a legacy node, the next
/// member that is not a legacy node is probed as well.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between two gossip rounds of a hot node.
pub const GOSSIP_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum of the random delay before a node that has become hot starts to gossip. The delay is
/// short because a rumor needs several hops. It is not zero, so that rumors which arrive together are
/// sent together.
pub const MAX_GOSSIP_DELAY: Duration = Duration::from_millis(20);

/// The number of random members that a hot node exchanges rumors with in each round.
pub const GOSSIP_FANOUT: usize = 2;

/// A node becomes cold after this many consecutive gossip exchanges from which neither side learned
/// anything ("feedback with a counter", Demers et al., 1987). With a lower value, more nodes would
/// depend on the slower anti-entropy. With a higher value, the two rumors about a crash would cost more
/// than ten calls per node.
pub const MAX_USELESS_EXCHANGES: u32 = 3;

/// The maximum number of rumors in one exchange, which amounts to about 15 kB. Anti-entropy spreads the
/// rest.
pub const MAX_RUMORS: usize = 256;

/// The minimum interval between two push-pulls that a node starts. While many records are changing,
/// digests differ all the time, and without this limit every exchange would send all records.
pub const PUSH_PULL_INTERVAL: Duration = Duration::from_secs(1);

/// The interval in which a node calls one seed that is off the ring, and possibly DOWN members. These
/// calls merge the cluster again after a network partition has healed.
pub const RECONNECT_INTERVAL: Duration = Duration::from_secs(2);

/// Replaces [`RECONNECT_INTERVAL`] while a node knows no other live member. It is short because a seed
/// may be starting, and the node has no other calls to make.
pub const JOIN_RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// How long the driver waits for a reply before it reports [`NoReply`](super::Failure::NoReply).
pub const CALL_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a member that received `ping_req` waits for the target's reply. It is shorter than
/// [`CALL_TIMEOUT`], so that a negative answer still reaches the caller in time.
pub const PING_REQ_TIMEOUT: Duration = Duration::from_millis(400);
const _: () = assert!(PING_REQ_TIMEOUT.as_millis() < CALL_TIMEOUT.as_millis());

/// The number of members that are sent `ping_req` before a member is suspected (the parameter k of
/// SWIM).
pub const PING_REQ_FANOUT: usize = 3;

/// Other members call a node at least once in this time, and answer at least one of its calls.
pub(crate) const ONE_WAY_TIME: Duration = Duration::from_millis(1_500);
const _: () = assert!(ONE_WAY_TIME.as_millis() > PROBE_INTERVAL.as_millis());

/// A node that has not heard from another member for this long is isolated. It may soon be declared down, so it stops
/// serving. The other members must take longer than this to declare the node down, or it could answer reads after
/// it has been replaced. The exception is a member that refuses connections and shows a sign of an exit.
pub(crate) const ISOLATED_AFTER: Duration = Duration::from_secs(2);
const _: () = assert!(ISOLATED_AFTER.as_millis() > PROBE_INTERVAL.as_millis());

/// The time from SUSPECT to DOWN if the connection was refused, and the process has probably exited. It leaves time
/// for a restart.
pub const REFUSED_SUSPECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Replaces [`REFUSED_SUSPECT_TIMEOUT`] if the service has reported the member as unreachable. The whole detection
/// then takes about 200 ms.
pub const URGENT_REFUSED_SUSPECT_TIMEOUT: Duration = Duration::from_millis(150);

/// The time from SUSPECT to DOWN if the connection was refused, but nothing else shows that the process has exited.
/// A firewall may block the calls to the member. In this time the member either calls another node, learns of the
/// suspicion and refutes it, or it is isolated and stops serving.
pub(crate) const REJECTED_SUSPECT_TIMEOUT: Duration = ISOLATED_AFTER;

/// The time from SUSPECT to DOWN if there was no reply. It is longer than the pauses of a process on a
/// busy machine, and is multiplied by this node's patience.
pub const SUSPECT_TIMEOUT: Duration = Duration::from_secs(4);

/// Replaces [`SUSPECT_TIMEOUT`] if the service has reported the member as unreachable.
///
/// The whole detection takes less than 5 s: 1.5 s until the first call fails, 1 s for the direct and
/// indirect probes, and then this timeout. A node that has lost contact is isolated by then, so it is never
/// replaced while it is still serving.
pub const URGENT_SUSPECT_TIMEOUT: Duration = Duration::from_secs(2);
const _: () = assert!(URGENT_SUSPECT_TIMEOUT.as_millis() >= ISOLATED_AFTER.as_millis());

/// The largest factor by which a node that seems slow itself lengthens its timeouts. A suspect then gets 16 s. If the
/// cause is this node's own link, the others take it out of service in that time. It would otherwise go on without
/// them.
pub(crate) const MAX_PATIENCE: u32 = 4;

/// How long a late reply counts towards the local health. A node probes several members in this time.
pub(crate) const LATE_MEMORY: Duration = Duration::from_secs(5);

/// The shortest time that a member gets to reply directly after it has replied to a helper.
pub(crate) const SECOND_CHANCE: Duration = Duration::from_millis(100);

/// Replaces [`SECOND_CHANCE`] if the member's host still accepts connections. The kernel does that even for a
/// process that gets no processor time, so the link is probably intact.
pub(crate) const BUSY_CHANCE: Duration = Duration::from_secs(5);

/// The average number of nodes that tell a suspect about the suspicion. It is high enough that at least
/// one of them is likely to get through.
pub const SUSPECT_NOTIFIERS: f64 = 8.0;

/// How late a tick must be for the process to count as paused. It equals [`CALL_TIMEOUT`], because
/// after such a pause calls time out through no fault of the peers.
pub const PAUSE_THRESHOLD: Duration = CALL_TIMEOUT;

/// How long the tombstone of a LEFT member is kept, so that late rumors are recognized as stale.
pub const LEFT_RETENTION: Duration = Duration::from_hours(1);

/// The minimum time for which a leaving node keeps replying. It equals [`CALL_TIMEOUT`], so that calls
/// from nodes that did not know about the leave yet still get a reply.
pub const LEAVE_LINGER: Duration = CALL_TIMEOUT;

/// The maximum number of calls in flight. It is enough to gossip at full speed while half of the calls
/// time out.
pub const MAX_CALLS: usize = 16;

/// The time after which the state machine drops a call whose outcome the driver has not reported.
pub const CALL_LIFETIME: Duration = Duration::from_secs(10);

/// How often a candidate is called before it is recorded as DOWN. A candidate is a location that is
/// only known from `join`, `add` or `get_all`. The calls are at most one [`RECONNECT_INTERVAL`] apart.
pub const MAX_ATTEMPTS: u32 = 5;

/// The maximum number of locations that wait for a probe outside the regular schedule.
pub const MAX_QUEUED_PROBES: usize = 64;

/// How far an incarnation may be ahead of this node's time. The limit is generous because the wall clocks
/// of hosts can be hours apart.
pub const MAX_CLOCK_SKEW: Duration = Duration::from_hours(24);

/// The minimum interval between two events about rejected gossip from the same sender.
pub const REPORT_INTERVAL: Duration = Duration::from_mins(1);

/// A node's tags, and the protocol parameters that tests need to vary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// How long a member stays on the ring after it has changed directly from ALIVE to DOWN at this
    /// node. The default is 4 s. When a network partition heals, each side has the other side's members
    /// marked DOWN, and they need this time to refute.
    pub grace: Duration,
    /// How long the tombstone of a DOWN member is kept and its location is called. The default is 24
    /// hours.
    pub down_retention: Duration,
    /// The maximum number of live members. Further members are rejected. The default is 5,000, because
    /// all records including tombstones must fit into one gossip message
    /// ([`MAX_RECORDS`](super::gossip::MAX_RECORDS)).
    pub max_live: usize,
    /// The maximum number of DOWN and LEFT records. The oldest are dropped first. The default is 4,000.
    pub max_tombstones: usize,
    /// The labels that the operator gives this node.
    pub tags: Tags,
}

impl Default for Config {
    fn default() -> Config {
        Config {
            grace: Duration::from_secs(4),
            down_retention: Duration::from_hours(24),
            max_live: 5_000,
            max_tombstones: 4_000,
            tags: Tags::default(),
        }
    }
}
