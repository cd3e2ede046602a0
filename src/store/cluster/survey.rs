//! Asks the running nodes of a cluster about themselves, while this node is not one of its members.

use std::collections::BTreeSet;

use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::parallel::parallel_map;
use crate::diststore::{NodeStats, StoreSyncClient, TStoreSyncClient};
use crate::locator::TLocatorSyncClient;
use crate::membership::{Gossip, networks_fit};
use crate::node::Node;
use crate::protocol::SERVICE;
use crate::rpc::dialer::Timeouts;

/// The timeouts for asking a node before the join. They are short, because a member that is down delays the
/// start by this long.
const TIMEOUTS: Timeouts = Timeouts::of_millis(500, 500);

/// The number of nodes that are asked in parallel.
const PARALLEL: usize = 32;

/// What a running node said when it was asked before the join.
pub(crate) struct Answer {
    /// The address that was called.
    pub address: Location,
    pub gossip: Gossip,
    protocol: Option<i32>,
    pub stats: Option<NodeStats>,
}

/// Asks the nodes at `addresses`, and then the other members that those in the cluster `network` know.
pub(crate) fn survey(node: &Node, network: &str, addresses: &BTreeSet<Location>) -> Vec<Answer> {
    let ask_all = |addresses: Vec<&Location>| -> Vec<Answer> {
        let answers = parallel_map(&addresses, PARALLEL, |address| ask(node, address));
        answers.into_iter().flatten().collect()
    };
    let own = node.location();
    let mut answers = ask_all(addresses.iter().filter(|it| *it != own).collect());
    let is_unasked = |location: &&Location| {
        if *location == own {
            // A process on another host may advertise the same address as this one.
            !node.endpoint().holds_address()
        } else {
            !addresses.contains(*location)
        }
    };
    let others: BTreeSet<&Location> = answers
        .iter()
        .filter(|answer| networks_fit(&answer.gossip.network, network))
        .flat_map(|answer| &answer.gossip.members)
        .filter(|member| member.status.is_live() && !member.is_legacy())
        .map(|member| &member.location)
        .filter(is_unasked)
        .collect();
    let more = ask_all(others.into_iter().collect());
    answers.extend(more);
    answers
}

/// Returns true if another member says that it serves. A node that is out of service declares nobody down, so it has to
/// ask.
pub(crate) fn is_any_serving(node: &Node) -> bool {
    let answers = survey(node, SERVICE, &node.ring().nodes().cloned().collect());
    let mut stats = answers.iter().flat_map(|answer| &answer.stats);
    stats.any(|it| it.serving == Some(true) && it.is_stopped != Some(true))
}

/// Asks one node. Returns `None` if it does not reply, or if it is a legacy node.
fn ask(node: &Node, address: &Location) -> Option<Answer> {
    let dialer = node.dialer();
    let replies = dialer.call_with_timeouts(TIMEOUTS, StoreSyncClient::new, address, |peer| {
        Ok((peer.members()?, peer.stats(false).ok()))
    });
    let (gossip, stats) = replies.ok()?;
    Some(Answer {
        address: address.clone(),
        protocol: gossip.protocol,
        gossip: Gossip::try_from(gossip).ok()?,
        stats,
    })
}

/// Fails if a node of another version serves, or if no node of this version runs beside it.
pub(crate) fn check_protocols(node: &Node, answers: &[Answer]) -> Result<(), Error> {
    let has_own_version = answers.iter().any(|it| it.protocol == node.protocol());
    for answer in answers {
        if let Some(stats) = &answer.stats
            && (stats.serving == Some(true) || !has_own_version)
        {
            node.check_protocol(&answer.gossip.sender, answer.protocol)
                .map_err(Error::Usage)?;
        }
    }
    Ok(())
}
