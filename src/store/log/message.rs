//! The messages between the leader and the other members. A link lasts for one epoch at most.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::store::consensus::configuration::ConfigurationId;
use crate::store::consensus::layout::{Identity, Index, Seat};
use crate::store::local::{Frame, Room};

/// Numbers the requests of one origin, from 1 on.
pub(crate) type Sequence = u64;

/// An encoded request, which the log does not look into.
pub(crate) type Body = Arc<ByteBuf>;

/// Says who understands the body of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Language {
    Keys,
    /// A native request that frees memory. It runs even while the others wait for that.
    Upkeep,
    Redis,
    /// What a Redis port wants a new leader to know. It has no reply.
    Greeting,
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
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Mail {
    /// For the member's Redis port. They are delivered before the replies.
    pub messages: Vec<ByteBuf>,
    pub replies: Vec<(Sequence, Reply)>,
    pub notes: Vec<Note>,
}

/// What a frame tells a member's store, after its effects.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Note {
    /// The frame changes this key, which is not in the slice.
    Changed(ByteBuf),
    /// The leader has read this key from its cache.
    Read(ByteBuf),
    /// The snapshot with this id begins.
    Snapshot(i64),
    /// A write has been refused that needed this much of the member's memory.
    Refused(usize),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Slice {
    pub frame: Arc<Frame>,
    pub mail: Mail,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Message {
    /// The first message on a link. The leader says nothing before it.
    Introduction {
        epoch: (Identity, ConfigurationId),
        seat: Seat,
    },
    /// The sender has applied the frames up to the cut. Its greeting runs before all requests of the epoch.
    Hello(Option<Body>),
    /// `previous` is the last earlier request that the origin still waits for, or 0.
    Requests {
        previous: Sequence,
        requests: Vec<Request>,
    },
    Append(Arc<Slice>),
    /// The sender has stored the start of the epoch, and all frames up to this one.
    Stored(Index),
    /// All members have stored the frames up to this one.
    Committed(Index),
    Room(Room),
    /// Shows that the link works.
    Heartbeat,
}
