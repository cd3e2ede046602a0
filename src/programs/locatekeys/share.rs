//! `Share`: computes the owners of a key, and decides whether the key belongs to the selected nodes.

use std::num::NonZeroUsize;

use clap::Args;
use log::warn;

use super::members::Members;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::hashing::hash_ring::{HashRing, point};
use crate::hashing::rendezvous::{self, Rendezvous, Weight};
use crate::membership::Tags;
use crate::sys::is_own_address;

/// The maximum number of members that an error message lists.
const NAMED: usize = 5;

#[derive(Args)]
pub struct Selection {
    /// Print only the keys that a node on this host owns
    ///
    /// The owner column is omitted. This needs --min-nodes.
    #[arg(long, group = "whose")]
    mine: bool,

    /// Print only the keys that the given node owns
    ///
    /// The owner column is omitted. This needs --min-nodes.
    #[arg(long, value_name = "HOST:PORT", group = "whose")]
    of: Option<Location>,

    /// Assign N owners to each key
    ///
    /// The owners of a key are printed in order of succession, separated by commas: if one owner fails, the
    /// next takes over. With --mine or --of, a key is printed if the selected node is one of the key's
    /// owners.
    #[arg(long, value_name = "N", default_value = "1")]
    copies: NonZeroUsize,

    /// Assign keys only to nodes that have this tag
    ///
    /// If you repeat the option, a node must have all of the tags.
    #[arg(long = "tag", value_name = "NAME[=VALUE]")]
    tags: Vec<String>,

    /// Divide the keys evenly, by rendezvous hashing
    ///
    /// A node that was started with `--tag weight=2` gets twice as many keys as a node of the default weight
    /// 1, and a node of weight 0 gets none. The owners differ from those on the ring, so use this option on
    /// all machines or on none.
    #[arg(long)]
    balanced: bool,
}

/// The method that assigns keys to nodes.
enum Division {
    Ring(HashRing<Location>),
    Balanced(Rendezvous<Location>),
}

pub struct Share {
    division: Division,
    /// The number of members that have the required tags.
    nodes: usize,
    /// The number of owners per key. It never exceeds `nodes`.
    copies: usize,
    /// The members that `--mine` or `--of` selects, even if they lack the tags. `None` selects all keys.
    own: Option<Vec<Location>>,
}

impl Selection {
    /// Returns true if only the keys of some nodes are selected.
    pub fn divides(&self) -> bool {
        self.mine || self.of.is_some()
    }

    /// Computes the selected share for these members. Fails if the host name in `--of` does not resolve.
    pub fn share(&self, members: &Members) -> Result<Share, Error> {
        let tagged = members.iter().filter(|(_, tags)| self.fits(tags));
        let nodes = tagged.clone().count();
        let division = if self.balanced {
            let weighted = tagged.map(|(node, tags)| (node.clone(), weight_of(node, tags)));
            Division::Balanced(Rendezvous::weighted(weighted))
        } else {
            Division::Ring(tagged.map(|(node, _)| node.clone()).collect())
        };
        let own = match &self.of {
            Some(named) => Some(meant_by(named, members)?),
            None => self
                .mine
                .then(|| members.keys().filter(is_local).cloned().collect()),
        };
        let copies = self.copies.get().min(nodes);
        Ok(Share {
            division,
            nodes,
            copies,
            own,
        })
    }

    /// Returns an explanation if no member matches the options, and `None` otherwise.
    pub fn lack(&self, share: &Share, members: &Members) -> Option<String> {
        let what = match (share.own.as_deref(), &self.of) {
            _ if members.is_empty() => return Some("the last node is leaving".into()),
            (Some([]), Some(named)) => format!("{named} is not a member of the cluster"),
            (Some([]), None) => {
                "no member runs on this host; start a node here, or select a node with --of".into()
            }
            _ if share.nodes == 0 => {
                format!("no member has the tag {}", self.tags.join(" and "))
            }
            _ if matches!(&share.division, Division::Balanced(nodes) if nodes.is_empty()) => {
                "every member that could own keys has weight 0".into()
            }
            _ => return None,
        };
        let names: Vec<&str> = members.keys().take(NAMED).map(Location::name).collect();
        let more = if members.len() > NAMED { ", …" } else { "" };
        Some(format!("{what} (members: {}{more})", names.join(", ")))
    }

