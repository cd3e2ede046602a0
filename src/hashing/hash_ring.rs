//! The consistent-hash ring, which decides which node owns a key.
//!
//! Every node has many points on a ring of numbers, and every key has one point. A key belongs to the
//! node that has the first point after the key's point. When a node joins or leaves, only the keys next
//! to that node's points change their owner.
//!
//! * **Points of a node.** A node has `30 * nodes * weight / total weight` labels, rounded down, which
//!   are named `name-0`, `name-1` and so on. The first four bytes of a label's MD5 hash form a number
//!   `h`, which gives four points: `h`, `h << 4`, `h << 8` and `h << 12`.
//! * **Near and far points.** The shifts are a mistake in the original Python program. The point of a
//!   key has 32 bits, but the point of a node has up to 44, so most node points lie beyond all keys.
//!   These are called *far* points, and the others *near* points. Keys after the last near point belong
//!   to the node with the first far point. The other far points only affect the order of preference
//!   lists. The mistake is kept because all nodes of a cluster, including legacy nodes, must agree on
//!   the owner of every key.
//! * **Point of a key.** The point of a key is the first four bytes of its MD5 hash. A key that
//!   consists of exactly 32 hexadecimal digits is treated as an MD5 hash and is not hashed again.
//! * **Ties.** If several nodes have the same point, it belongs to the node that sorts first. (In the
//!   original program the order of a Python set decides, so two nodes may disagree.)
//! * **Changes.** A ring is immutable, so readers can share it without a lock. A change creates a new
//!   ring, which copies the points of the remaining nodes and hashes only the new labels.
//!
//! Consistent hashing is by Karger et al., "Consistent hashing and random trees", 1997. The
//! points are the same as in thrifty-p2p by Adam T. Lindsay, whose ring is based on `hash_ring` by
//! Amir Salihefendic.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::{iter, slice};

use md5::{Digest, Md5};

/// The number of labels that a node of average weight has.
const LABELS: u64 = 30;

/// The number of points that keys can have.
const KEY_SPACE: u64 = 1 << 32;

/// The most nodes that a ring can hold.
pub const MAX_NODES: usize = 1 << 20;

/// Stands for the new index of a node that is removed. It sets all bits of the node's [`entry`], which
/// no other entry does.
const GONE: u64 = u64::MAX;

/// An immutable consistent-hash ring of nodes of type `N`.
///
/// A node's name on the ring is its `Display` text. Every ring has its own list of nodes, so
/// cloning a node should be cheap.
#[derive(Debug, Clone)]
pub struct HashRing<N> {
    /// Sorted by node, each node once.
    nodes: Vec<Node<N>>,
    /// All points of all nodes, sorted. [`entry`] packs each point together with its node. If several
    /// entries have the same point, only the first counts, and the next takes over when that node
    /// leaves.
    entries: Vec<u64>,
}

#[derive(Debug, Clone)]
struct Node<N> {
    id: N,
    weight: u32,
    labels: u64,
}

impl<N: Clone + Ord + Display> HashRing<N> {
    /// Creates an empty ring.
    pub fn new() -> HashRing<N> {
        let (nodes, entries) = (Vec::new(), Vec::new());
        HashRing { nodes, entries }
    }

    /// Creates a ring of weighted nodes. A node of weight 2 has twice as many points as a node of
    /// weight 1.
    ///
    /// If a node is given twice, its last weight counts. A node of weight 0 has no points.
    ///
    /// # Panics
    /// Panics if there are more than [`MAX_NODES`] nodes.
    pub fn weighted(nodes: impl IntoIterator<Item = (N, u32)>) -> HashRing<N> {
        HashRing::new().updated(nodes, &[])
    }

    /// Returns a copy of this ring with `node` added at weight 1.
    pub fn with(&self, node: N) -> HashRing<N> {
        self.updated([(node, 1)], &[])
    }

    /// Returns a copy of this ring without `node`.
    pub fn without(&self, node: &N) -> HashRing<N> {
        self.updated([], slice::from_ref(node))
    }

