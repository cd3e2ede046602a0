//! The native requests on their way to the leader, and their replies.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_bytes::{ByteBuf, Bytes};

use super::receipts::Attempt;
use crate::base::encoding::encode;
use crate::protocol::features::Feature;
use crate::protocol::placement::KeyBytes;
use crate::protocol::versions::{Entry, Value};
use crate::store::log::Body;

#[derive(Serialize, Deserialize)]
pub(super) enum Request<'a> {
    /// The reply is a [`Written`] for each write.
    Write(#[serde(borrow)] Vec<Write<'a>>),
    /// The reply is an error, or the position of a comparison that does not hold, if there is one.
    Transaction(Vec<Comparison<'a>>, Vec<Write<'a>>, Option<Attempt>),
    /// The reply is an error, or a [`Fetched`] for each of the first keys.
    Fetch(Vec<&'a Bytes>, usize),
    /// Deletes the values of these keys if they have expired. The reply is empty.
    Expire(Vec<ByteBuf>),
    /// Deletes the keys that still have these versions. The reply is their number.
    Evict(Vec<(ByteBuf, i64)>),
    /// Asks for the names of all changed keys. The reply is empty, as is the next.
    Names,
    Snapshot(i64),
    /// Names keys, which the leader then compares with their legacy owners. The reply is a [`Compared`].
    Compare(Vec<ByteBuf>),
    /// Puts a value that may be a legacy node's old one, unless ours is newer. The third field is the time at
    /// which the key moved away from that node, or None if the node still owns it. The reply is an error or nothing.
    Handover(&'a Bytes, &'a Bytes, Option<i64>),
}

#[derive(Serialize, Deserialize)]
pub(super) struct Compared {
    /// The number of keys that their legacy owners have not confirmed.
    pub owed: usize,
    /// True if some key has differed.
    pub has_sent: bool,
}

impl Request<'_> {
    pub fn body(&self) -> Body {
        Arc::new(encode(self).into())
    }

    /// Returns the keys that the request reads.
    pub fn keys(&self) -> Vec<KeyBytes> {
        let (mut keys, mut attempts) = (Vec::new(), Vec::new());
        if let Request::Write(writes) | Request::Transaction(_, writes, _) = self {
            keys.extend(writes.iter().map(|write| write.key.into()));
            attempts.extend(writes.iter().filter_map(|write| write.attempt));
        }
        match self {
            Request::Write(_) | Request::Names | Request::Snapshot(_) => (),
            Request::Evict(named) => keys.extend(named.iter().map(|(key, _)| key[..].into())),
            Request::Transaction(comparisons, _, attempt) => {
                keys.extend(comparisons.iter().map(|it| it.key.into()));
                attempts.extend(attempt);
            }
            Request::Fetch(named, _) => keys.extend(named.iter().map(|key| key[..].into())),
            Request::Handover(key, ..) => keys.push(key[..].into()),
            Request::Expire(named) | Request::Compare(named) => {
                keys.extend(named.iter().map(|key| key[..].into()))
            }
        }
        attempts.dedup_by_key(|attempt| attempt.group());
        keys.extend(attempts.iter().map(Attempt::receipt_key));
        keys
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Write<'a> {
    #[serde(with = "serde_bytes")]
    pub key: &'a [u8],
    pub change: Change<'a>,
    /// The version that the key must have. 0 means that it must have no value.
    pub if_version: Option<i64>,
    /// The milliseconds after which the value expires, unless the change keeps an expiry.
    pub ttl: Option<i64>,
    /// Set if the client may send the write again.
    pub attempt: Option<Attempt>,
}

impl<'a> Write<'a> {
    pub fn plain(key: &'a [u8], change: Change<'a>) -> Write<'a> {
        Write {
            key,
            change,
            if_version: None,
            ttl: None,
            attempt: None,
        }
    }

    /// Returns what the write needs, if legacy nodes lack that.
    pub(super) fn feature(&self) -> Option<Feature> {
        match self.change {
            _ if self.if_version.is_some() => Some(Feature::Conditions),
            Change::Put(_) if self.ttl.is_some() => Some(Feature::Expiry),
            Change::Put(_) | Change::Delete => None,
            Change::PutLarge(..) => Some(Feature::LargeValues),
            Change::Increment(_) | Change::Touch | Change::KeepTtl(_) => Some(Feature::Updates),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Change<'a> {
    Put(#[serde(with = "serde_bytes")] &'a [u8]),
    Delete,
    /// Adds to the number in the value, and keeps the expiry.
    Increment(i64),
    /// Keeps the value, and replaces the expiry.
    Touch,
    /// Replaces the value, and keeps the expiry.
    KeepTtl(#[serde(with = "serde_bytes")] &'a [u8]),
    /// Puts a large value, given its link and all its records.
    PutLarge(
        #[serde(with = "serde_bytes")] &'a [u8],
        #[serde(with = "serde_bytes")] &'a [u8],
    ),
}

impl Change<'_> {
    pub(super) fn value(&self) -> Option<&[u8]> {
        match self {
            Change::Put(value) | Change::KeepTtl(value) => Some(value),
            Change::Delete | Change::Increment(_) | Change::Touch | Change::PutLarge(..) => None,
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Comparison<'a> {
    #[serde(with = "serde_bytes")]
    pub key: &'a [u8],
    pub expected: Expected<'a>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Expected<'a> {
    /// The key must have this version, or no value if it is 0.
    Version(i64),
    Value(#[serde(with = "serde_bytes")] &'a [u8]),
}

/// The version, the value and the expiry of a key that has a value.
#[derive(Serialize, Deserialize)]
pub(super) struct Fetched(Option<(i64, ByteBuf, Option<i64>)>);

impl Fetched {
    pub fn of(entry: Option<Entry>) -> Fetched {
        let parts = |Entry { version, value }| {
            let value: Value = value?;
            Some((version, value.to_vec().into(), value.expires_at()))
        };
        Fetched(entry.and_then(parts))
    }

    pub fn into_entry(self) -> Option<Entry> {
        let (version, value, expires_at) = self.0?;
        let value = Some(Value::from(value.into_vec()).until(expires_at));
        Some(Entry { version, value })
    }
}
