//! The parts of the status that do not depend on the engine.

use serde_json::Value;

use super::consensus::LeaseStatus;
use super::traffic::redis_stats;
use crate::auth::Right;
use crate::base::error::Error;
use crate::diststore as wire;
use crate::node::Node;
use crate::rpc::caller;
use crate::status::key::KeyStatus;
use crate::status::store::StoreStatus;
use crate::sys::Mutex;

/// Has the previous status, from which the speed of a rebalance follows. The lock is not held during a call.
#[derive(Default)]
pub(super) struct StatusPage(Mutex<Option<StoreStatus>>);

impl StatusPage {
    /// Returns the status of the cluster for the HTTP server.
    pub fn read(&self, node: &Node) -> Result<Value, Error> {
        let (now, before) = (node.time(), self.0.lock().take());
        let status = StoreStatus::ask_once(node.dialer(), node.location(), before.as_ref())?;
        let mut json = status.json();
        json["history"] = status.history_json(now, node.date_of(now));
        *self.0.lock() = Some(status);
        Ok(json)
    }
}

pub(super) fn key_page(node: &Node, key: &[u8]) -> Result<Value, Error> {
    Ok(KeyStatus::ask(node.dialer(), node.location(), key)?.json())
}

/// Answers `stats` with what the caller may know. Any user gets what clients need for their locks and scans.
pub(super) fn for_caller(
    is_detailed: bool,
    read: impl FnOnce() -> wire::NodeStats,
) -> thrift::Result<wire::NodeStats> {
    if is_detailed {
        caller::check("the status", Right::Monitor).map_err(String::from)?;
    }
    let stats = read();
    if caller::has(Right::Monitor) {
        return Ok(stats);
    }
    Ok(wire::NodeStats {
        replicas: stats.replicas,
        stops_on_split: stats.stops_on_split,
        program: stats.program,
        serving: stats.serving,
        is_stopped: stats.is_stopped,
        phase: stats.phase,
        placement_id: stats.placement_id,
        ..Default::default()
    })
}

/// Returns the statistics about the node's ports, certificates, users, faults and voters. `is_detailed` adds those
/// that take longer.
pub(super) fn of_node(
    node: &Node,
    status: Option<&LeaseStatus>,
    is_detailed: bool,
) -> wire::NodeStats {
    let (endpoint, tls) = (node.endpoint(), node.tls_status());
    let expires = tls.as_ref().and_then(|tls| tls.expires);
    let (denials, mut cut_links) = (node.denials(), node.cut_links());
    cut_links.retain(|peer| !denials.contains_key(peer));
    let faults = node.members_out_of_service().into_iter();
    let users = endpoint.gate.users.get();
    wire::NodeStats {
        server: Some(endpoint.server().stats()),
        superseded: Some(0),
        cut_links: Some(cut_links.iter().map(Into::into).collect()),
        stops_on_split: Some(true),
        out_of_service: Some(
            faults
                .map(|(member, fault)| (member.to_string(), fault))
                .collect(),
        ),
        fault: node.fault(),
        certificate_expires_at: expires.map(|seconds| seconds as i64 * 1_000),
        tls_warnings: tls.map(|tls| tls.warnings),
        users_digest: Some(users.map(|users| users.digest()).unwrap_or_default()),
        access_warnings: Some(
            denials
                .into_values()
                .chain(endpoint.access_warnings())
                .collect(),
        ),
        denials: Some(endpoint.gate.audit.recent()),
        redis_refusals: Some(endpoint.redis_errors.recent()),
        redis: if is_detailed {
            redis_stats(endpoint)
        } else {
            None
        },
        program: Some(env!("CARGO_PKG_VERSION").into()),
        ..status.map(|it| votes(node, it)).unwrap_or_default()
    }
}

/// Returns statistics in which only the fields about the voters are set.
fn votes(node: &Node, status: &LeaseStatus) -> wire::NodeStats {
    let voters = || status.configuration.voters();
    let unreached = voters().filter(|voter| status.unreached.contains(&voter.node));
    // The kernel proves the exit of such a voter, and without a directory it can never vote again.
    let survives_alone =
        voters().all(|it| !it.is_durable && node.shares_host_with(&it.node.location));
    wire::NodeStats {
        voters: Some(voters().count() as i32),
        unreached_voters: Some(unreached.map(|it| (&it.node.location).into()).collect()),
        survives_alone: Some(survives_alone),
        ..Default::default()
    }
}
