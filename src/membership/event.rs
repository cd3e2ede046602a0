//! Events: changes of the ring, and what the driver logs.

use std::sync::Arc;
use std::time::Duration;

use super::tags::Tags;
use crate::location::Location;

/// What has happened to a member, or was noticed about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The member. May be this node.
    pub location: Location,
    /// What has happened.
    pub kind: EventKind,
    /// The member's tags.
    pub tags: Tags,
}

impl Event {
    /// Has the ring changed, or a member of it restarted?
    pub fn is_ring_change(&self) -> bool {
        use EventKind::{Added, Down, Left, Restarted};
        matches!(self.kind, Added | Down | Left | Restarted)
    }
}

/// What has happened to a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventKind {
    /// It was added to the ring.
    Added,
    /// It was removed from the ring: it could not be reached.
    Down,
    /// It was removed from the ring: it announced that it leaves.
    Left,
    /// It has a new generation: its process has restarted and lost its memory, or it was declared
    /// down and has missed what others did since.
    Restarted,
    /// It has other tags than the process there before it.
    TagsChanged,
    /// This node received a false record about itself and refuted it with this new incarnation.
    Refuted(i64),
    /// This node suspects the member itself: a call failed, and so did the indirect probe.
    Suspected,
    /// Others suspect it.
    SuspectedByOthers,
    /// It has refuted a suspicion.
    RefutedByMember,
    /// It does not reply to this node, but to this other one.
    LinkCut(Location),
    /// It replies to this node again.
    LinkRestored,
    /// It is DOWN, and there is proof that its process has ended.
    Exited,
    /// An operator declared the DOWN member gone for good.
    DeclaredGone,
    /// It turned out to be a legacy node.
    LegacyPeer,
    /// The node there belongs to this other network.
    ForeignNetwork(Arc<str>),
    /// A part of its gossip was rejected.
    GossipRejected(RejectReason),
    /// This process was paused for this time. Calls that timed out during it were ignored.
    ProcessPaused(Duration),
}

/// Why a part of a gossip was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RejectReason {
    /// This number of records had no location, no status, or an impossible incarnation.
    #[error("{0} member records are malformed")]
    Unreadable(usize),
    /// An incarnation is too far ahead of this node's clock: one of the two clocks is wrong.
    #[error(
        "a member record has a timestamp (incarnation) far in the future: check the clocks of \
     this node and of the sender"
    )]
    ClockSkew,
    /// The table has its maximum of live members.
    #[error("this node already knows the maximum number of live members")]
    TableFull,
}
