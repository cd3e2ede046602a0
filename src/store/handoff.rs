//! Keeps a leaving node running until the other members hold its ranges, and says what has become of its keys.

use std::sync::Arc;
use std::time::Duration;

use log::{info, warn};

use super::cluster::survey::is_any_serving;
use super::consensus::LeaseStatus;
use super::local::Epoch;
use super::log_store::LogStore;
use super::members::Wait;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::plural::counted;
use crate::protocol::ranges::Ranges;
use crate::sys::Instant;

/// How often a leaving node looks whether the others have its keys.
const POLL: Duration = Duration::from_millis(10);

/// How long the last member waits for a node that is out of service. That node returns as soon as it sees that all
/// others are leaving, but it looks only between two examinations. Gossip removes a dead node in less time.
const RECALL_TIME: Duration = Duration::from_secs(12);

const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// A leaving node gives up when it has not served for this long.
const ALONE_TIME: Duration = Duration::from_secs(5);

/// It also gives up when nobody has copied from it for this long.
const IDLE_TIME: Duration = Duration::from_mins(10);

struct Handoff<'a> {
    store: &'a LogStore,
    /// The epoch in which the node was asked to leave, and its ranges and keys at that time.
    first: Arc<Epoch>,
    held: Ranges,
    keys: usize,
}

impl LogStore {
    /// Leaves the ring, and waits until other members hold this node's ranges. Blocks.
    ///
    /// # Errors
    /// Fails if the node gives up while it may have the only copies of some keys.
    pub fn leave(&self) -> Result<(), Error> {
        let first = self.local().epoch();
        let (held, keys) = (self.held(), self.own_keys());
        self.node.leave();
        first.map_or(Ok(()), |first| {
            Handoff {
                store: self,
                first,
                held,
                keys,
            }
            .wait()
        })
    }

    /// Returns the ranges of which this node has all keys, even if it has restarted and does not serve them yet.
    fn held(&self) -> Ranges {
        self.log.end().standing.held
    }

    /// Says what would be lost if the process exited now.
    pub fn at_risk(&self) -> String {
        // A second signal must not wait for the log's lock, so the tail is left out.
        let keys = counted(self.local().table.keys(), "key");
        match self.local().epoch().map_or(1, |it| it.fewest_holders) {
            ..=1 => format!("no other node holds the {keys} here"),
            holders => format!(
                "{keys} will be missing one of {holders} replicas until the cluster has rebalanced"
            ),
        }
    }
}

