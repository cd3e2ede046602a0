//! Reports the state of a node: the replies to `stats`, `topology` and `held_copy`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::base::location::Location;
use crate::base::refusal::{RefusalKind, StoreError};
use crate::diststore as wire;
use crate::protocol::collections::{Collection, display};
use crate::protocol::features::FEATURE_LEVEL;
use crate::protocol::placement::Key;
use crate::protocol::types::call_deadline;
use crate::protocol::wire::members;
use crate::store::large_values::warnings::size_warnings;
use crate::store::local::Epoch;
use crate::store::log_store::LogStore;
use crate::store::members::Wait;
use crate::store::node_stats::of_node;
use crate::store::traffic::Traffic;

fn locations<'a>(
    all: impl IntoIterator<Item = &'a Location>,
) -> Option<Vec<crate::locator::Location>> {
    Some(all.into_iter().map(Into::into).collect())
}

impl LogStore {
    pub(super) fn topology(&self) -> Result<wire::Topology, StoreError> {
        self.local().check_serving()?;
        let Some(epoch) = self.local().epoch().filter(|it| it.seat.is_some()) else {
            return Err(
                RefusalKind::Unavailable.because("this node has not joined its cluster yet")
            );
        };
        let (members, network) = (members(&epoch.placement), self.node.network());
        let has_legacy = self.node.has_legacy();
        Ok(wire::Topology::new(
            members,
            has_legacy,
            Vec::new(),
            network,
            if has_legacy { 0 } else { FEATURE_LEVEL },
        ))
    }

    pub(super) fn held_copy(&self, key: &[u8]) -> wire::HeldCopy {
        let local = self.local();
        let is_finished = local
            .wait_until_applied(local.read().arrived, call_deadline())
            .is_ok();
        let entry = local.table.read(Key::new(key));
        let value = entry.as_ref().and_then(|entry| entry.value.as_ref());
        let collection = value.and_then(|value| Collection::stored(value, value.attachment()));
        let expires_at = value.and_then(|value| value.expires_at());
        wire::HeldCopy {
            version: Some(entry.as_ref().map_or(0, |entry| entry.version)),
            bytes: value.map(|value| value.size() as i64),
            collection: collection.as_ref().map(display::summary),
            ttl: expires_at.map(|time| time.saturating_sub(local.clock()).max(0)),
            is_finished: Some(is_finished),
        }
    }

    /// Counts the keys whose first replica is this node.
    pub(super) fn primary_keys(&self) -> i64 {
        let count = |epoch: Arc<Epoch>| self.local().table.census(&epoch.placement, &epoch.me);
        self.local()
            .epoch()
            .into_iter()
            .flat_map(count)
            .map(|it| it.keys)
            .sum()
    }

    pub(super) fn full_disk(&self) -> Option<String> {
        self.log.disk.as_ref()?.full(self.local())
    }

    pub(super) fn full_memory(&self) -> Option<String> {
        self.local()
            .memory
            .full(self.local().table.usage())
            .map(String::from)
    }

    pub(super) fn stats(&self, count_primary: bool) -> wire::NodeStats {
        let (node, local, wait) = (&self.node, self.local(), self.members.wait());
        let (epoch, status) = (local.epoch(), self.members.agreement.lease_status());
        let configuration = status.as_ref().map(|it| &it.configuration);
        let (faults, ages) = (node.members_out_of_service(), node.out_of_reach());
        let absent = configuration
            .iter()
            .flat_map(|it| &it.absent)
            .map(|it| it.node.location.clone());
        let mut silent = BTreeSet::from_iter(node.silent_members().into_iter().chain(absent));
        let (mut missing, is_stopped) = (&[][..], matches!(wait, Some(Wait::Majority(_))));
        match &wait {
            Some(Wait::Majority(voters)) => silent.extend(voters.iter().cloned()),
            Some(Wait::Holders(holders)) => missing = holders,
            Some(Wait::OutOfService | Wait::SecondStore | Wait::Votes | Wait::Founders { .. })
            | None => (),
        }
        silent.retain(|member| !faults.contains_key(member));
        let ages = ages.iter().filter(|(member, _)| silent.contains(member));
        let is_member = epoch.as_ref().is_some_and(|it| it.seat.is_some());
        wire::NodeStats {
            keys: Some(local.table.keys() as i64),
            primary_keys: count_primary.then(|| self.primary_keys()),
            bytes: Some(local.table.bytes() as i64),
            replicas: epoch.as_ref().map(|it| it.layout.replicas as i32),
            phase: Some(if self.members.is_settled() {
                wire::Phase::SETTLED
            } else if epoch.as_ref().is_some_and(|it| it.layout.is_settled()) {
                wire::Phase::SYNCED
            } else {
                wire::Phase::DRAINED
            }),
            serving: Some(is_member && (is_stopped || wait.is_none())),
            keys_received: Some(self.received.load(Relaxed) as i64),
            placement_id: Some(epoch.as_ref().map_or(0, |it| it.placement.id() as i64)),
            silent: locations(&silent),
            silent_for: Some(
                ages.map(|(_, age)| age.as_millis() as i64)
                    .max()
                    .unwrap_or(0),
            ),
            is_stopped: Some(is_stopped),
            missing: locations(missing),
            lacks_keys: Some(epoch.as_ref().is_some_and(|it| !it.closed.is_empty())),
            full_disk: self.full_disk(),
            full_memory: self.full_memory(),
            has_reserve: Some(local.memory.has_reserve_for(1, local.table.usage())),
            is_making_room: Some(local.room(None).is_being_made()),
            evicted_keys: self.evicted().map(|count| count as i64),
            history: (count_primary && Traffic::is_sampled(node.endpoint()))
                .then(|| self.traffic.history(&local.memory)),
            node_id: self.rivals.claim.as_ref().map(|it| it.id()),
            node_age: self.rivals.claim.as_ref().map(|it| it.age()),
            is_second_store: Some(wait == Some(Wait::SecondStore)),
            store_id: self.rivals.store_id(),
            era: configuration.map(|it| it.id.era as i64),
            size_warnings: epoch.as_ref().map(|epoch| {
                size_warnings(&local.table, self.max_collection, |key| {
                    epoch.placement.is_primary(&epoch.me, key)
                })
            }),
            stalled_by: locations(&self.log.laggards()),
            waiting: wait
                .as_ref()
                .filter(|it| **it != Wait::OutOfService)
                .map(Wait::to_string),
            cluster_size: Some(
                configuration.map_or(self.members.cluster_size, |it| it.cluster_size) as i32,
            ),
            ..of_node(node, status.as_deref(), count_primary)
        }
    }
}