    /// Returns a copy of this ring without the `removed` nodes and with the weighted `added` nodes.
    ///
    /// # Panics
    /// Panics if the new ring would have more than [`MAX_NODES`] nodes.
    pub fn updated(&self, added: impl IntoIterator<Item = (N, u32)>, removed: &[N]) -> HashRing<N> {
        // Each node's weight, and its index on this ring if it has one.
        let old = self.nodes.iter().enumerate();
        let old = old.map(|(index, old)| (old.id.clone(), (old.weight, Some(index))));
        let mut members: BTreeMap<N, (u32, Option<usize>)> = old.collect();
        removed.iter().for_each(|id| _ = members.remove(id));
        for (id, weight) in added {
            members.entry(id).or_default().0 = weight;
        }
        let count = members.len();
        assert!(count <= MAX_NODES, "a ring holds at most {MAX_NODES} nodes");
        let total: u64 = members.values().map(|(weight, _)| u64::from(*weight)).sum();

        let mut nodes = Vec::with_capacity(count);
        let mut new_indexes = vec![GONE; self.nodes.len()];
        let mut new_entries = Vec::new();
        for (index, (id, (weight, old_index))) in (0..).zip(members) {
            let labels = LABELS * count as u64 * u64::from(weight) / total.max(1);
            match old_index.filter(|old| self.nodes[*old].labels == labels) {
                Some(old) => new_indexes[old] = index,
                None => new_entries.extend(entries_of(&id, labels, index)),
            }
            nodes.push(Node { id, weight, labels });
        }
        let entries = self.merged_entries(&new_indexes, new_entries);
        HashRing { nodes, entries }
    }

    /// Renumbers this ring's entries with `new_indexes`, merges the `new` entries into them, and
    /// returns the sorted result. Entries of nodes whose new index is [`GONE`] are dropped.
    fn merged_entries(&self, new_indexes: &[u64], mut new: Vec<u64>) -> Vec<u64> {
        let renumbered = |old: &u64| entry(point_of(*old), new_indexes[node_of(*old)]);
        let mut merged = Vec::with_capacity(self.entries.len() + new.len());
        merged.extend(self.entries.iter().map(renumbered));
        if new_indexes.contains(&GONE) {
            merged.retain(|entry| *entry != GONE);
        }
        let mut end = merged.len();
        new.sort_unstable();
        if merged.is_empty() {
            return new;
        }
        merged.extend(&new);
        // Insert the new entries from last to first, so that each old entry moves only once.
        while let Some(entry) = new.pop() {
            let place = merged[..end].partition_point(|old| *old < entry);
            merged.copy_within(place..end, place + new.len() + 1);
            merged[place + new.len()] = entry;
            end = place;
        }
        merged
    }

    /// Returns the nodes in sorted order.
    pub fn nodes(&self) -> impl ExactSizeIterator<Item = &N> {
        self.nodes.iter().map(|node| &node.id)
    }

    /// Returns the number of nodes.
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Returns true if the ring has no nodes.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns true if the node is on the ring.
    pub fn contains(&self, id: &N) -> bool {
        self.nodes.binary_search_by(|node| node.id.cmp(id)).is_ok()
    }

    /// Returns the node that owns `key`, or `None` if the ring is empty.
    pub fn owner(&self, key: &[u8]) -> Option<&N> {
        self.owner_at(point(key))
    }

    /// Returns the node that owns the keys at `point`, or `None` if the ring is empty.
    pub fn owner_at(&self, point: u32) -> Option<&N> {
        Some(&self.nodes[self.owner_index_at(point)?].id)
    }

    /// Returns the position of the owner of `point` among the sorted nodes.
    pub(crate) fn owner_index_at(&self, point: u32) -> Option<usize> {
        // The lookup never has to wrap around, because a ring always has far points. It has at least 30
        // labels, and in practice their hashes are never all below 2^20.
        let next = self.entries.get(self.arc_at(point))?;
        Some(node_of(*next))
    }

