//! Where a store gets its members from: gossip, or the [`consensus`](super::consensus).

use std::collections::BTreeSet;

use crate::membership::Status;
use crate::node::Node;
use crate::store::consensus::{Sight, Standing};
use crate::store::placement::NodeId;
use crate::store::rebalance::{Authority, MemberSnapshot, Routing};

/// The processes that take part, as gossip knows them.
pub(crate) fn by_gossip(node: &Node) -> (Authority, MemberSnapshot) {
    let snapshot = node.snapshot();
    let members = MemberSnapshot {
        me: NodeId::from(&snapshot.own),
        live: snapshot.live.iter().map(NodeId::from).collect(),
        leaving: snapshot.leaving.iter().map(NodeId::from).collect(),
    };
    (
        Authority::Gossip {
            has_silent: !node.silent().is_empty(),
        },
        members,
    )
}

/// The processes that take part, as the members have agreed. A process without a seat knows only itself.
pub(crate) fn by_consensus(standing: &Standing) -> (Authority, MemberSnapshot) {
    let Standing {
        me, configuration, ..
    } = standing;
    let is_member = configuration.contains(me);
    let leaving = configuration
        .seats
        .iter()
        .filter(|seat| is_member && seat.is_leaving && seat.node != *me);
    let members = MemberSnapshot {
        me: me.clone(),
        live: match is_member {
            true => configuration.placement(),
            false => BTreeSet::from([me.clone()]),
        },
        leaving: leaving.map(|seat| seat.node.clone()).collect(),
    };
    let absent = configuration
        .absent
        .iter()
        .map(|seat| seat.node.location.clone())
        .collect();
    (Authority::Consensus { is_member, absent }, members)
}

/// What the consensus is told of gossip and of a store with that snapshot, which `may_act` by it or not.
pub(crate) fn sight(node: &Node, routing: &Routing, may_act: bool) -> Sight {
    let snapshot = node.snapshot();
    let placement = || routing.current().members().cloned().collect();
    Sight {
        generation: snapshot.own.generation,
        is_leaving: snapshot.own.status == Status::Left,
        ring: snapshot
            .live
            .into_iter()
            .map(|member| member.location)
            .collect(),
        ended: node.ended(),
        serving: (may_act && routing.is_serving()).then(placement),
        is_settled: routing.is_settled(),
    }
}

/// Is a decision due, because the placement has other nodes than the ring?
pub(crate) fn is_decision_due(node: &Node, routing: &Routing) -> bool {
    let placed = routing.current().members().map(|node| &node.location);
    routing.is_agreed() && !placed.eq(node.snapshot().live.iter().map(|member| &member.location))
}
