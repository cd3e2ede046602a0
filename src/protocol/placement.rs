//! `Placement`: determines which processes are the replicas of each key.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::OnceLock;

use md5::{Digest, Md5};
use smallvec::SmallVec;

use crate::base::location::Location;
use crate::hashing::hash_ring::{HashRing, point};
use crate::membership::{Member, Tags};

/// The maximum number of bytes of a key that a log line shows.
const MAX_SHOWN: usize = 100;

/// A key together with its point on the ring, so that a request hashes the key only once. Keys are ordered
/// by their points, and keys with the same point are ordered by their bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key<'a> {
    /// The key's point on the ring.
    pub point: u32,
    /// The key's bytes.
    pub bytes: &'a [u8],
}

/// A copy of a key's bytes. Most keys are short enough to need no allocation.
pub(crate) type KeyBytes = SmallVec<u8, 32>;

impl<'a> Key<'a> {
    /// Creates a key from its bytes and computes its point on the ring.
    pub fn new(bytes: &'a [u8]) -> Key<'a> {
        Key {
            bytes,
            point: point(bytes),
        }
    }
}

impl fmt::Display for Key<'_> {
    /// Writes the beginning of the key, escaped so that it is safe to include in a log line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = &self.bytes[..self.bytes.len().min(MAX_SHOWN)];
        let is_cut = shown.len() < self.bytes.len();
        let ellipsis = if is_cut { "…" } else { "" };
        let shown = String::from_utf8_lossy(shown);
        write!(f, "{}{ellipsis}", shown.escape_debug())
    }
}

/// Identifies a process that holds keys, by its location and its generation.
///
/// A node that restarts gets a new id, because it has lost the keys that it held in memory. A node that
/// returns after being declared down also gets a new id, because it has missed writes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProcessId {
    /// The address at which the process can be reached.
    pub location: Location,
    /// The incarnation number with which the process became a member.
    pub generation: i64,
    /// The number of the process's zone, if it has declared one (see [`zone_of`]). The zone never changes
    /// while the process runs. The replicas of a key are placed in different zones where possible.
    pub zone: Option<u32>,
}

impl ProcessId {
    /// Creates the id of a process that has no zone.
    pub fn new(location: Location, generation: i64) -> ProcessId {
        ProcessId {
            location,
            generation,
            zone: None,
        }
    }

    /// Returns the short id that this process embeds in the versions that it assigns. Two processes in a
    /// cluster are unlikely to have the same writer id.
    pub fn writer_id(&self) -> u16 {
        (digest(self) >> 48) as u16
    }
}

impl fmt::Display for ProcessId {
    /// Writes `location@generation`, followed by `@zone` in eight hexadecimal digits if there is a zone.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.location, self.generation)?;
        if let Some(zone) = self.zone {
            write!(f, "@{zone:08x}")?;
        }
        Ok(())
    }
}

impl From<&Member> for ProcessId {
    fn from(member: &Member) -> ProcessId {
        ProcessId {
            zone: zone_of(&member.tags),
            ..ProcessId::new(member.location.clone(), member.generation)
        }
    }
}

/// An immutable set of members and their hash ring, which together determine the replicas of every key.
///
/// The replicas (or "owners") of a key are the first nodes of the key's *preference list*. Without zones,
/// that list contains the nodes in the order in which they appear on the ring, starting at the key's point.
/// With zones, the first node of each zone moves to the front of the list, and the remaining nodes follow.
/// Either way, the primary is the first node on the ring. A node without a zone counts as a zone of its own.
#[derive(Debug, Clone)]
pub struct Placement {
    id: u64,
    /// The members, sorted by location like the nodes of the ring. `owners` refers to them by index.
    members: Vec<ProcessId>,
    ring: HashRing<Location>,
    /// The number of distinct zones. None if no member has a zone.
    zones: Option<usize>,
    /// A cache of the replicas of each arc of the ring, which is filled on first use.
    owners: OnceLock<Owners>,
}