    /// Returns the preference list of `key`. It has every node once, in the order in which the nodes
    /// are met when walking around the ring from the key. The first node is the key's owner.
    pub fn preference_list(&self, key: &[u8]) -> PreferenceList<'_, N> {
        self.preference_list_at(point(key))
    }

    /// Returns the preference list of the keys at `point`.
    pub fn preference_list_at(&self, point: u32) -> PreferenceList<'_, N> {
        self.preference_list_on(self.arc_at(point))
    }

    /// Returns the preference list that all keys on `arc` share.
    ///
    /// # Panics
    /// May panic if `arc` is not below [`arcs`](HashRing::arcs).
    pub fn preference_list_on(&self, arc: usize) -> PreferenceList<'_, N> {
        let (behind, ahead) = self.entries.split_at(arc);
        PreferenceList {
            nodes: &self.nodes,
            entries: ahead.iter().chain(behind),
            last_point: None,
            seen: vec![0; self.nodes.len().div_ceil(64)],
        }
    }

    /// Returns the index of the arc that contains `point`. An arc is the stretch of the ring between
    /// two neighbouring node points, and its index is the number of node points at or before `point`.
    /// All keys on one arc have the same preference list.
    pub fn arc_at(&self, point: u32) -> usize {
        let is_passed = |entry: &u64| point_of(*entry) <= u64::from(point);
        self.entries.partition_point(is_passed)
    }

    /// Returns the number of arcs. One arc ends at each near point, and one more follows the last near
    /// point. An arc between two equal points contains no keys.
    pub fn arcs(&self) -> usize {
        self.arc_at(u32::MAX) + 1
    }

    /// Returns, in order, the points within the range at which an arc starts. The first point of the
    /// range is never included.
    pub fn arc_starts(&self, points: RangeInclusive<u32>) -> impl Iterator<Item = u32> {
        let arcs = self.arc_at(*points.start())..self.arc_at(*points.end());
        let starts = self.entries.get(arcs).unwrap_or_default().iter();
        starts.map(|entry| point_of(*entry) as u32)
    }

    /// Returns the fraction of all keys that have a different owner on the `other` ring, from 0 to 1.
    pub fn moved(&self, other: &HashRing<N>) -> f64 {
        let starts = [self, other].map(|ring| ring.arc_starts(0..=u32::MAX));
        let mut starts: Vec<u32> = iter::once(0).chain(starts.into_iter().flatten()).collect();
        starts.sort_unstable();
        let ends = starts.iter().skip(1).map(|start| u64::from(*start));
        let ends = ends.chain([KEY_SPACE]);
        let arcs = starts.iter().zip(ends);
        let moved = arcs.filter(|(start, _)| self.owner_at(**start) != other.owner_at(**start));
        let keys: u64 = moved.map(|(start, end)| end - u64::from(*start)).sum();
        keys as f64 / KEY_SPACE as f64
    }

    /// Returns each node with the fraction of all keys that it owns. The fractions add up to 1.
    pub fn shares(&self) -> Vec<(&N, f64)> {
        let mut shares = vec![0.0; self.nodes.len()];
        let mut start = 0;
        for entry in &self.entries {
            let end = point_of(*entry).min(KEY_SPACE);
            shares[node_of(*entry)] += (end - start) as f64 / KEY_SPACE as f64;
            start = end;
        }
        self.nodes().zip(shares).collect()
    }
}

impl<N: Clone + Ord + Display> Default for HashRing<N> {
    fn default() -> HashRing<N> {
        HashRing::new()
    }
}

impl<N: Clone + Ord + Display> FromIterator<N> for HashRing<N> {
    fn from_iter<I: IntoIterator<Item = N>>(nodes: I) -> HashRing<N> {
        HashRing::weighted(nodes.into_iter().map(|node| (node, 1)))
    }
}

/// An iterator over all nodes of a ring, in the order in which they are met when walking from a key.
#[derive(Debug, Clone)]
pub struct PreferenceList<'a, N> {
    nodes: &'a [Node<N>],
    entries: iter::Chain<slice::Iter<'a, u64>, slice::Iter<'a, u64>>,
    /// The point of the previous entry. If several entries have the same point, only the first counts.
    last_point: Option<u64>,
    /// One bit for each node, set when the node was met.
    seen: Vec<u64>,
}

impl<'a, N> Iterator for PreferenceList<'a, N> {
    type Item = &'a N;

    fn next(&mut self) -> Option<&'a N> {
        for entry in self.entries.by_ref() {
            let (point, node) = (point_of(*entry), node_of(*entry));
            let is_first = self.last_point.replace(point) != Some(point);
            let (seen, bit) = (&mut self.seen[node / 64], 1 << (node % 64));
            if is_first && *seen & bit == 0 {
                *seen |= bit;
                return Some(&self.nodes[node].id);
            }
        }
        None
    }
}

/// Returns the point of a key on the ring.
pub fn point(key: &[u8]) -> u32 {
    if key.len() == 32 && key.iter().all(u8::is_ascii_hexdigit) {
        let digits = key[..8].iter();
        let digits = digits.filter_map(|digit| char::from(*digit).to_digit(16));
        return digits.fold(0, |point, digit| point << 4 | digit);
    }
    (u128::from_be_bytes(Md5::digest(key).into()) >> 96) as u32
}

/// Returns the unsorted entries of a node, four for each of its labels.
fn entries_of(node: &impl Display, labels: u64, index: u64) -> impl Iterator<Item = u64> {
    (0..labels).flat_map(move |label| {
        // A label contains a hyphen, so `point` never mistakes it for an MD5 hash.
        let head = u64::from(point(format!("{node}-{label}").as_bytes()));
        [0, 4, 8, 12].map(|bits| entry(head << bits, index))
    })
}

/// Packs a point and a node index into one number, which sorts by point and then by node.
fn entry(point: u64, node: u64) -> u64 {
    point << 20 | node
}

/// The point of an [`entry`].
fn point_of(entry: u64) -> u64 {
    entry >> 20
}

/// The index of the node of an [`entry`].
fn node_of(entry: u64) -> usize {
    entry as usize % MAX_NODES
}

#[cfg(test)]
mod tests;
