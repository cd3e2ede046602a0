//! The handoff: a leaving node serves until the others have what they need of it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use indicatif::ProgressBar;
use log::{info, warn};

use super::members::Members;
use super::source::PageSource;
use super::status_exchange::POLL_INTERVAL;
use crate::error::Error;
use crate::plural::counted;
use crate::store::cluster::view::View;
use crate::store::legacy::LegacyNodes;
use crate::store::placement::Placement;
use crate::store::rebalance::Phase;
use crate::store::storage::Storage;
use crate::sys::Instant;

/// The longest that a leaving node waits while no node takes anything: a member that never
/// continues must not keep it for ever. Ten minutes.
const HANDOFF_TIMEOUT: Duration = Duration::from_secs(600);

/// How long a leaving node whose successors have died waits for another member: one may have
/// joined that only the dead knew.
const LAST_NODE_GRACE: Duration = Duration::from_secs(3);

/// How long a leaving node waits that has stopped in a split: it can hand nothing over.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(5);

/// The time between two log lines about the progress.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// The handoff of a node that has left the ring.
struct Handoff<'a> {
    view: &'a View,
    storage: &'a Storage,
    legacy: &'a LegacyNodes,
    source: &'a PageSource,
    /// Keys that the node held when it left.
    keys: usize,
    /// No other node held them.
    has_only_copies: bool,
    /// The members that were to take over.
    successors: Arc<Placement>,
    /// Since when there has been no other member.
    alone_since: Option<Instant>,
}

/// Waits until this node, which has left the ring, is not needed any more. Logs the progress. Blocks as
/// long as that takes.
pub(crate) fn wait_for_handoff(
    view: &View,
    storage: &Storage,
    legacy: &LegacyNodes,
    members: &Members,
    source: &PageSource,
) {
    source.sent.store(0, Relaxed);
    let routing = view.routing().clone();
    let was_alone = routing.placements()[0].members().eq([routing.me()]);
    members.update_rebalance();
    let handoff = Handoff {
        view,
        storage,
        legacy,
        source,
        keys: storage.table.keys(),
        successors: view.rebalance().current().clone(),
        has_only_copies: was_alone || routing.replicas() == Some(1),
        alone_since: None,
    };
    handoff.wait();
}

impl Handoff<'_> {
    fn wait(mut self) {
        let (mut logged_at, mut quorum_at) = (Instant::now(), Instant::now());
        // Drawn to stderr, if that is a terminal. Otherwise the log has lines.
        let bar = ProgressBar::new(self.keys as u64);
        let (mut sent, mut sent_at) = (0, Instant::now());
        while !self.is_over() {
            if self.view.is_stopped() {
                return;
            }
            if !self.view.routing().missing().is_empty() {
                return info!("no handoff: the network has not been restored from its disks yet");
            }
            if self.is_last_node() {
                return self.finish_as_last_node();
            }
            let now_sent = self.source.sent.load(Relaxed);
            if now_sent > sent {
                (sent, sent_at) = (now_sent, Instant::now());
            }
            if self.view.agreement.awaited().is_empty() {
                quorum_at = Instant::now();
            } else if quorum_at.elapsed() > QUORUM_TIMEOUT {
                return self.give_up("this node does not reach more than half of the members");
            }
            if sent_at.elapsed() > HANDOFF_TIMEOUT {
                return self.give_up("the others have taken nothing for ten minutes");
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
        if self.keys > 0 && self.view.rebalance().was_left_out() {
            return self.give_up("the others have gone on without this node");
        }
        match self.source.sent.load(Relaxed) {
            0 => info!("handoff complete: the others have all keys already"),
            sent => info!("handoff complete: {}", counted(sent, "key")),
        }
    }

    /// Ends a handoff that is not complete. That is an error if no other node has copies.
    fn give_up(&self, why: &str) {
        let keys = counted(self.keys, "key");
        let text = format!("the handoff of {keys} is not complete: {why}");
        if self.keys > 0 && self.has_only_copies {
            self.view.fail(Error::Data(text));
        } else {
            warn!("{text}");
        }
    }

    /// Have the others all that they need, and are there no puts left to execute?
    fn is_over(&self) -> bool {
        let has_puts = self.legacy.waiting_puts.lock().len() > 0;
        let is_spare = self
            .view
            .agreement
            .standing()
            .is_some_and(|it| !it.is_needed);
        is_spare || (self.view.rebalance().may_exit() && !has_puts)
    }

    /// Is there no other member, and none to wait for, and no write in progress?
    fn is_last_node(&mut self) -> bool {
        if self.view.rebalance().phase() < Phase::Drained {
            return false;
        }
        let rebalance = self.view.rebalance();
        if !rebalance.current().is_empty() {
            self.alone_since = None;
            return false;
        }
        let alone_for = self.alone_since.get_or_insert_with(Instant::now).elapsed();
        let mut successors = self.successors.members();
        let have_died = successors.any(|node| rebalance.is_down(node));
        !have_died || alone_for >= LAST_NODE_GRACE
    }

    fn finish_as_last_node(&self) {
        if self.view.node.has_legacy() {
            match self.legacy.hand_over_to_legacy() {
                Ok(keys) => info!("handoff complete: {}", counted(keys, "key")),
                Err(e) => self.view.fail(e),
            }
        } else if self.keys > 0 {
            let keys = counted(self.keys, "key");
            let ends = match self.storage.disk().is_durable() {
                true => "its data directory keeps",
                false => "lost with it:",
            };
            warn!("this was the last node of its network; {ends} {keys}");
        }
    }
}