/// A table of the replicas of each arc of the ring. All keys on an arc have the same replicas.
#[derive(Debug, Clone)]
struct Owners {
    /// The number of replicas stored for each arc.
    per_arc: usize,
    /// The member indexes of the replicas, with `per_arc` consecutive entries for each arc.
    indexes: Vec<u16>,
}

impl PartialEq for Placement {
    fn eq(&self, other: &Placement) -> bool {
        self.id == other.id
    }
}

impl Eq for Placement {}

impl Placement {
    /// Creates the placement of the given members. If two processes have the same location, the last one
    /// wins.
    pub fn new(members: impl IntoIterator<Item = ProcessId>) -> Placement {
        let by_location = members
            .into_iter()
            .map(|node| (node.location.clone(), node));
        let members: BTreeMap<Location, ProcessId> = by_location.collect();
        let ring = members.keys().cloned().collect();
        let members: Vec<ProcessId> = members.into_values().collect();
        let sum = |sum: u64, node: &ProcessId| sum.wrapping_add(digest(node));
        Placement {
            id: members.iter().fold(0, sum),
            zones: zones(members.iter().map(|node| node.zone)),
            members,
            ring,
            owners: OnceLock::new(),
        }
    }

    /// Returns the placement's id, which is the same on all nodes that know the same members.
    ///
    /// The id is the wrapping sum of one digest per member. A member's digest is the first eight bytes of the
    /// MD5 hash of `location@generation`, or of `location@generation@zone` if the member has a zone.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the members, sorted by location.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &ProcessId> {
        self.members.iter()
    }

    /// Returns true if the process is a member. Both its location and its generation must match.
    pub fn contains(&self, node: &ProcessId) -> bool {
        self.index_of(node).is_some()
    }

    /// Returns true if the placement has no members.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Returns the primary of `key`, which is its first replica, or None if the placement is empty.
    pub fn primary(&self, key: Key<'_>) -> Option<&ProcessId> {
        Some(&self.members[self.ring.owner_index_at(key.point)?])
    }

    /// Returns the member at `location`, if there is one.
    pub fn member_at(&self, location: &Location) -> Option<&ProcessId> {
        Some(&self.members[self.find(location)?])
    }

    /// Returns true if the process is the primary of `key`.
    pub fn is_primary(&self, node: &ProcessId, key: Key<'_>) -> bool {
        self.primary(key).is_some_and(|primary| {
            primary.generation == node.generation && primary.location == node.location
        })
    }

    /// Returns the replicas of `key`, starting with the primary. `replicas` is the replication factor.
    pub fn owners(&self, key: Key<'_>, replicas: usize) -> impl Iterator<Item = &ProcessId> {
        let indexes = self.owner_indexes(key, replicas);
        (0..indexes.len()).map(move |nth| &self.members[usize::from(indexes[nth])])
    }

    /// Returns true if the process is a replica of `key`. `replicas` is the replication factor.
    pub fn owns(&self, node: &ProcessId, key: Key<'_>, replicas: usize) -> bool {
        // Generations are quicker to compare than locations, and a small cluster needs no search of the ring.
        let is_node = |member: &ProcessId| {
            member.generation == node.generation && member.location == node.location
        };
        if self.members.len() <= replicas {
            return self.members.iter().any(is_node);
        }
        self.owners(key, replicas).any(is_node)
    }

    /// Returns the index of the process among the sorted members, or None if it is not a member.
    pub fn index_of(&self, node: &ProcessId) -> Option<u16> {
        let index = self.find(&node.location)?;
        (self.members[index].generation == node.generation).then_some(index as u16)
    }

    /// Returns the member indexes of the replicas of `key`, starting with the primary. Comparing indexes is
    /// cheaper than comparing the results of [`owners`](Placement::owners), which matters in a scan of many
    /// keys.
    pub fn owner_indexes(&self, key: Key<'_>, replicas: usize) -> Cow<'_, [u16]> {
        let per_arc = replicas.min(self.members.len());
        let arc = self.ring.arc_at(key.point);
        let owners = self.owners.get_or_init(|| Owners {
            per_arc,
            indexes: (0..self.ring.arcs())
                .flat_map(|arc| self.indexes_on(arc, per_arc))
                .collect(),
        });
        // The cache was built for the replication factor of the first call. It can also serve a smaller
        // factor, but a larger factor needs a walk along the ring.
        let first = arc * owners.per_arc;
        match owners.indexes.get(first..first + per_arc) {
            Some(indexes) if per_arc <= owners.per_arc => Cow::Borrowed(indexes),
            _ => Cow::Owned(self.indexes_on(arc, per_arc)),
        }
    }

    /// Returns the points in the range at which a new arc starts, so that the replicas may change. The first
    /// point of the range is never included.
    pub fn arc_starts(&self, points: RangeInclusive<u32>) -> impl Iterator<Item = u32> {
        self.ring.arc_starts(points)
    }

    /// Returns true if some key has all its replicas among the selected members.
    pub(crate) fn has_keys_only_on(
        &self,
        replicas: usize,
        is_selected: impl Fn(&ProcessId) -> bool,
    ) -> bool {
        let selected = self.members().filter(|node| is_selected(node)).count();
        // All keys in one arc of the ring have the same replicas, so one point of each arc is checked.
        let mut points = self.arc_starts(0..=u32::MAX).chain([0]);
        selected >= replicas.min(self.members().len())
            && points.any(|point| {
                self.owners(Key { bytes: b"", point }, replicas)
                    .all(&is_selected)
            })
    }

    /// Returns the member indexes of the first `count` nodes of an arc's preference list. The result for a
    /// smaller count is always a prefix of the result for a larger count.
    fn indexes_on(&self, arc: usize, count: usize) -> Vec<u16> {
        let locations = self.ring.preference_list_on(arc);
        let ring_order = locations.filter_map(|location| Some(self.find(location)? as u16));
        let Some(zones) = self.zones else {
            return ring_order.take(count).collect();
        };
        let zone = |index: u16| self.members[usize::from(index)].zone;
        let (mut preferred, mut others): (Vec<u16>, Vec<u16>) = (Vec::new(), Vec::new());
        for index in ring_order {
            let is_same_zone = |chosen: &u16| zone(*chosen) == zone(index);
            if zone(index).is_some() && preferred.iter().any(is_same_zone) {
                others.push(index);
            } else {
                preferred.push(index);
            }
            // Having `count` nodes is not enough to stop, because a node further along the ring may be in
            // a zone that has no replica yet.
            if preferred.len() == count.min(zones) && preferred.len() + others.len() >= count {
                break;
            }
        }
        preferred.extend(others);
        preferred.truncate(count);
        preferred
    }

    /// Returns the index of the member at `location`, whatever its generation.
    fn find(&self, location: &Location) -> Option<usize> {
        let by_location = |node: &ProcessId| node.location.cmp(location);
        self.members.binary_search_by(by_location).ok()
    }
}

/// Returns the number of the zone that a member's tags name, which is a 32-bit hash of the zone's name. Two
/// zones whose names have the same hash count as one zone. The chance of that is one in four billion.
pub fn zone_of(tags: &Tags) -> Option<u32> {
    tags.zone().map(|zone| point(zone.as_bytes()))
}

/// Counts the distinct zones of a set of nodes, given the zone of each node. A node without a zone counts as
/// a zone of its own. Returns None if no node has a zone.
pub fn zones(nodes: impl Iterator<Item = Option<u32>>) -> Option<usize> {
    let mut named = BTreeSet::new();
    let mut unnamed = 0;
    for zone in nodes {
        if let Some(zone) = zone {
            named.insert(zone);
        } else {
            unnamed += 1;
        }
    }
    (!named.is_empty()).then_some(named.len() + unnamed)
}

/// Returns the first eight bytes of the MD5 hash of `location@generation` or `location@generation@zone`.
fn digest(node: &ProcessId) -> u64 {
    Md5::digest(node.to_string())
        .iter()
        .take(8)
        .fold(0, |head, byte| head << 8 | u64::from(*byte))
}
