//! `Releases`: keeps store nodes of version 0.1.2 or earlier out of the cluster, and lets those of 0.1.3 in only when
//! no member holds anything of a transaction (see [`levels`](super::levels)).
//!
//! A retired node has no lineage, and would bring deleted keys back. Its messages are refused before they change
//! anything. Since version 0.1.4, gossip and consensus reports state the sender's feature level. All earlier
//! versions state none, so each process without a level is asked once for its version.
//!
//! A node of 0.1.3 can let a retired node and a current one into the same cluster. Gossip then passes between the two,
//! but neither can admit the other to the store. The one that is still joining exits, unless it is a returning member
//! whose keys are only in memory. In that case both stay, and the operator must choose.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::Duration;

use log::error;

use super::view::View;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::parallel::parallel_map;
use crate::diststore::{self as wire, NodeStats, StoreSyncClient, TStoreSyncClient};
use crate::locator::{Gossip, TLocatorSyncClient};
use crate::membership::networks_fit;
use crate::node::Screen;
use crate::protocol::features::{FEATURE_LEVEL, own_level};
use crate::protocol::placement::ProcessId;
use crate::protocol::types::Client;
use crate::rpc::dialer::{Dialer, Timeouts};
use crate::store::rebalance::RebalanceStatus;
use crate::sys::{Instant, Mutex};

const ADVICE: &str = "Either upgrade through version 0.1.3 (e285748), or stop all nodes and start them with the new version";

/// They are short, because the peer may be waiting for a reply.
const TIMEOUTS: Timeouts = Timeouts::of_millis(500, 500);

/// With more peers than this, all are asked again.
const MAX_PEERS: usize = 4_096;

/// The most members that are asked at the same time to pause transactions.
const PARALLEL: usize = 32;

/// How often a stalled rebalance is logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Shared between threads.
pub(crate) struct Releases {
    me: Location,
    /// The view holds the node, which holds this screen.
    view: Weak<View>,
    dialer: Dialer,
    /// Answers `pause_transactions` for this node, which may be unable to call its own public address.
    pause_here: Box<dyn Fn() -> bool + Send + Sync>,
    /// The last process that was asked at each address. The lock is not held during a call.
    asked: Mutex<BTreeMap<Location, Asked>>,
    are_mixed: AtomicBool,
    /// When `report_stall` last wrote to the log.
    stall_reported_at: Mutex<Option<Instant>>,
}

#[derive(Clone, Copy)]
struct Asked {
    generation: Option<i64>,
    is_retired: bool,
}

/// Returns true if `stats` are from a release that cannot share a cluster with this one.
pub(crate) fn is_retired(stats: &NodeStats) -> bool {
    matches!(stats.program.as_deref(), Some("0.1.0" | "0.1.1" | "0.1.2"))
}

/// Returns the error with which this node refuses `peer`.
pub(crate) fn refusal_of(peer: &Location) -> Error {
    Error::Usage(format!(
        "the store node at {peer} runs version 0.1.2 or earlier, which cannot share a cluster with version {}. {ADVICE}",
        env!("CARGO_PKG_VERSION")
    ))
}

