//! Membership events, which are ring changes and notices for the log.

use std::sync::Arc;
use std::time::Duration;

use super::tags::Tags;
use crate::base::location::Location;

/// Something that has happened to a member, or that this node has noticed about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The member that the event is about, which may be this node.
    pub location: Location,
    /// What has happened.
    pub kind: EventKind,
    /// The member's tags.
    pub tags: Tags,
}

impl Event {
    /// Returns true if a member was added to the ring, was removed from it, or has restarted.
    pub fn is_ring_change(&self) -> bool {
        use EventKind::{Added, Down, Left, Restarted};
        matches!(self.kind, Added | Down | Left | Restarted)
    }
}

/// What has happened to a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventKind {
    /// The member was added to the ring.
    Added,
    /// The member was removed from the ring because it could not be reached.
    Down,
    /// The member was removed from the ring because it announced that it is leaving.
    Left,
    /// The member has a new generation. Either its process has restarted and lost its memory, or it was
    /// declared down and has missed what the other members did in the meantime.
    Restarted,
    /// The member's tags differ from the tags of the previous process at the same location.
    TagsChanged,
    /// This node received a false record about itself and refuted it with this new incarnation.
    Refuted(i64),
    /// This node suspects the member, because both a direct call and the indirect probe failed.
    Suspected,
    /// Another node suspects the member.
    SuspectedByOthers,
    /// The member has refuted a suspicion.
    RefutedByMember,
    /// The member does not reply to this node, but does reply to the given helper.
    LinkCut(Location),
    /// The member replies directly to this node again.
    LinkRestored,
    /// The member is DOWN, and there is proof that its process has exited.
    Exited,
    /// An operator declared the DOWN member gone for good.
    DeclaredGone,
    /// The member turned out to be a legacy node.
    LegacyPeer,
    /// The node at this location belongs to another cluster, whose name is given.
    ForeignNetwork(Arc<str>),
    /// Part of the gossip that the member sent was rejected.
    GossipRejected(RejectReason),
    /// This process was paused for the given time. Calls that timed out during the pause were ignored.
    ProcessPaused(Duration),
}

/// The reason why part of a gossip message was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RejectReason {
    /// The given number of records were malformed, for example because they had no location, no status,
    /// or an impossible incarnation.
    #[error("{0} member records are malformed")]
    Unreadable(usize),
    /// An incarnation is too far ahead of this node's clock, so either this node's or the sender's
    /// clock is wrong.
    #[error(
        "a member record has a timestamp (incarnation) far in the future: check the clocks of \
     this node and of the sender"
    )]
    ClockSkew,
    /// The member table already holds the maximum number of live members.
    #[error("this node already knows the maximum number of live members")]
    TableFull,
}
