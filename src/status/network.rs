//! `NetworkStatus`: the membership of a cluster as its members see it, and whether they agree.
//!
//! Members agree when their membership digests are equal. A digest is a hash of the records of all live members.
//! Legacy nodes and Python nodes have no digest, so their rings are compared instead.

mod output;
mod query;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::base::location::Location;
use crate::hashing::hash_ring::HashRing;
use crate::membership::{Gossip, Member, MemberTable};

pub(crate) use output::member_json;

/// The combined membership views of all members of a cluster.
#[derive(Debug, Clone)]
pub struct NetworkStatus {
    /// The name of the cluster. It is only the service type if all members are legacy nodes or Python nodes.
    pub network: Arc<str>,
    /// The most common membership digest among the members that replied.
    pub digest: Option<u64>,
    /// Every member that any node knows about. Live members come first, and each group is sorted by location.
    pub members: Vec<MemberStatus>,
}

/// The status of one member of a cluster.
#[derive(Debug, Clone)]
pub struct MemberStatus {
    /// The newest record that any node has for this member.
    pub member: Member,
    /// The member's share of the ring, from 0 to 1. `None` if the member is not live.
    pub share: Option<f64>,
    /// Whether the member agrees with the others.
    pub agreement: Agreement,
}

/// Whether a member has the same list of live members as most other members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Agreement {
    /// The member has the same list.
    Agrees,
    /// The member has a different list, or belongs to another cluster.
    Differs,
    /// The member has not joined a cluster yet.
    Joining,
    /// The member did not reply.
    NoAnswer,
    /// The member is down or has left, so it was not called.
    Gone,
}

/// The reply of one member.
enum Reply {
    /// All membership records that the member knows.
    State(Gossip),
    /// The nodes on a legacy node's ring. Legacy nodes keep no membership records.
    Ring(BTreeSet<Location>),
    /// The member did not reply in time.
    None,
}

impl NetworkStatus {
    /// Returns the live members, which are the members on the ring.
    pub fn live(&self) -> impl Iterator<Item = &MemberStatus> {
        let members = self.members.iter();
        members.filter(|member| member.agreement != Agreement::Gone)
    }

    /// Returns true if every live member replied and agrees with the others.
    pub fn is_agreed(&self) -> bool {
        self.live()
            .all(|member| member.agreement == Agreement::Agrees)
    }

    /// Compares the replies from the members of the cluster named `network`. `known` contains the merged
    /// records from all replies.
    fn compare(
        network: Arc<str>,
        known: &MemberTable,
        replies: &BTreeMap<Location, Reply>,
    ) -> NetworkStatus {
        let digest = most_common_digest(&network, known, replies);
        let live: BTreeSet<Location> = live(known).cloned().collect();
        let ring: HashRing<Location> = live.iter().cloned().collect();
        let shares: BTreeMap<&Location, f64> = ring.shares().into_iter().collect();
        let expected_ring = match digest {
            Some(_) => Some(&live),
            None => most_common_ring(replies),
        };
        let agreement = |location: &Location| match replies.get(location) {
            _ if !live.contains(location) => Agreement::Gone,
            Some(Reply::State(gossip)) if gossip.joins.is_some() => Agreement::Joining,
            Some(Reply::State(gossip)) => {
                let is_same = gossip.network == network && gossip.sender == *location;
                agrees(is_same && Some(gossip.digest) == digest)
            }
            Some(Reply::Ring(nodes)) => {
                agrees(Some(nodes) == expected_ring && nodes.contains(location))
            }
            Some(Reply::None) | None => Agreement::NoAnswer,
        };
        let status = |member: &Member| MemberStatus {
            member: member.clone(),
            share: shares.get(&member.location).copied(),
            agreement: agreement(&member.location),
        };
        let mut members: Vec<MemberStatus> = known.iter().map(status).collect();
        members.sort_by_key(|member| member.agreement == Agreement::Gone);
        NetworkStatus {
            network,
            digest,
            members,
        }
    }
}

fn agrees(agrees: bool) -> Agreement {
    if agrees {
        Agreement::Agrees
    } else {
        Agreement::Differs
    }
}

