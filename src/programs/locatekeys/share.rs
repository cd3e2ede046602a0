//! `Share`: which nodes own a key, and whether it is among the keys that were asked for.

use std::net::{IpAddr, UdpSocket};
use std::num::NonZeroUsize;

use clap::Args;

use super::members::Members;
use crate::error::Error;
use crate::hash_ring::HashRing;
use crate::location::Location;
use crate::membership::Tags;

/// The members that a message names.
const NAMED: usize = 5;

#[derive(Args)]
pub struct Selection {
    /// Print only the keys that a node of this host owns, without the owner
    #[arg(long, group = "whose")]
    mine: bool,

    /// The same for this node
    #[arg(long, value_name = "HOST:PORT", group = "whose")]
    of: Option<Location>,

    /// Give each key N owners, printed with commas, in the order in which they take over
    ///
    /// With --mine or --of, a key is in the share of each of them.
    #[arg(long, value_name = "N", default_value = "1")]
    copies: NonZeroUsize,

    /// Spread the keys over the nodes that have this tag; if given several times, all of the tags
    #[arg(long = "tag", value_name = "NAME[=VALUE]")]
    tags: Vec<String>,
}

pub struct Share {
    ring: HashRing<Location>,
    /// At most the nodes on the ring.
    copies: usize,
    /// The members whose keys are asked for, also those without the tags. None: all keys.
    own: Option<Vec<Location>>,
}

impl Selection {
    /// The share among these members. Fails if the name of `--of` does not resolve.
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

    /// Which node the options name that is not there.
    pub fn lack(&self, share: &Share, members: &Members) -> Option<String> {
        let what = match (share.own.as_deref(), &self.of) {
            _ if members.is_empty() => return Some("the last node is leaving".into()),
            (Some([]), Some(named)) => format!("{named} is no member"),
            (Some([]), None) => {
                "no member has an address of this host: start a node, or give --of".into()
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
    /// The number of nodes that own keys.
    pub fn nodes(&self) -> usize {
        self.ring.len()
    }

    /// Are all keys asked for?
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

/// The members at that address. A loopback address also stands for the one that this host advertises.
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

/// Has it an address of this host? Some hosts bind any address, but have no route from it. No packet is sent.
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
