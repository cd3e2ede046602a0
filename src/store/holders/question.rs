//! What one node asks a holder, and the answers.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::protocol::large::{ChunkRequest, ContentId};
use crate::protocol::ranges::Ranges;
use crate::protocol::versions::{Entry, Value};
use crate::store::consensus::configuration::ConfigurationId;
use crate::store::consensus::layout::{Identity, Index};
use crate::store::local::Checkpoint;
use crate::store::table::Count;

#[derive(Serialize, Deserialize)]
pub(crate) struct Question {
    pub epoch: (Identity, ConfigurationId),
    /// The holder answers once it has applied this frame.
    pub after: Index,
    pub topic: Topic,
}

/// Each topic has the [`Answer`] of the same name, unless it says otherwise.
#[derive(Serialize, Deserialize)]
pub(crate) enum Topic {
    /// The entries of the first of these keys, as many as fit into a message.
    Entries(Vec<ByteBuf>),
    /// The digests of the buckets from `first` up to `end`, or of the first of them.
    Digests {
        ranges: Ranges,
        first: usize,
        end: usize,
    },
    /// A page of the rows of these ranges, from the start or from where the last page has ended.
    Rows {
        ranges: Ranges,
        from: Option<Place>,
    },
    /// The end of a sealed log, with its effects on these ranges.
    Tail(Ranges),
    /// A run of records of a large value that an earlier answer has named. The answer is [`Answer::Bytes`].
    Piece(ContentId, usize),
    /// A chunk of such a value, with the same answer.
    Chunk(ContentId, ChunkRequest),
    Keys(Ranges, Listing),
    /// The numbers of keys in these ranges, or else of those for which the holder is the first replica.
    Counts(Option<Ranges>),
    /// For each key, the time since the holder has last read it, if it has.
    IdleTimes(Vec<ByteBuf>),
}

/// A stripe, and the key after which a page begins in it.
pub(crate) type Place = (usize, Option<ByteBuf>);

/// Asks for up to `limit` keys with a prefix, beginning with `first`.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Listing {
    pub prefix: ByteBuf,
    pub first: ByteBuf,
    /// The point of `first` for the order of the ring, or None for the order of the bytes.
    pub point: Option<u32>,
    pub limit: usize,
}

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct KeyPage {
    /// Each key with its expiry.
    pub keys: Vec<(ByteBuf, Option<i64>)>,
    /// The first key that the page does not cover.
    pub next: Option<ByteBuf>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Answer {
    Entries(Vec<Option<Shipped>>),
    Digests {
        end: usize,
        buckets: Vec<(usize, u64)>,
    },
    /// No row has an effect of a frame after `until`.
    Rows {
        rows: Vec<(ByteBuf, Shipped)>,
        next: Option<Place>,
        until: Index,
    },
    Tail(Checkpoint),
    Bytes(ByteBuf),
    Keys(KeyPage),
    Counts(Vec<Count>),
    IdleTimes(Vec<Option<Duration>>),
}

/// An entry that has a value. Of a large value it has only the link.
#[derive(Serialize, Deserialize)]
pub(crate) struct Shipped {
    pub version: i64,
    pub value: ByteBuf,
    pub expires_at: Option<i64>,
}

impl Shipped {
    pub fn into_entry(self, key: &[u8]) -> Entry {
        let value = Some(Value::of(key, &self.value).until(self.expires_at));
        let version = self.version;
        Entry { version, value }
    }
}
