//! `Member` is a node's record of one location. This file also defines which of two records wins a
//! merge.
//!
//! When two records of the same location are merged, the record with the larger (incarnation, status,
//! generation, tags) wins. Taking a maximum is commutative, associative and idempotent. Nodes that have
//! received the same records therefore have equal tables, no matter in which order, how often, or by
//! which path the records arrived.

use std::fmt;

use super::tags::Tags;
use crate::base::location::Location;
use crate::locator;

/// The state of a member. If two records have the same incarnation, the later variant wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Status {
    /// The member is running. The member sets this status itself.
    Alive,
    /// Another node could not reach the member. The member stays on the ring and has time to refute the
    /// suspicion.
    Suspect,
    /// The member did not refute a suspicion in time, and is removed from the ring.
    Down,
    /// The member has announced that it is leaving. It is off the ring, but its process may still
    /// reply.
    Left,
}

/// What a node knows about the member at one location.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The location that the record is about.
    pub location: Location,
    /// The version of the record. The member raises it when it starts and when it refutes a suspicion.
    /// The new value is the current time in milliseconds or the last known incarnation plus 1,
    /// whichever is larger.
    pub incarnation: i64,
    /// The state of the member.
    pub status: Status,
    /// The incarnation with which the process at this location became a member.
    ///
    /// A new generation means that the state of the previous generation is lost. Either the process has
    /// restarted, or it was declared down and has missed what the other members did in the meantime.
    /// Refuting a suspicion does not change the generation. It is always 0 for a legacy node, whose
    /// restarts cannot be detected reliably.
    pub generation: i64,
    /// The labels that the operator gave the member. All records of one generation have the same tags.
    /// If a sender forges a record with tags that sort higher, the member refutes it. A legacy node has
    /// no tags.
    pub tags: Tags,
}

impl Status {
    /// Returns true for ALIVE and SUSPECT. Members with these statuses are on the ring and count
    /// towards the digest.
    pub fn is_live(self) -> bool {
        self <= Status::Suspect
    }
}

impl Member {
    /// Returns the record of a legacy node that is alive.
    pub(crate) fn legacy(location: Location, incarnation: i64) -> Member {
        Member {
            location,
            incarnation,
            status: Status::Alive,
            generation: 0,
            tags: Tags::default(),
        }
    }

    /// Returns true if this is the record of a legacy node. Because the record itself shows this, every
    /// member knows it before adding the node to its ring.
    pub fn is_legacy(&self) -> bool {
        self.generation == 0
    }

    /// Returns true if this record wins over `other`, which must be a record of the same location.
    pub fn supersedes(&self, other: &Member) -> bool {
        self.rank() > other.rank()
    }

    /// Returns true if `known` says that the process is down, while this record says that the same
    /// generation is live or leaving. This record must then not replace `known` even if it is larger,
    /// because the other members have continued without the process. Always returns false for a legacy
    /// node, which returns without a new generation.
    pub fn was_declared_down(&self, known: &Member) -> bool {
        let is_same = self.generation == known.generation && !self.is_legacy();
        is_same && known.status == Status::Down && self.status != Status::Down
    }

    /// Returns a copy of this record with a different status.
    pub fn with_status(&self, status: Status) -> Member {
        Member {
            status,
            ..self.clone()
        }
    }

    /// Returns this record's contribution to the membership digest. It is a 64-bit hash of all fields,
    /// and is the same on every machine and in every release.
    ///
    /// The hash is FNV-1a (offset `cbf29ce484222325`, prime `100000001b3`) over the location's name,
    /// the incarnation (8 bytes, little endian), the status (1 byte), the generation (8 bytes, little
    /// endian) and the sorted tags (each as `NAME=VALUE` and a zero byte). The splitmix64 finalizer is
    /// then applied, because the last input bytes change only a few bits of an FNV hash, and similar
    /// hashes must not cancel out in a sum.
    pub fn digest(&self) -> u64 {
        let tags = self.tags.iter().flat_map(|(name, value)| {
            let parts = [name.as_bytes(), b"=", value.as_bytes(), b"\0"];
            parts.into_iter().flatten().copied()
        });
        let bytes = self
            .location
            .name()
            .bytes()
            .chain(self.incarnation.to_le_bytes())
            .chain([self.status as u8])
            .chain(self.generation.to_le_bytes())
            .chain(tags);
        let sum = bytes.fold(0xcbf2_9ce4_8422_2325, |sum: u64, byte| {
            (sum ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
        });
        crate::base::rng::mix(sum)
    }

    /// Decodes a record from the wire. Returns `None` if the location or status is missing or invalid,
    /// the incarnation is missing, negative or smaller than the generation, or the tags are invalid.
    pub fn from_wire(wire: &locator::Member) -> Option<Member> {
        let generation = wire.generation.unwrap_or(0);
        let incarnation = wire.incarnation?;
        let tags = Tags::new(wire.tags.clone().unwrap_or_default()).ok()?;
        let has_owner = generation != 0 || tags.is_empty();
        let is_possible = has_owner && (0..=incarnation).contains(&generation);
        is_possible.then_some(Member {
            location: wire.location.as_ref()?.try_into().ok()?,
            incarnation,
            status: wire.status.and_then(status_from_wire)?,
            generation,
            tags,
        })
    }

    fn rank(&self) -> (i64, Status, i64, &Tags) {
        let tags = &self.tags;
        (self.incarnation, self.status, self.generation, tags)
    }
}

impl From<&Member> for locator::Member {
    fn from(member: &Member) -> locator::Member {
        locator::Member {
            location: Some((&member.location).into()),
            incarnation: Some(member.incarnation),
            status: Some(member.status.into()),
            generation: Some(member.generation),
            tags: Some((*member.tags).clone()).filter(|tags| !tags.is_empty()),
            ..locator::Member::default()
        }
    }
}

impl From<Status> for locator::Status {
    fn from(status: Status) -> locator::Status {
        // Both enums use the same numbers.
        locator::Status(status as i32)
    }
}

fn status_from_wire(wire: locator::Status) -> Option<Status> {
    [Status::Alive, Status::Suspect, Status::Down, Status::Left]
        .into_iter()
        .find(|&status| locator::Status::from(status) == wire)
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Status::Alive => "alive",
            Status::Suspect => "suspect",
            Status::Down => "down",
            Status::Left => "left",
        })
    }
}
