//! The handoff: a leaving node keeps serving until the remaining members have copied the keys that they need.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use indicatif::ProgressBar;
use log::{info, warn};

use super::members::Members;
use super::source::PageSource;
use super::status_exchange::POLL_INTERVAL;
use crate::base::error::Error;
use crate::base::plural::counted;
use crate::membership::Status;
use crate::protocol::placement::{Placement, ProcessId};
use crate::store::cluster::survey::is_any_serving;
use crate::store::cluster::view::View;
use crate::store::legacy::LegacyNodes;
use crate::store::rebalance::{Phase, Reason};
use crate::store::storage::Storage;
use crate::sys::Instant;

/// How long a leaving node waits while no member copies any key from it. Without this limit, a stuck member
/// would prevent the node from ever exiting.
const HANDOFF_TIMEOUT: Duration = Duration::from_mins(10);

/// How long a leaving node waits for another member to appear after all its successors have died. A new
/// member may have joined that only the dead nodes knew about.
const LAST_NODE_GRACE: Duration = Duration::from_secs(3);

/// How long the last node waits for a member that is out of service. That member returns as soon as it sees that
/// all others are leaving, but it looks only between two examinations.
const RECALL_TIMEOUT: Duration = Duration::from_secs(12);

/// How long a leaving node waits without a quorum, or while it is called but cannot call. It cannot hand over
/// any keys then.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(5);

/// The interval between log lines that report the progress of the handoff.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// The state of the handoff of a node that has left the ring.
struct Handoff<'a> {
    view: &'a View,
    storage: &'a Storage,
    legacy: &'a LegacyNodes,
    source: &'a PageSource,
    /// The number of keys that `source` had sent in earlier rebalances.
    sent_before: u64,
    /// The number of keys that this node held when it left.
    keys: usize,
    /// The placement that held the keys when this node left.
    holders: Arc<Placement>,
    /// The placement list when this node was asked to leave.
    placed: Vec<Arc<Placement>>,
    /// The members that remained when this node left, and that are expected to take over its keys.
    successors: Arc<Placement>,
    /// The time since which there has been no other member. None while there is another member.
    alone_since: Option<Instant>,
    /// Whether a member was out of service while this node was alone. It can take a moment from the return of
    /// that member until it is in the placement.
    expects_recall: bool,
}

/// Leaves the ring. Blocks until the cluster does not need this node any more, or until the handoff fails, and
/// logs the progress.
pub(crate) fn leave_and_hand_off(
    view: &View,
    storage: &Storage,
    legacy: &LegacyNodes,
    members: &Members,
    source: &PageSource,
) {
    // Leaving waits for silent members, and the placement list may have dropped them by the time it returns.
    let placed = view.routing().placements().to_vec();
    // The members start to copy while this node is still announcing its leave.
    let sent_before = source.sent.load(Relaxed);
    view.node.leave();
    if view.node.is_out_of_service() && is_any_serving(&view.node) {
        return info!(
            "skipping the handoff, because the cluster has already continued without this node"
        );
    }
    let routing = view.routing().clone();
    members.update_rebalance();
    let handoff = Handoff {
        view,
        storage,
        legacy,
        source,
        sent_before,
        keys: storage.table.keys(),
        successors: view.rebalance().current().clone(),
        holders: routing.placements()[0].clone(),
        placed,
        alone_since: None,
        expects_recall: false,
    };
    if view.node.is_out_of_service() {
        return handoff.skip("this node is out of service, and no other member serves");
    }
    handoff.wait();
}

