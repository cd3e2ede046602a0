//! The calls that the membership asks the driver to make, and the outcomes that the driver reports
//! back.

use std::time::Duration;

use super::gossip::Gossip;
use crate::base::location::Location;

/// Identifies one call. The driver returns it with the outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub(super) u64);

/// One call that the driver has to make, without holding the lock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Action {
    /// Identifies the call in [`reply`](super::Membership::reply).
    pub token: Token,
    /// The node to call.
    pub peer: Location,
    /// The method and its arguments.
    pub request: Request,
}

/// The method and the arguments of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// `exchange(gossip)`. Its reply is a [`Reply::Gossip`].
    Exchange(Gossip),
    /// `ping_req(location)`. Its reply is a [`Reply::PingReq`].
    PingReq(Location),
    /// `get_all()`, for a legacy node. Its reply is a [`Reply::All`].
    GetAll,
    /// `add(location, authorities)`, for a legacy node. All members are listed as authorities, so that
    /// the legacy node does not forward the message. Reported as [`Reply::Done`].
    Add(Location, Vec<Location>),
    /// `remove(location, authorities)`, for a legacy node. It is sent and reported in the same way as
    /// `add`.
    Remove(Location, Vec<Location>),
}

/// The result of a call.
pub type Outcome = Result<Reply, Failure>;

/// The reply to a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The reply to `exchange`. The state machine checks whether it comes from the same cluster.
    Gossip(Gossip),
    /// The reply to `ping_req`, which is true if the peer could reach the location.
    PingReq(bool),
    /// The reply to `get_all`.
    All(Vec<Location>),
    /// A oneway call was sent, so there is no reply.
    Done,
}

/// How a call failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// The peer does not know the method, which means that it is a legacy node.
    UnknownMethod,
    /// The connection was refused, and there is a sign that the process has exited. This leads to the shortest
    /// suspect timeout.
    Refused,
    /// The connection was refused, but a firewall may have done that.
    Rejected,
    /// The call timed out, there is no route to the host, or the reply was unreadable. The driver
    /// reports this failure when in doubt, because it leads to the longer suspect timeout.
    NoReply,
}

/// Why a call is made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Spreads rumors. The result decides how long the node stays hot.
    Gossip,
    /// Checks whether the peer replies, or compares all records. This covers every exchange that is not
    /// gossip.
    Probe,
    /// Asks a legacy node for its list.
    ProbeLegacy,
    /// Asks the peer to probe the given member.
    PingReq(Location),
    /// Informs a legacy node of a change.
    LegacyNotify,
}

/// One call in flight.
#[derive(Debug, Clone)]
pub(super) struct Call {
    pub peer: Location,
    pub purpose: Purpose,
    pub called_at: Duration,
    /// This node's digest at the time of the call.
    pub digest: u64,
    /// True if the request contained all records of this node, so that no push-pull is needed
    /// afterwards.
    pub full: bool,
}
