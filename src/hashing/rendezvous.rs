//! Weighted rendezvous hashing, which divides keys more evenly than the [ring](crate::hashing::hash_ring) does.
//!
//! Every node draws a pseudo-random number for every key, and the best draw wins the key. A draw depends only on
//! the key and on that node. When a node joins, leaves or changes its weight, keys therefore move only to or from
//! that node. The price is that a lookup takes time in proportion to the number of nodes.
//!
//! All machines and languages must compute the same owners. The logarithms of math libraries differ in their last
//! bits, so the definition uses only integers:
//!
//! 1. The *hash* of a key, or of a node's name, is the first eight bytes of its MD5 hash, read as big endian.
//! 2. A node's *draw* is the splitmix64 finalizer of the exclusive or of the two hashes, with the lowest bit set.
//! 3. Its *distance* is `-log2(draw / 2^64)` with 32 binary places, computed by squaring the draw's 32 leading
//!    bits repeatedly.
//! 4. Its *cost* is the distance times 2^24, divided by the node's weight in thousandths and rounded down.
//! 5. The node with the lowest cost owns the key. Ties go to the higher draw, and then to the name that sorts first.
//!
//! Distances are exponentially distributed, so each node wins in proportion to its weight. The method is by Thaler
//! and Ravishankar (1998), and the weighting is by Schindelhauer and Schomaker (2005).

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use md5::{Digest, Md5};

/// The largest weight, in thousandths.
const MAX_WEIGHT: u32 = 1_000_000_000;

/// A node's share of the keys, relative to the other nodes. The default is 1.
///
/// Its text is a decimal number from 0 to 1000000 with at most three decimal places, such as `2` or `0.5`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Weight {
    thousandths: u32,
}

impl Default for Weight {
    fn default() -> Weight {
        Weight { thousandths: 1_000 }
    }
}

impl FromStr for Weight {
    type Err = String;

    fn from_str(text: &str) -> Result<Weight, String> {
        let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
        let is_number = |part: &str, most: usize| {
            (1..=most).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit())
        };
        if is_number(whole, 7)
            && is_number(fraction, 3)
            && let Ok(thousandths @ ..=MAX_WEIGHT) = format!("{whole}{fraction:0<3}").parse::<u32>()
        {
            return Ok(Weight { thousandths });
        }
        Err(format!(
            "the weight {text:?} is not a number from 0 to 1000000 with at most three decimal places"
        ))
    }
}

/// An immutable set of weighted nodes of type `N`, which divides keys among them.
///
/// A node's name is its `Display` text.
#[derive(Debug, Clone)]
pub struct Rendezvous<N> {
    /// The nodes with a weight above 0, sorted by name.
    nodes: Vec<Node<N>>,
    /// False if all weights are equal. The draws alone then give the same order as the costs, at less expense.
    is_weighted: bool,
}

#[derive(Debug, Clone)]
struct Node<N> {
    id: N,
    hash: u64,
    weight: Weight,
}

impl<N: Display> Rendezvous<N> {
    /// Creates a set of weighted nodes. A node of weight 2 owns twice as many keys as a node of weight 1, and a
    /// node of weight 0 owns none. If a node is given twice, its last weight counts.
    pub fn weighted(nodes: impl IntoIterator<Item = (N, Weight)>) -> Rendezvous<N> {
        let mut by_name = BTreeMap::new();
        for (id, weight) in nodes {
            let name = id.to_string();
            let hash = hash(name.as_bytes());
            by_name.insert(name, Node { id, hash, weight });
        }
        let mut nodes = Vec::from_iter(by_name.into_values());
        nodes.retain(|node| node.weight.thousandths > 0);
        let is_weighted = nodes.iter().any(|node| node.weight != nodes[0].weight);
        Rendezvous { nodes, is_weighted }
    }

    /// Returns true if no node has a weight above 0.
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Returns the node that owns `key`, or `None` if no node has a weight above 0.
    pub fn owner(&self, key: &[u8]) -> Option<&N> {
        let (.., index) = self.ranks(hash(key)).min()?;
        Some(&self.nodes[index].id)
    }

    /// Returns the owner of `key`, followed by the nodes that would take over the key, in that order. The list has
    /// `count` nodes, or all nodes with a weight above 0 if there are fewer.
    pub fn owners(&self, key: &[u8], count: usize) -> Vec<&N> {
        self.owners_of_hash(hash(key), count)
    }

    /// Like [`owners`](Rendezvous::owners), for a key whose [`hash`] is already known.
    pub(crate) fn owners_of_hash(&self, key_hash: u64, count: usize) -> Vec<&N> {
        let mut ranks = Vec::from_iter(self.ranks(key_hash));
        if count < ranks.len() {
            ranks.select_nth_unstable(count);
            ranks.truncate(count);
        }
        ranks.sort_unstable();
        Vec::from_iter(ranks.iter().map(|(.., index)| &self.nodes[*index].id))
    }

