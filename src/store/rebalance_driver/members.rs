//! `Members`: passes the current members to the rebalance, from consensus or, until that starts, from gossip.

use std::collections::BTreeSet;
use std::sync::Arc;

use log::warn;

use crate::base::error::Error;
use crate::base::location::Location;
use crate::membership::Status;
use crate::node::Node;
use crate::protocol::placement::ProcessId;
use crate::store::cluster::peers::Peers;
use crate::store::cluster::view::View;
use crate::store::consensus::{Host, LeaseStatus, LocalView};
use crate::store::rebalance::{
    Authority, Liveness, MemberSnapshot, Reason, Rebalance, Role, Routing, VoteResult,
};

/// Applies membership changes to the rebalance. Threads share one instance.
pub(crate) struct Members {
    view: Arc<View>,
    peers: Arc<Peers>,
}

impl Members {
    pub fn new(view: &Arc<View>, peers: &Arc<Peers>) -> Arc<Members> {
        Arc::new(Members {
            view: view.clone(),
            peers: peers.clone(),
        })
    }

    /// Updates the rebalance with the members that consensus has chosen or, without consensus, with the
    /// members that gossip reports. This may compute a new ring, so only background threads call it.
    pub fn update_rebalance(&self) {
        // The revision is read before the members, so that a change in between is picked up by the next call.
        let revision = self.view.node.revision();
        // A node that is out of service is not on its own ring. The rebalance would take it for a leaving node.
        if self.view.node.is_out_of_service() {
            return self.view.rebalance().on_out_of_service();
        }
        let mut rebalance = self.view.rebalance();
        let has_changed = self.view.members_revision() != revision;
        let node = &self.view.node;
        let liveness = Liveness {
            out_of_service: node.members_out_of_service().into_keys().collect(),
            silent: node.silent_records().iter().map(Into::into).collect(),
            expected: node.expected_members(),
        };
        rebalance.observe(liveness, node.time());
        // Under consensus, gossip knows this process by another generation than the rebalance does.
        let own = ProcessId {
            generation: self.view.node.generation(),
            ..rebalance.me().clone()
        };
        rebalance.record.add_process(&own);
        let mut removed = Vec::new();
        if let Some(lease_status) = self.view.agreement.lease_status() {
            let (authority, members) = by_consensus(&lease_status);
            removed = rebalance.peers();
            rebalance.follow(authority, members);
            removed.retain(|node| rebalance.is_gone(node));
        } else {
            self.follow_gossip(&mut rebalance, has_changed);
        }
        // Releasing the lock publishes the new snapshot, which must happen before the revision is recorded.
        drop(rebalance);
        for node in &removed {
            self.peers.close_connections(&node.location);
        }
        if has_changed {
            self.view.set_members_revision(revision);
        }
    }

    /// Tells gossip that nobody runs at the former addresses of the members any more.
    pub fn report_moves(&self) {
        let out_of_reach = self.view.out_of_reach();
        if out_of_reach.is_empty() {
            return;
        }
        let rebalance = self.view.rebalance();
        let mut former: Vec<ProcessId> = rebalance.facts().former_processes().cloned().collect();
        // Gossip can declare a peer down before the rebalance hears of it.
        let peers = rebalance.peers();
        former.retain(|process| peers.iter().all(|peer| peer.location != process.location));
        drop(rebalance);
        for ProcessId {
            location,
            generation,
            ..
        } in &former
        {
            if out_of_reach.contains(location) {
                self.view.node.report_exit(location, *generation);
            }
        }
    }

    /// Stops serving if this node has been isolated, and applies the members from gossip if they have
    /// changed.
    fn follow_gossip(&self, rebalance: &mut Rebalance, has_changed: bool) {
        let has_contact = self.view.node.has_contact();
        let isolations = self.view.node.isolations();
        if !has_contact || isolations != rebalance.isolations() {
            rebalance.on_isolation(isolations);
        }
        if has_changed || rebalance.is_agreed() {
            let (authority, members) = by_gossip(&self.view.node);
            // The node may have gone out of service, and left its own ring, since the caller checked.
            if self.view.node.is_out_of_service() {
                return;
            }
            rebalance.follow(authority, members);
        }
    }
}

impl Host for Members {
    fn local_view(&self) -> Option<LocalView> {
        let routing = self.view.routing();
        if routing.is_second_store {
            return None;
        }
        Some(local_view(&self.view, &routing))
    }