    fn fits(&self, tags: &Tags) -> bool {
        self.tags.iter().all(|wanted| match wanted.split_once('=') {
            Some((name, value)) => tags.get(name).is_some_and(|has| has == value),
            None => tags.contains_key(wanted),
        })
    }
}

impl Share {
    /// Returns the number of members that have the required tags.
    pub fn nodes(&self) -> usize {
        self.nodes
    }

    /// Returns true if all keys are selected, because neither `--mine` nor `--of` was given.
    pub fn is_whole(&self) -> bool {
        self.own.is_none()
    }

    /// Returns the number that determines the owners of `key`. It stays the same when the members change.
    pub fn hash(&self, key: &[u8]) -> u64 {
        match self.division {
            Division::Ring(_) => point(key).into(),
            Division::Balanced(_) => rendezvous::hash(key),
        }
    }

    pub fn owners(&self, hash: u64) -> Vec<&Location> {
        match &self.division {
            Division::Ring(ring) => ring
                .preference_list_at(hash as u32)
                .take(self.copies)
                .collect(),
            Division::Balanced(nodes) => nodes.owners_of_hash(hash, self.copies),
        }
    }

    pub fn has(&self, hash: u64) -> bool {
        let own = self.own.as_ref();
        own.is_none_or(|own| {
            self.owners(hash)
                .into_iter()
                .any(|owner| own.contains(owner))
        })
    }
}

/// Returns a member's weight. An invalid weight is no error, or one mistyped tag would stop every machine's work.
fn weight_of(node: &Location, tags: &Tags) -> Weight {
    tags.weight().unwrap_or_else(|why| {
        warn!("{node} counts with weight 1: {why}");
        Weight::default()
    })
}

/// Returns the members that the address `named` refers to. If a loopback address matches no member exactly, it
/// refers to the members on this host that use the same port.
fn meant_by(named: &Location, members: &Members) -> Result<Vec<Location>, Error> {
    let sockets = named
        .resolve()
        .map_err(|e| Error::Unresolved(named.clone(), e))?;
    let exact = sockets.iter().copied().map(Location::from);
    let exact: Vec<Location> = exact.filter(|node| members.contains_key(node)).collect();
    if !exact.is_empty() || !sockets.iter().any(|socket| socket.ip().is_loopback()) {
        return Ok(exact);
    }
    let is_outer = |node: &&Location| node.ip().is_some_and(|ip| !ip.is_loopback());
    let at_port = members.keys().filter(|node| node.port() == named.port());
    Ok(at_port.filter(is_outer).filter(is_local).cloned().collect())
}

fn is_local(node: &&Location) -> bool {
    let sockets = node.resolve().unwrap_or_default();
    sockets.iter().any(|socket| is_own_address(socket.ip()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_are_those_of_the_original() {
        let read = |name| std::fs::read_to_string(format!("tests/data/ring_{name}.tsv")).unwrap();
        let files = ["nodes", "lookups"].map(read);
        let selection = Selection {
            mine: false,
            of: None,
            copies: 5.try_into().unwrap(),
            tags: Vec::new(),
            balanced: false,
        };
        for ring in "loop1 loop2 loop3 lan5 name10 lan40 name200".split(' ') {
            let [nodes, lookups] = files.each_ref().map(|file| {
                let rows = file.lines().map(|line| Vec::from_iter(line.split('\t')));
                Vec::from_iter(rows.filter(|row| row[0] == ring))
            });
            let members = nodes
                .iter()
                .map(|row| (row[1].parse().unwrap(), Tags::default()));
            let share = selection.share(&members.collect()).unwrap();
            assert!(!lookups.is_empty());
            for row in lookups {
                let byte = |at| u8::from_str_radix(&row[1][at..at + 2], 16).unwrap();
                let key: Vec<u8> = (0..row[1].len()).step_by(2).map(byte).collect();
                let owners = share
                    .owners(share.hash(&key))
                    .into_iter()
                    .map(Location::name);
                assert!(owners.eq(row[4].split([' ', ','])), "{row:?}");
            }
        }
    }
}