    /// Returns the cost, the draw and the index of each node, in a form in which the best node sorts first.
    fn ranks(&self, key_hash: u64) -> impl Iterator<Item = (u64, Reverse<u64>, usize)> {
        self.nodes.iter().enumerate().map(move |(index, node)| {
            let draw = mix(key_hash ^ node.hash) | 1;
            let cost = if self.is_weighted {
                (distance(draw) << 24) / u64::from(node.weight.thousandths)
            } else {
                0
            };
            (cost, Reverse(draw), index)
        })
    }
}

/// Returns the hash of a key or of a node's name.
pub(crate) fn hash(bytes: &[u8]) -> u64 {
    (u128::from_be_bytes(Md5::digest(bytes).into()) >> 64) as u64
}

/// The splitmix64 finalizer, in which every input bit affects every output bit.
fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// Returns `-log2(draw / 2^64)` with 32 binary places. A higher draw never has a larger distance. The draw must
/// not be 0.
fn distance(draw: u64) -> u64 {
    let zeros = draw.leading_zeros();
    // The mantissa is a number from 1 to below 2, with 31 binary places. Squaring it doubles its logarithm, which
    // moves the next binary place of the logarithm in front of the point.
    let mut mantissa = (draw << zeros) >> 32;
    let mut logarithm = 0;
    for _ in 0..32 {
        mantissa = (mantissa * mantissa) >> 31;
        let place = mantissa >> 32;
        mantissa >>= place;
        logarithm = (logarithm << 1) | place;
    }
    (u64::from(zeros + 1) << 32) - logarithm
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(index: usize) -> String {
        format!("10.0.0.{index}:9900")
    }

    fn of(weights: &[&str]) -> Rendezvous<String> {
        let nodes = weights.iter().enumerate();
        Rendezvous::weighted(nodes.map(|(index, weight)| (name(index), weight.parse().unwrap())))
    }

    fn keys(count: usize) -> impl Iterator<Item = Vec<u8>> {
        // The ring would put all these keys at one point, because they look like MD5 hashes.
        (0..count).map(|number| format!("{number:032x}").into_bytes())
    }

    #[test]
    fn shares_are_within_four_percent_of_the_weights_at_ten_thousand_keys_a_node() {
        for weights in [&["1"; 10][..], &["0.5", "1", "0", "1.5"]] {
            let numbers = Vec::from_iter(weights.iter().map(|text| text.parse::<f64>().unwrap()));
            let unit = 10_000.0 / numbers[0];
            let (nodes, mut counts) = (of(weights), BTreeMap::new());
            for key in keys((unit * numbers.iter().sum::<f64>()) as usize) {
                *counts.entry(nodes.owner(&key).unwrap()).or_insert(0.0) += 1.0;
            }
            for (index, weight) in numbers.iter().enumerate() {
                let count: f64 = counts.get(&name(index)).copied().unwrap_or_default();
                let error = (count - weight * unit).abs();
                assert!(error <= 0.04 * weight * unit, "{counts:?}");
            }
        }
    }

    #[test]
    fn only_the_keys_of_a_leaver_move_and_they_go_to_their_next_owners() {
        // Without the last node the weights are equal, so this also compares the two ways of ranking.
        let (before, after) = (of(&["2", "2", "2", "3"]), of(&["2", "2", "2"]));
        for key in keys(2_000) {
            let mut owners = before.owners(&key, 9);
            assert_eq!(owners[..2], before.owners(&key, 2));
            assert_eq!(owners.first().copied(), before.owner(&key));
            owners.retain(|owner| **owner != name(3));
            assert_eq!(owners, after.owners(&key, 3));
        }
    }

    #[test]
    fn the_distance_is_the_logarithm() {
        for draw in (1..1_000)
            .map(|n| (mix(n) >> (n % 64)) | 1)
            .chain([u64::MAX])
        {
            let exact = 64.0 - (draw as f64).log2();
            assert!((distance(draw) as f64 / 2f64.powi(32) - exact).abs() < 1e-8);
        }
    }

    /// The Python package is tested against the same file.
    #[test]
    fn owners_are_those_of_the_test_vectors() {
        let file = std::fs::read_to_string("tests/data/rendezvous.tsv").unwrap();
        for line in file.lines().filter(|line| !line.starts_with('#')) {
            let row = Vec::from_iter(line.split('\t'));
            let nodes = of(&Vec::from_iter(row[0].split(',')));
            let owners = row[2].split(',').map(|index| name(index.parse().unwrap()));
            let found = nodes.owners(row[1].as_bytes(), usize::MAX);
            assert!(found.into_iter().cloned().eq(owners), "{line}");
            let draw = mix(hash(row[1].as_bytes()) ^ hash(name(0).as_bytes())) | 1;
            assert_eq!(distance(draw).to_string(), row[3], "{line}");
        }
    }

    #[test]
    fn a_weight_is_a_plain_decimal_number() {
        let parse = |text: &str| text.parse().map(|weight: Weight| weight.thousandths).ok();
        let valid = ["0", "0.001", "02.5", "1000000"].map(parse);
        assert_eq!(valid, [0, 1, 2_500, MAX_WEIGHT].map(Some));
        for text in ",-1,+1,1.,.5,1e3, 1,0.0001,1000000.001,9999999,٢".split(',') {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
