//! `Share`: computes the owners of a key, and decides whether the key belongs to the selected nodes.

use std::net::{IpAddr, UdpSocket};
use std::num::NonZeroUsize;

use clap::Args;

use super::members::Members;
use crate::error::Error;
use crate::hash_ring::HashRing;
use crate::location::Location;
use crate::membership::Tags;

/// The maximum number of members that an error message lists.
const NAMED: usize = 5;

#[derive(Args)]
pub struct Selection {
    /// Print only the keys that a node on this host owns, and omit the owner column
    #[arg(long, group = "whose")]
    mine: bool,

    /// Print only the keys that the given node owns, and omit the owner column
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
}

pub struct Share {
    ring: HashRing<Location>,
    /// The number of owners per key. It never exceeds the number of nodes on the ring.
    copies: usize,
    /// The members that `--mine` or `--of` selects, even if they lack the tags. `None` selects all keys.
    own: Option<Vec<Location>>,
}

impl Selection {
    /// Computes the selected share for these members. Fails if the host name in `--of` does not resolve.
    pub fn share(&self, members: &Members) -> Result<Share, Error> {
        let tagged = members.iter().filter(|(_, tags)| self.fits(tags));
        let ring: HashRing<Location> = tagged.map(|(node, _)| node.clone()).collect();
        let own = match &self.of {
            Some(named) => Some(meant_by(named, members)?),
            None => self
                .mine
                .then(|| members.keys().filter(is_local).cloned().collect()),
        };
        let copies = self.copies.get().min(ring.len());
        Ok(Share { ring, copies, own })
    }

    /// Returns an explanation if no member matches the options, and `None` otherwise.
    pub fn lack(&self, share: &Share, members: &Members) -> Option<String> {
        let what = match (share.own.as_deref(), &self.of) {
            _ if members.is_empty() => return Some("the last node is leaving".into()),
            (Some([]), Some(named)) => format!("{named} is not a member of the cluster"),
            (Some([]), None) => {
                "no member runs on this host; start a node here, or select a node with --of".into()
            }
            _ if share.ring.is_empty() => {
                format!("no member has the tag {}", self.tags.join(" and "))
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
    /// Returns the number of nodes that own keys.
    pub fn nodes(&self) -> usize {
        self.ring.len()
    }

    /// Returns true if all keys are selected, because neither `--mine` nor `--of` was given.
    pub fn is_whole(&self) -> bool {
        self.own.is_none()
    }

    pub fn owners(&self, point: u32) -> impl Iterator<Item = &Location> {
        self.ring.preference_list_at(point).take(self.copies)
    }

    pub fn has(&self, point: u32) -> bool {
        let own = self.own.as_ref();
        own.is_none_or(|own| self.owners(point).any(|owner| own.contains(owner)))
    }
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
    let is_outer = |node: &&Location| {
        node.address()
            .parse()
            .is_ok_and(|ip: IpAddr| !ip.is_loopback())
    };
    let at_port = members.keys().filter(|node| node.port() == named.port());
    Ok(at_port.filter(is_outer).filter(is_local).cloned().collect())
}

/// Returns true if the node's address belongs to this host. Binding alone would not prove that, because some
/// hosts allow binding to any address. Connecting the UDP socket also checks for a route, and sends no packet.
fn is_local(node: &&Location) -> bool {
    let socket = UdpSocket::bind((node.address(), 0));
    socket.is_ok_and(|socket| socket.connect((node.address(), node.port())).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash_ring::point;

    #[test]
    fn owners_are_those_of_the_original() {
        let read = |name| std::fs::read_to_string(format!("tests/data/ring_{name}.tsv")).unwrap();
        let files = ["nodes", "lookups"].map(read);
        let selection = Selection {
            mine: false,
            of: None,
            copies: 5.try_into().unwrap(),
            tags: Vec::new(),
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
                let owners = share.owners(point(&key)).map(Location::name);
                assert!(owners.eq(row[4].split([' ', ','])), "{row:?}");
            }
        }
    }
}
