//! `Members`: tells the rebalance who takes part, as gossip or the consensus knows it.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::error::Error;
use crate::membership::Status;
use crate::node::Node;
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::consensus::{Host, LeaseStatus, LocalView};
use crate::store::partitions::confirmations::Confirmations;
use crate::store::partitions::guard::PartitionGuard;
use crate::store::partitions::losses::PartitionLosses;
use crate::store::placement::NodeId;
use crate::store::rebalance::{Authority, MemberSnapshot, Rebalance, Routing};

/// Brings changes of the members into the rebalance. Shared by threads.
pub(crate) struct Members {
    view: Arc<View>,
    peers: Arc<Peers>,
    confirmations: Arc<Confirmations>,
    guard: Arc<PartitionGuard>,
    losses: Arc<PartitionLosses>,
}

impl Members {
    pub fn new(
        view: &Arc<View>,
        peers: &Arc<Peers>,
        confirmations: &Arc<Confirmations>,
        guard: &Arc<PartitionGuard>,
        losses: &Arc<PartitionLosses>,
    ) -> Arc<Members> {
        Arc::new(Members {
            view: view.clone(),
            peers: peers.clone(),
            confirmations: confirmations.clone(),
            guard: guard.clone(),
            losses: losses.clone(),
        })
    }

    /// Takes over the members from the consensus or, without one, from gossip.
    /// Called by the node's and the store's own threads: it may compute a ring.
    pub fn update_rebalance(&self) {
        let revision = self.view.node.revision();
        if self.view.routing().stops_on_split() {
            self.view.node.require_proof();
        }
        self.confirmations.update_quorum();
        let mut rebalance = self.view.rebalance();
        let is_news = self.view.members_revision() != revision;
        let mut dropped = Vec::new();
        if let Some(standing) = self.view.agreement.standing() {
            let (authority, members) = by_consensus(&standing);
            dropped = rebalance.peers();
            rebalance.follow(authority, members);
            dropped.retain(|node| rebalance.is_gone(node));
        } else {
            self.follow_gossip(&mut rebalance, is_news);
        }
        drop(rebalance);
        dropped
            .iter()
            .for_each(|node| self.peers.close_connections(&node.location));
        if is_news {
            self.confirmations.update_quorum();
            self.view.set_members_revision(revision);
        }
        let routing = self.view.routing();
        self.guard.remember_members(&routing);
        self.losses.update(&self.view.node, &routing);
    }

    /// Stops serving after an isolation, and takes the members from gossip if it has news.
    fn follow_gossip(&self, rebalance: &mut Rebalance, is_news: bool) {
        let has_contact = self.view.node.has_contact();
        let isolations = self.view.node.isolations();
        if !has_contact || isolations != rebalance.isolations() {
            rebalance.on_isolation(isolations);
        }
        if is_news || rebalance.is_agreed() {
            let (authority, members) = by_gossip(&self.view.node);
            if rebalance.stops_on_split() {
                // What was confirmed for the members before may not count for these.
                self.view.set_quorum_until(0);
                rebalance.set_quorum(false);
            }
            rebalance.follow(authority, members);
        }
    }
}

impl Host for Members {
    fn sight(&self) -> Option<LocalView> {
        let routing = self.view.routing();
        let sight = || sight(&self.view.node, &routing, self.view.is_current(&routing));
        routing.stops_on_split().then(sight)
    }

    fn on_change(&self) {
        self.update_rebalance();
    }

    fn fail(&self, why: Error) {
        self.view.fail(why);
    }
}

/// The processes that take part, as gossip knows them.
fn by_gossip(node: &Node) -> (Authority, MemberSnapshot) {
    let snapshot = node.snapshot();
    let members = MemberSnapshot {
        me: NodeId::from(&snapshot.own),
        live: snapshot.live.iter().map(NodeId::from).collect(),
        leaving: snapshot.leaving.iter().map(NodeId::from).collect(),
    };
    (
        Authority::Gossip {
            has_out_of_reach: !node.out_of_reach().is_empty(),
        },
        members,
    )
}

/// The processes that take part, as the members have agreed. A process without a seat knows only itself.
fn by_consensus(standing: &LeaseStatus) -> (Authority, MemberSnapshot) {
    let LeaseStatus {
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
fn sight(node: &Node, routing: &Routing, may_act: bool) -> LocalView {
    let snapshot = node.snapshot();
    let placement = || routing.current().members().cloned().collect();
    LocalView {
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
