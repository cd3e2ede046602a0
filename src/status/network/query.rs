//! Asks all members of a cluster for their view of the membership.
//!
//! The query starts at one peer, continues with every live member that the peer knows, and then asks any further
//! members that those replies mention. The replies are merged in the same way as gossip, so the newest record of
//! each member wins. If the peer and all nodes on its ring are legacy nodes, there are no records, and every node on a
//! member's ring counts as a live member.
//!
//! Members can disagree briefly, because they are not asked at the same instant and a change takes a moment to
//! spread. If they disagree, the query is therefore repeated for as long as a change needs to spread through a
//! large cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::{Agreement, NetworkStatus, Reply, live};
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::parallel::parallel_map;
use crate::locator::{TBaseSyncClient, TLocatorSyncClient};
use crate::membership::{Gossip, Member, MemberTable};
use crate::rpc::dialer::Dialer;
use crate::status::calls::{PARALLEL, call};
use crate::sys::thread;

/// The maximum number of rounds in which newly discovered members are asked. Unless the cluster is partitioned,
/// the first reply already names all members.
const ROUNDS: usize = 4;

/// The maximum number of times that the whole query runs while members disagree.
const ATTEMPTS: usize = 5;

/// The pause between two attempts. The pauses add up to 2 s, which is enough for a change to reach a thousand
/// members.
const PAUSE: Duration = Duration::from_millis(500);

impl NetworkStatus {
    /// Asks `peer` and then every member for their view of the membership. Repeats the query a few times if the
    /// members disagree.
    ///
    /// Blocks for several seconds if members disagree or do not reply.
    ///
    /// # Errors
    /// Fails if the peer cannot be called.
    pub fn ask(dialer: &Dialer, peer: &Location) -> Result<NetworkStatus, Error> {
        let mut status = NetworkStatus::ask_once(dialer, peer)?;
        for _ in 1..ATTEMPTS {
            let has = |agreement| status.live().any(|row| row.agreement == agreement);
            // A joining node that has found a member will finish in a moment, so it is worth asking again.
            // A joining node that is still alone may keep waiting for a long time.
            let is_joining = has(Agreement::Joining) && status.live().count() > 1;
            if !has(Agreement::Differs) && !is_joining {
                break;
            }
            thread::sleep(PAUSE);
            status = NetworkStatus::ask_once(dialer, peer)?;
        }
        Ok(status)
    }

    /// Like [`ask`](NetworkStatus::ask), but does not repeat the query if the members disagree.
    ///
    /// # Errors
    /// As for [`ask`](NetworkStatus::ask).
    pub fn ask_once(dialer: &Dialer, peer: &Location) -> Result<NetworkStatus, Error> {
        let (network, first) = first_reply(dialer, peer)?;
        let has_records = matches!(first, Reply::State(_));
        let mut known = MemberTable::default();
        let mut replies = BTreeMap::new();
        let merge = |known: &mut MemberTable, reply: &Reply| {
            let members = match reply {
                Reply::State(gossip) if gossip.network == network => gossip.members.clone(),
                Reply::Ring(ring) if !has_records => {
                    let record = |node: &Location| Member::legacy(node.clone(), 0);
                    ring.iter().map(record).collect()
                }
                _ => Vec::new(),
            };
            for member in members {
                known.merge(member);
            }
        };
        merge(&mut known, &first);
        for _ in 0..ROUNDS {
            let is_new = |location: &&Location| !replies.contains_key(*location);
            let new: Vec<Location> = live(&known).filter(is_new).cloned().collect();
            if new.is_empty() {
                break;
            }
            let new = parallel_map(&new, PARALLEL, |location| {
                (location.clone(), reply_of(dialer, location))
            });
            for (_, reply) in &new {
                merge(&mut known, reply);
            }
            replies.extend(new);
        }
        Ok(NetworkStatus::compare(network, &known, &replies))
    }
}

/// Returns the name of the cluster and the peer's membership state. If the peer is a legacy node, returns the state
/// of another node on its ring, or else the ring itself.
fn first_reply(dialer: &Dialer, peer: &Location) -> Result<(Arc<str>, Reply), Error> {
    let named = |gossip: Gossip| (gossip.network.clone(), Reply::State(gossip));
    match state_of(dialer, peer) {
        Err(e) if e.is_unknown_method() => (),
        state => return state.map(named),
    }
    let mut ring = ring_of(dialer, peer)?;
    if let Some(gossip) = ring.iter().find_map(|node| state_of(dialer, node).ok()) {
        return Ok(named(gossip));
    }
    // A node that is starting or leaving may list nobody, and an empty cluster would count as agreed.
    if ring.is_empty() {
        ring.insert(peer.clone());
    }
    let service_type = call(dialer, peer, |peer| peer.service_type())?;
    Ok((service_type.into(), Reply::Ring(ring)))
}

fn reply_of(dialer: &Dialer, location: &Location) -> Reply {
    match state_of(dialer, location) {
        Ok(gossip) => Reply::State(gossip),
        Err(e) if e.is_unknown_method() => {
            ring_of(dialer, location).map_or(Reply::None, Reply::Ring)
        }
        Err(_) => Reply::None,
    }
}

fn state_of(dialer: &Dialer, location: &Location) -> Result<Gossip, Error> {
    call(dialer, location, |peer| {
        let gossip = Gossip::try_from(peer.members()?);
        gossip.map_err(|e| e.to_string().into())
    })
}

fn ring_of(dialer: &Dialer, location: &Location) -> Result<BTreeSet<Location>, Error> {
    call(dialer, location, |peer| {
        let all = peer.get_all()?;
        Ok(all.iter().filter_map(|node| node.try_into().ok()).collect())
    })
}
