//! The watchdog: a background thread that detects calls to other nodes that are not being answered.
//!
//! A call waits a second or more for its reply, because a replica may be busy. Long before that timeout, the
//! watchdog asks the membership layer to probe the node that is being called. If it turns out that only the
//! direct link to that node is broken, the watchdog closes the connections to it. Calls that are in progress
//! then fail immediately, and are retried through another member.
//!
//! The watchdog also asks for a health review of nodes that reply slowly, tells the health checks when this node's
//! disk is full, and shuts this node down when its disk has failed.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::peers::Peers;
use super::view::View;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::store::storage::Storage;
use crate::sys::Instant;

/// A call is considered slow when it has had no reply for this long.
const SLOW_CALL: Duration = Duration::from_millis(200);

/// A call that has had no reply for this long starts a health review of the called node. The review compares
/// that node with its peers, so this time only decides when it is worth looking.
const SUSPICIOUS_CALL: Duration = Duration::from_millis(25);

/// The pause between two checks.
const INTERVAL: Duration = Duration::from_millis(50);

/// The shortest time between two reports that the same node is slow.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the watchdog thread until the store stops.
pub(crate) fn watch_calls(view: &View, peers: &Peers, storage: &Storage) {
    let mut reported: BTreeMap<Location, Instant> = BTreeMap::new();
    let mut cut_links: BTreeSet<Location> = BTreeSet::new();
    while !view.is_stopped() {
        if let Some(why) = storage.disk().failure() {
            view.fail(Error::Data(why.clone()));
        }
        view.node.set_disk_full(storage.disk().is_full());
        let now_cut: BTreeSet<Location> = view.node.cut_links().into_iter().collect();
        // Connections are closed when a link breaks, and also when it recovers. Otherwise calls would keep
        // taking the longer route through another member.
        for peer in now_cut.symmetric_difference(&cut_links) {
            peers.close_connections(peer);
        }
        cut_links = now_cut;
        reported.retain(|_, at| at.elapsed() < REPORT_INTERVAL);
        for peer in peers.slow(SLOW_CALL) {
            if view.node.is_down(&peer) && !view.node.ring().contains(&peer) {
                // The connections to this node were closed when it went down, but this call was still
                // queued at that time and was missed.
                peers.close_connections(&peer);
            } else if let Entry::Vacant(new) = reported.entry(peer) {
                view.node.report_slow(new.key());
                new.insert(Instant::now());
            }
        }
        for peer in peers.slow(SUSPICIOUS_CALL) {
            view.node.request_review(&peer);
        }
        view.rest(INTERVAL);
    }
}