impl Handoff<'_> {
    /// Waits until the handoff completes or fails, and logs the result.
    fn wait(mut self) {
        let (mut logged_at, mut contact_at) = (Instant::now(), Instant::now());
        // The progress bar is only drawn if stderr is a terminal. Otherwise the progress is logged.
        let bar = ProgressBar::new(self.keys as u64);
        let (mut sent, mut sent_at) = (0, Instant::now());
        while !self.is_over() {
            if self.view.is_stopped() {
                return;
            }
            let routing = self.view.routing().clone();
            // Before the store has started, no member copies keys. They stay in this node's data directory.
            if routing
                .wait
                .as_ref()
                .is_some_and(|it| it.reason.precedes_start())
                // Mutation: `routing.read_placement().is_none()` → `false` fails `all_its_nodes_have_met`.
                && routing.read_placement().is_none()
            {
                return info!("skipping the handoff, because the store has not started yet");
            }
            if routing.waits_for(Reason::SecondStore) {
                return self.skip("this node belongs to a second store");
            }
            if routing.waits_for(Reason::Outdated) {
                return self.skip("the keys of this node are outdated");
            }
            let lease_status = self.view.agreement.lease_status();
            if lease_status.is_some_and(|it| it.is_irreplaceable)
                && self.storage.disk().is_durable()
            {
                return warn!(
                    "skipping the handoff, because too few nodes are in reach; the data directory keeps its keys, \
                     and the cluster may need it to serve again"
                );
            }
            if self.is_last_node() {
                return self.finish_as_last_node();
            }
            let now_sent = self.source.sent.load(Relaxed) - self.sent_before;
            if now_sent > sent {
                (sent, sent_at) = (now_sent, Instant::now());
            }
            // The members wait for a leaving node that answers them, even if it is of no use to them.
            if self.view.node.is_out_of_service() {
                return self.give_up("this node has gone out of service");
            }
            let is_useless = self.view.node.is_unheard() && !self.may_have_only_copy();
            let has_quorum = !routing.waits_for(Reason::Majority);
            if has_quorum && !is_useless {
                contact_at = Instant::now();
            } else if contact_at.elapsed() > CONTACT_TIMEOUT {
                return self.give_up("this node cannot reach a majority of the members");
            }
            if sent_at.elapsed() > HANDOFF_TIMEOUT {
                return self.give_up("no member has copied a key from this node for ten minutes");
            }
            self.view
                .wait_for_change(self.view.changes(), POLL_INTERVAL);
            bar.set_position(now_sent);
            if bar.is_hidden() && logged_at.elapsed() >= LOG_INTERVAL {
                logged_at = Instant::now();
                info!("handoff: {now_sent} of {}", counted(self.keys, "key"));
            }
        }
        bar.finish_and_clear();
        // The wait also ends when the members have switched without this node. They may then lack its
        // keys, so the handoff must not be reported as complete.
        if self.keys > 0 && self.view.rebalance().was_left_out() {
            return self.give_up("the other members have continued without this node");
        }
        // The number of keys sent would say little, because the members also copy from the other replicas.
        let keys = counted(self.keys, "key");
        info!("handoff complete: the other members now hold this node's {keys}");
    }

    /// Skips the handoff, because no member would take the keys. That is a failure if some key may end with this node.
    fn skip(&self, why: &str) {
        if !self.storage.disk().is_durable() && self.may_have_only_copy() {
            return self.give_up(why);
        }
        warn!("skipping the handoff, because {why}");
    }

    /// Abandons an incomplete handoff. The store fails with an error if this node may have the only copy of a
    /// key. Otherwise it only logs a warning.
    fn give_up(&self, why: &str) {
        let keys = counted(self.keys, "key");
        let text = format!("the handoff of {keys} is not complete: {why}");
        if self.keys > 0 && self.may_have_only_copy() {
            self.view.fail(Error::Data(text));
        } else {
            warn!("{text}");
        }
    }

    /// Returns true if some key may have no other replica, or only replicas that are down. Such replicas may
    /// still be running, but this node cannot tell. If each of them assumed that the others keep the keys, a
    /// cluster whose nodes cannot reach each other would lose all keys without reporting a failure.
    fn may_have_only_copy(&self) -> bool {
        let routing = self.view.routing().clone();
        // All nodes of a second store are about to be stopped.
        if routing.is_second_store {
            return true;
        }
        let replicas = routing.replicas().unwrap_or(1);
        let is_other = |node: &&ProcessId| node.location != routing.me().location;
        let others: Vec<&ProcessId> = self.holders.members().filter(is_other).collect();
        // A node can lose its quorum before gossip has declared the unreachable members down.
        let awaited = routing.awaited(&[Reason::Majority]);
        let is_down = |at| self.view.node.is_down(at) || awaited.contains(at);
        let down = others.iter().filter(|node| is_down(&node.location));
        // Mutation: `down.count()` → `0` fails `do_not_exit_with_success`.
        down.count() >= others.len().min(replicas - 1)
    }

    /// Returns true if the cluster does not need this node any more. Normally that is the case once the
    /// rebalance allows the node to exit and no one-way puts are waiting to be executed.
    fn is_over(&self) -> bool {
        let has_puts = self.legacy.waiting_puts.lock().len() > 0;
        // Under consensus, a node need not wait if it is not a member and the members do not need its keys.
        let is_spare = self
            .view
            .agreement
            .lease_status()
            .is_some_and(|status| !status.is_needed);
        is_spare || (self.view.rebalance().may_exit() && !has_puts)
    }

    /// Returns true if this node has no writes to wait for, no other member remains, and there is no reason
    /// to expect another member to appear.
    fn is_last_node(&mut self) -> bool {
        if self.view.rebalance().phase() < Phase::Drained {
            // The grace keeps running. If a member that reappears for a moment restarted it each time, this node
            // would stay and keep that member from serving.
            return false;
        }
        let rebalance = self.view.rebalance();
        if !rebalance.current().is_empty() {
            self.alone_since = None;
            return false;
        }
        let alone_for = self.alone_since.get_or_insert_with(Instant::now).elapsed();
        self.expects_recall |= !self.view.node.members_out_of_service().is_empty();
        if self.expects_recall {
            return alone_for >= RECALL_TIMEOUT;
        }
        let mut successors = self.successors.members();
        let have_died = successors.any(|node| rebalance.participants.is_down(node));
        !have_died || alone_for >= LAST_NODE_GRACE
    }

    /// Ends the handoff when no other store node remains. The keys go to legacy nodes if there are any.
    fn finish_as_last_node(&self) {
        if self.view.node.has_legacy() {
            match self.legacy.hand_over_to_legacy() {
                Ok(keys) => info!("handoff complete: {}", counted(keys, "key")),
                Err(e) => self.view.fail(e),
            }
        } else if self.keys > 0 {
            self.report_remaining_keys();
        }
    }

    /// Reports the keys that nobody has taken over. If all other members have left, the operator is stopping
    /// the cluster on purpose. If some are down, the operator expects the cluster to go on, so the store fails.
    /// The exception is a member that is proven to have exited, if the store had settled without it before this
    /// node left. Nobody expects that member to take the keys.
    fn report_remaining_keys(&self) {
        let keys = counted(self.keys, "key");
        let is_durable = self.storage.disk().is_durable();
        let mut expected = self.view.out_of_reach();
        for placement in self.placed.iter().chain([&self.successors]) {
            expected.extend(placement.members().map(|node| node.location.clone()));
        }
        let mut down = self.view.node.members();
        // Mutation: `member.status == Status::Down` → `false` fails `the_last_node_fails`.
        down.retain(|member| member.status == Status::Down && !member.is_legacy());
        down.retain(|member| expected.contains(&member.location));
        if let Some(first) = down.first() {
            let outcome = if is_durable {
                "its data directory keeps the keys"
            } else {
                "it has no data directory"
            };
            self.view.fail(Error::Data(format!(
                "the handoff of {keys} is not complete: this node cannot reach any other member, such as \
                 {}; {outcome}",
                first.location
            )));
        } else if is_durable {
            warn!("this was the last node of its cluster; its data directory keeps {keys}");
        } else {
            warn!(
                "this was the last node of its cluster and it has no data directory, so the cluster \
                 has lost {keys}"
            );
        }
    }
}