fn live(known: &MemberTable) -> impl Iterator<Item = &Location> {
    let live = known.iter().filter(|member| member.status.is_live());
    live.map(|member| &member.location)
}

/// Returns the digest that most members report. In a tie, prefers the digest that matches the newest records.
fn most_common_digest(
    network: &str,
    known: &MemberTable,
    replies: &BTreeMap<Location, Reply>,
) -> Option<u64> {
    let digest = |reply: &Reply| match reply {
        Reply::State(gossip) if *gossip.network == *network => Some(gossip.digest),
        _ => None,
    };
    let digests: Vec<u64> = replies.values().filter_map(digest).collect();
    let count = |digest| digests.iter().filter(|other| **other == digest).count();
    let newest = known.digest();
    let rank = |digest: &u64| (count(*digest), *digest == newest, *digest);
    digests.iter().copied().max_by_key(rank)
}

/// Returns the ring that most legacy nodes report. In a tie, prefers the larger ring.
fn most_common_ring(replies: &BTreeMap<Location, Reply>) -> Option<&BTreeSet<Location>> {
    let mut counts: BTreeMap<&BTreeSet<Location>, usize> = BTreeMap::new();
    for reply in replies.values() {
        if let Reply::Ring(ring) = reply {
            *counts.entry(ring).or_default() += 1;
        }
    }
    let rings = counts.keys().copied();
    rings.max_by_key(|ring| (counts[ring], ring.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::{Status, Tags};

    fn location(port: u16) -> Location {
        Location::new("10.0.0.1", port).unwrap()
    }

    fn member(port: u16, status: Status) -> Member {
        Member {
            location: location(port),
            incarnation: 1_700_000_000_000,
            status,
            generation: 1_700_000_000_000,
            tags: Tags::default(),
        }
    }

    fn state(port: u16, digest: u64) -> (Location, Reply) {
        let gossip = Gossip {
            sender: location(port),
            network: "n".into(),
            digest,
            members: Vec::new(),
            full: true,
            learned: false,
            joins: None,
            forget_in: BTreeMap::new(),
            ended: BTreeSet::new(),
            refused: 0,
        };
        (location(port), Reply::State(gossip))
    }

    /// Builds the status of four live members and one member that is down. The arguments choose whether the
    /// second member agrees, which ring the third (a legacy node) has, and whether the fourth replies.
    pub(super) fn status(second_agrees: bool, ring: &[u16], fourth_replies: bool) -> NetworkStatus {
        let mut known = MemberTable::default();
        for port in [1, 2, 3, 4] {
            known.merge(member(port, Status::Alive));
        }
        known.merge(member(0x10, Status::Down));
        let digest = known.digest();
        let second = if second_agrees { digest } else { digest + 1 };
        let mut replies = BTreeMap::from([state(1, digest), state(2, second), state(4, digest)]);
        let nodes = ring.iter().map(|port| location(*port)).collect();
        replies.insert(location(3), Reply::Ring(nodes));
        if !fourth_replies {
            replies.insert(location(4), Reply::None);
        }
        NetworkStatus::compare("n".into(), &known, &replies)
    }

    #[test]
    fn members_agree_by_their_digests_and_legacy_nodes_by_their_rings() {
        use Agreement::{Agrees, Differs, Gone, NoAnswer};
        let agreements = |status: &NetworkStatus| -> Vec<Agreement> {
            status.members.iter().map(|row| row.agreement).collect()
        };
        assert!(status(true, &[1, 2, 3, 4], true).is_agreed());
        assert_eq!(
            agreements(&status(false, &[1, 2, 4], true)),
            [Agrees, Differs, Differs, Agrees, Gone]
        );
        let unanswered = status(true, &[1, 2, 3, 4], false);
        assert_eq!(
            agreements(&unanswered),
            [Agrees, Agrees, Agrees, NoAnswer, Gone]
        );
        assert!(!unanswered.is_agreed());
    }

    #[test]
    fn the_shares_of_the_live_members_add_up_to_one() {
        let status = status(true, &[], true);
        let shares: f64 = status.members.iter().filter_map(|row| row.share).sum();
        assert!((shares - 1.0).abs() < 1e-9, "{shares}");
        assert_eq!(status.live().count(), 4);
    }
}
