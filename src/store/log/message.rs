//! The messages between the leader and the other members.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::store::local::{Frame, Identity, Index};

/// Identifies one run of a node. It is drawn at random.
pub(crate) type Process = u64;

/// A member's position in the configuration. The leader has the first seat.
pub(crate) type Seat = usize;

/// Numbers the requests of one origin, from 1 on.
pub(crate) type Sequence = u64;

/// An encoded request, which the log does not look into.
pub(crate) type Body = Arc<ByteBuf>;

/// Says who understands the body of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Language {
    Keys,
    Redis,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Request {
    pub sequence: Sequence,
    pub language: Language,
    pub body: Body,
    /// False if the origin gives the request up after a while.
    pub is_lasting: bool,
}

/// The reply to a request, or the reason why the leader has not run it.
pub(crate) type Reply = Result<ByteBuf, String>;

/// What a frame has for one member alone.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Mail {
    /// For the member's Redis port. They are delivered before the replies.
    pub messages: Vec<ByteBuf>,
    pub replies: Vec<(Sequence, Reply)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Slice {
    pub frame: Arc<Frame>,
    pub mail: Mail,
}

/// What a starting node has on its disk.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Report {
    /// None if the node has never been a member.
    pub identity: Option<Identity>,
    pub last: Index,
    /// The last frame that the node knows to be committed.
    pub committed: Index,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Message {
    /// Asks the first member to begin an epoch.
    Report(Report),
    /// Begins an epoch. The member commits its frames up to the cut, drops the others, and answers with `Stored`.
    Start {
        identity: Identity,
        cut: Index,
    },
    /// Tells a node that has restarted that the epoch has begun without it.
    TooLate,
    /// `previous` is the last earlier request that the origin still waits for, or 0.
    Requests {
        previous: Sequence,
        requests: Vec<Request>,
    },
    Append(Arc<Slice>),
    /// The sender has stored all frames up to this one.
    Stored(Index),
    /// All members have stored the frames up to this one.
    Committed(Index),
    /// Shows that the link works.
    Heartbeat,
}