    fn is_rival(&self, peer: &Location) -> bool {
        // A node that has restarted serves nothing yet, and its directory gets a verdict instead.
        let is_witness = self.view.rebalance().role() == Role::Witness;
        is_witness && self.view.is_rival(peer)
    }

    fn check_store_of(&self, peer: &Location) -> Result<(), Error> {
        self.view.check_store_of(peer)
    }

    fn declare_gone(&self, location: &Location) -> bool {
        let status = self.view.agreement.lease_status();
        let voters = status.as_ref().map_or(&[][..], |it| &it.unreached);
        let was_awaited = self.view.rebalance().declare_gone(location, voters);
        if was_awaited {
            warn!(
                "continuing without {location}, because an operator declared it gone. Keys that only this \
                 member holds are lost. If it is still running, writes that it acknowledges will be lost too"
            );
        }
        was_awaited
    }

    fn on_change(&self) {
        self.update_rebalance();
    }

    fn fail(&self, why: Error) {
        self.view.fail(why);
    }
}

/// Returns the members as gossip reports them.
fn by_gossip(node: &Node) -> (Authority, MemberSnapshot) {
    let snapshot = node.snapshot();
    let members = MemberSnapshot {
        me: ProcessId::from(&snapshot.own),
        live: snapshot.live.iter().map(ProcessId::from).collect(),
        leaving: snapshot.leaving.iter().map(ProcessId::from).collect(),
    };
    let authority = Authority {
        vote: None,
        awaited: node.out_of_reach().into_iter().map(|(at, _)| at).collect(),
    };
    (authority, members)
}

/// Returns the members that consensus has chosen. A process that is not a voting member sees only itself.
pub(super) fn by_consensus(lease_status: &LeaseStatus) -> (Authority, MemberSnapshot) {
    let LeaseStatus {
        me, configuration, ..
    } = lease_status;
    let is_member = configuration.contains(me);
    let leaving = configuration
        .members
        .iter()
        .filter(|member| is_member && member.is_leaving && member.node != *me);
    let members = MemberSnapshot {
        me: me.clone(),
        live: if is_member {
            configuration.placement()
        } else {
            BTreeSet::from([me.clone()])
        },
        leaving: leaving.map(|member| member.node.clone()).collect(),
    };
    // Two members that had one address never held the same write, so they count once.
    let absent: BTreeSet<Location> = configuration
        .absent
        .iter()
        .map(|member| member.node.location.clone())
        .collect();
    let authority = Authority {
        vote: Some(VoteResult {
            is_member,
            absent: absent.into_iter().collect(),
            smallest_placement: configuration.smallest_placement,
        }),
        awaited: lease_status.awaited.clone(),
    };
    (authority, members)
}

/// Summarizes the state of gossip and of the store for the consensus module.
fn local_view(view: &View, routing: &Routing) -> LocalView {
    let (node, may_act) = (&view.node, view.is_current(routing));
    let snapshot = node.snapshot();
    let placement = || routing.current().members().cloned().collect();
    // The nodes of the first settled placement become the voters.
    let lacks_nodes = routing
        .wait
        .iter()
        .any(|it| matches!(it.reason, Reason::Nodes { .. }));
    LocalView {
        generation: snapshot.own.generation,
        is_leaving: snapshot.own.status == Status::Left,
        ring: snapshot
            .live
            .into_iter()
            .map(|member| member.location)
            .collect(),
        exited: node.ended(),
        serving: (may_act && routing.is_serving()).then(placement),
        is_settled: routing.is_settled() && !lacks_nodes,
        is_out_of_service: node.is_out_of_service(),
        holds_store: !routing.is_agreed()
            && (routing.read_placement().is_some() || routing.wait.is_none())
            && view.rebalance().holds_store(),
        cluster_size: routing.cluster_size,
        gone: routing.declared_gone.clone(),
        founders: BTreeSet::new(),
    }
}

/// Returns true if the members may be about to change. The node must then not
/// report that it is settled, because an operator takes that as permission to stop the next node.
pub(crate) fn is_decision_due(view: &View, routing: &Routing) -> bool {
    let Some(status) = view.agreement.lease_status() else {
        // Before the first vote, the store cannot go on without any of its members.
        return true;
    };
    let (placement, live) = (status.configuration.placement(), view.node.snapshot().live);
    let placed = placement.iter().map(|node| &node.location);
    let is_steady = status.is_steady
        && view.agreement.has_lease(routing.me())
        && routing.current().members().eq(&placement)
        && placed.eq(live.iter().map(|member| &member.location));
    !is_steady
}