impl Releases {
    pub fn new(
        view: &Arc<View>,
        pause_here: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Releases {
        Releases {
            me: view.node.location().clone(),
            view: Arc::downgrade(view),
            dialer: view.node.member_dialer(),
            pause_here: Box::new(pause_here),
            asked: Mutex::default(),
            are_mixed: AtomicBool::new(false),
            stall_reported_at: Mutex::default(),
        }
    }

    /// Returns true if this node has heard from an earlier release, which may have introduced a retired node.
    pub fn are_mixed(&self) -> bool {
        self.are_mixed.load(SeqCst)
    }

    /// Returns true if the sender of `status` is still joining, and would lose no keys by exiting. It may block while
    /// it calls the sender.
    pub fn may_end_sender_of(&self, status: &RebalanceStatus) -> bool {
        if status.admitted {
            return false;
        }
        let has_directory = status.recovered.is_some();
        let is_new = status.synced_as.is_empty() && !status.holds_store;
        if has_directory || is_new {
            return true;
        }
        if !status.synced_as.is_empty() {
            return false;
        }
        // Versions before 0.1.2 do not say that they are new, so the number of keys must decide.
        let stats = self.call(&status.sender.location, |client| client.stats(false));
        stats.is_ok_and(|stats| stats.keys == Some(0))
    }

    /// Logs the operator's choices if neither this node nor the retired member `peer` may be ended.
    pub fn report_stall(&self, peer: &Location) {
        let mut reported_at = self.stall_reported_at.lock();
        if reported_at.is_some_and(|at| at.elapsed() < REPORT_INTERVAL) {
            return;
        }
        *reported_at = Some(Instant::now());
        error!(
            "this node cannot rebalance with {peer}, which runs version 0.1.2 or earlier. Both stay, because each may \
             hold the only copies of some keys. If its keys have other copies, kill {peer}. Otherwise follow \
             \"Three versions at once\" in the guide's page on upgrades"
        );
    }

    /// Asks `peer` for its version, and returns true if that is retired. Fails if the peer is too slow, so that it is
    /// asked again. A peer that cannot be called passes, because the health checks need its gossip.
    fn ask(&self, peer: &Location, generation: Option<i64>) -> Result<bool, String> {
        let stats = self.call(peer, |client| client.stats(false));
        if let Err(e @ Error::Timeout(..)) = &stats {
            return Err(format!("cannot ask for the version: {e}"));
        }
        let is_retired = stats.is_ok_and(|stats| is_retired(&stats));
        if is_retired {
            error!("{}", refusal_of(peer));
        }
        let mut asked = self.asked.lock();
        if asked.len() >= MAX_PEERS {
            asked.clear();
        }
        asked.insert(
            peer.clone(),
            Asked {
                generation,
                is_retired,
            },
        );
        Ok(is_retired)
    }

    /// Pauses transactions at all members, and fails if one of them still holds a part of a transaction.
    fn pause_transactions(&self, view: &View, peer: &Location) -> Result<(), String> {
        view.levels.pause_transactions();
        let members = view.node.snapshot().live;
        let ask = |member: &Location| {
            if *member == self.me {
                return (self.pause_here)();
            }
            let is_clean = self.call(member, |it| it.pause_transactions());
            is_clean.unwrap_or_else(|e| e.is_unknown_method())
        };
        // A member can become clean only when the others have been paused too, and have removed their share.
        for _ in 0..2 {
            let are_clean = parallel_map(&members, PARALLEL, |member| ask(&member.location));
            if !are_clean.contains(&false) {
                return Ok(());
            }
        }
        Err(format!(
            "transactions on several keys are paused, because {peer} wants to add a node of version 0.1.3. That node \
             is refused until their traces are gone at all members, which can take a minute, and while any \
             collection has more than 16 MiB. Unless you mean to downgrade, stop the node of 0.1.3"
        ))
    }

    /// Fails if this node has yet to meet a part of its cluster that runs transactions. Those members may have let it
    /// in already, and would then trust it to have asked them.
    fn check_seeds(&self, view: &View) -> Result<(), String> {
        let network = view.node.network();
        let runs_transactions = |seed: &Location| {
            self.call(seed, |client| client.topology()).is_ok_and(|it| {
                it.feature_level >= Some(FEATURE_LEVEL)
                    && networks_fit(&network, &it.network.unwrap_or_default())
            })
        };
        if parallel_map(&view.node.missing_seeds(), PARALLEL, runs_transactions).contains(&true) {
            return Err("this node lets no node of version 0.1.3 in before it has joined its running cluster".into());
        }
        Ok(())
    }

    /// Puts the reason into the peer's log. A retired release logs no failed call, but it does log the name of a
    /// foreign cluster that calls it.
    fn explain_to(&self, peer: &Location) {
        let gossip = Gossip {
            sender: Some((&self.me).into()),
            network: Some(format!(
                "its version refuses store nodes older than 0.1.3, whatever their options. {ADVICE}"
            )),
            ..Gossip::default()
        };
        let _ = self.call(peer, |client| client.exchange(gossip));
    }

    fn call<T>(
        &self,
        peer: &Location,
        body: impl FnOnce(&mut Client) -> thrift::Result<T>,
    ) -> Result<T, Error> {
        self.dialer
            .call_with_timeouts(TIMEOUTS, StoreSyncClient::new, peer, body)
    }
}

impl Screen for Releases {
    fn feature_level(&self) -> Option<i32> {
        let view = self.view.upgrade();
        let lowest = view.map_or(FEATURE_LEVEL, |view| view.lowest_level());
        // Like version 0.1.3, its stand-in in the simulator states no level.
        (own_level() == FEATURE_LEVEL).then_some(lowest)
    }

    fn is_lower(&self, level: Option<i32>) -> bool {
        level < Some(FEATURE_LEVEL)
    }

    fn lower_level(&self, peer: &Location, level: Option<i32>) -> Result<(), String> {
        let Some(view) = self.view.upgrade() else {
            return Ok(());
        };
        // The cluster has already been prepared for that member.
        if view.has_earlier_member() {
            return Ok(());
        }
        let is_joining = !view.routing().is_serving();
        if is_joining {
            self.check_seeds(&view)?;
        }
        self.pause_transactions(&view, peer)?;
        // A joining node may not know all members yet. It states the lower level at once, so that they check for
        // themselves.
        if level.is_none() && is_joining {
            view.levels
                .on_status(&ProcessId::new(peer.clone(), 0), level);
        }
        Ok(())
    }

    fn check_peer(&self, peer: &Location, generation: Option<i64>) -> Result<(), String> {
        self.are_mixed.store(true, SeqCst);
        let known = self.asked.lock().get(peer).copied();
        let is_retired = match known {
            Some(known) if generation.is_none() || generation == known.generation => {
                known.is_retired
            }
            _ => self.ask(peer, generation)?,
        };
        if !is_retired {
            return Ok(());
        }
        self.explain_to(peer);
        Err(refusal_of(peer).to_string())
    }
}

/// Returns the reply from `me` that makes a retired node exit, given that node's own setting.
///
/// Such a node takes itself for a member if it has been called at a former member's address, or if a node of 0.1.3
/// has let it in. It would then serve alone, or stall the rebalance. Only settings that differ from its own end it.
pub(crate) fn dismissal(me: wire::NodeId, stops_on_split: Option<bool>) -> wire::StatusReply {
    let reply = wire::RebalanceStatus {
        sender: Some(me),
        admitted: Some(true),
        replicas: Some(0),
        stops_on_split: Some(stops_on_split != Some(true)),
        ..wire::RebalanceStatus::default()
    };
    wire::StatusReply::new(reply, None)
}