impl Handoff<'_> {
    fn wait(&self) -> Result<(), Error> {
        let (store, began) = (self.store, Instant::now());
        let (mut served_at, mut logged_at) = (began, began);
        let may_recall = !store.node.members_out_of_service().is_empty();
        while let (Some(status), Some(epoch)) = (store.lease_status(), store.local().epoch()) {
            let asked_at = store
                .log
                .holders
                .answers
                .last_copy()
                .map_or(began, |at| at.max(began));
            let may_wait = may_recall || self.is_ring_outdated();
            match store.members.wait() {
                Some(Wait::OutOfService) if is_any_serving(&store.node) => {
                    info!(
                        "skipping the handoff, because the cluster has already continued without this node"
                    );
                    return Ok(());
                }
                Some(Wait::OutOfService) => {
                    return self.give_up("this node is out of service, and no other serves");
                }
                Some(Wait::SecondStore) => {
                    return self.give_up("this node belongs to a second store");
                }
                _ if epoch.seat.is_none() && epoch.closed.overlaps(&self.held) => {
                    return self.give_up("the other members have continued without this node");
                }
                _ if epoch.held.is_empty()
                    && store.held().is_empty()
                    && epoch.seat != Some(epoch.layout.leader) =>
                {
                    break;
                }
                _ if status.is_irreplaceable && self.is_durable() => {
                    warn!(
                        "skipping the handoff, because too few nodes are in reach; the data directory keeps its keys, \
                         and the cluster may need it to serve again"
                    );
                    return Ok(());
                }
                _ if self.is_last(&status) && !(may_wait && began.elapsed() < RECALL_TIME) => {
                    return self.end_as_last_node(&epoch);
                }
                Some(wait) if served_at.elapsed() > ALONE_TIME => {
                    return self.give_up(&wait.to_string());
                }
                Some(_) => (),
                None if asked_at.elapsed() > IDLE_TIME => {
                    return self
                        .give_up("no member has copied a key from this node for ten minutes");
                }
                None => served_at = Instant::now(),
            }
            if logged_at.elapsed() > LOG_INTERVAL {
                logged_at = Instant::now();
                info!(
                    "handoff: the other members are copying this node's {}",
                    counted(self.keys, "key")
                );
            }
            if store.log.stopped.wait_for(POLL) {
                return self.give_up("this node has failed");
            }
        }
        info!(
            "handoff complete: the other members now hold this node's {}",
            counted(self.keys, "key")
        );
        Ok(())
    }

    /// Returns true if all members are leaving. The last of them may find no majority that says so.
    fn is_last(&self, status: &LeaseStatus) -> bool {
        let (node, members) = (&self.store.node, &status.configuration.members);
        let have_left = node.snapshot().live.is_empty()
            && !members.iter().any(|it| node.is_down(&it.node.location));
        status.configuration.placement().is_empty()
            || (have_left && self.store.members.wait().is_some())
    }

    /// Returns true if a node that has died still owns keys that the last member must give to the legacy nodes.
    fn is_ring_outdated(&self) -> bool {
        let node = &self.store.node;
        node.has_legacy() && !node.ring().nodes().all(|it| node.is_legacy(it))
    }

    fn end_as_last_node(&self, epoch: &Epoch) -> Result<(), Error> {
        if self.store.node.has_legacy() {
            info!(
                "handoff complete: {}",
                counted(self.store.legacy.hand_over(epoch)?, "key")
            );
            return Ok(());
        }
        let keys = counted(self.keys, "key");
        // If a member is down, the operator expects the cluster to go on.
        let (node, first) = (&self.store.node, self.first.locations().cloned());
        let away = node.out_of_reach().into_iter().map(|(member, _)| member);
        let mut expected = first
            .filter(|it| node.is_down(it))
            .chain(away)
            .chain(node.members_out_of_service().into_keys());
        if let Some(member) = expected.next()
            && self.keys > 0
        {
            return Err(Error::Data(format!(
                "the handoff of {keys} is not complete: this node cannot reach any other member, such as {member}"
            )));
        } else if self.is_durable() {
            warn!("this was the last node of its cluster; its data directory keeps {keys}");
        } else if self.keys > 0 {
            warn!(
                "this was the last node of its cluster and it has no data directory, so the cluster has lost {keys}"
            );
        }
        Ok(())
    }

    fn give_up(&self, why: &str) -> Result<(), Error> {
        let text = format!(
            "the handoff of {} is not complete: {why}",
            counted(self.keys, "key")
        );
        let has_keys = self.keys > 0 || self.store.own_keys() > 0;
        if has_keys && self.may_have_only_copy() {
            return Err(Error::Data(text));
        }
        warn!("{text}");
        Ok(())
    }

    /// Holders that are out of reach do not count. If each of them relied on the others, a cluster whose nodes cannot
    /// reach each other would lose all keys without reporting a failure.
    fn may_have_only_copy(&self) -> bool {
        let (store, first, wait) = (self.store, &self.first, self.store.members.wait());
        let is_awaited =
            |at: &Location| matches!(&wait, Some(Wait::Majority(voters)) if voters.contains(at));
        let is_reached = |at: &Location| {
            at != store.node.location() && !store.node.is_down(at) && !is_awaited(at)
        };
        let others = first
            .locations()
            .zip(&first.layout.shares)
            .filter(|(at, _)| is_reached(at));
        let is_on_its_own = wait == Some(Wait::SecondStore)
            || (wait == Some(Wait::OutOfService) && !self.is_durable());
        is_on_its_own || !Ranges::from_iter(others.map(|(_, it)| &it.held)).covers(&self.held)
    }

    fn is_durable(&self) -> bool {
        self.store.log.disk.is_some()
    }
}
