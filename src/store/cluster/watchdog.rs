//! The watchdog: a thread of a store that looks for calls without a reply.
//!
//! A call waits for its reply for a second or more, because an owner may be busy. Long before,
//! the watchdog lets the membership probe the node that is called. If it turns out that only the
//! link to that node is cut, the connections to it are closed, so that calls in progress fail at
//! once and are repeated by way of another member.
//!
//! It also ends the service when the disk has failed.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::peers::Peers;
use super::view::View;
use crate::error::Error;
use crate::location::Location;
use crate::store::storage::Storage;
use crate::sys::Instant;

/// A call without a reply for so long is slow.
const SLOW_CALL: Duration = Duration::from_millis(200);

/// The pause between two looks.
const INTERVAL: Duration = Duration::from_millis(50);

/// The time between two reports of the same node.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The watchdog's thread, until the store stops.
pub(crate) fn watch_calls(view: &View, peers: &Peers, storage: &Storage) {
    let mut reported: BTreeMap<Location, Instant> = BTreeMap::new();
    let mut cut_links: BTreeSet<Location> = BTreeSet::new();
    while !view.is_stopped() {
        if let Some(why) = storage.disk().failure() {
            view.fail(Error::Data(why.clone()));
        }
        let now_cut: BTreeSet<Location> = view.node.cut_links().into_iter().collect();
        // Also to those that reply again, to which the way by another member is longer.
        for peer in now_cut.symmetric_difference(&cut_links) {
            peers.close_connections(peer);
        }
        cut_links = now_cut;
        reported.retain(|_, at| at.elapsed() < REPORT_INTERVAL);
        for peer in peers.slow(SLOW_CALL) {
            if view.node.is_down(&peer) && !view.node.ring().contains(&peer) {
                // The call was in a queue when the connections to it were closed.
                peers.close_connections(&peer);
            } else if let Entry::Vacant(new) = reported.entry(peer) {
                view.node.report_slow(new.key());
                new.insert(Instant::now());
            }
        }
        view.rest(INTERVAL);
    }
}
