//! Stops a node from joining a cluster whose members it would deny, and reports the denials that happen anyway.
//!
//! A node with users does not call a peer whose calls it would deny, so a denial cuts the link in both directions. The
//! failure detector then treats it like any other cut: it relays around one link, and removes a member that nobody can
//! use.

use std::collections::BTreeMap;
use std::time::Duration;

use log::warn;

use super::Node;
use super::calls::CHECK_TIMEOUT;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::parallel::parallel_map;
use crate::locator::TBaseSyncClient;
use crate::sys::{Instant, Mutex};

/// A denial is forgotten if no call has met it for this long.
const MAX_AGE: Duration = Duration::from_mins(1);

/// How many members are checked at a time.
const PARALLEL: usize = 16;

/// The latest denial between this node and each peer, with its time. The lock is held only briefly.
#[derive(Default)]
pub(super) struct Denials(Mutex<BTreeMap<Location, (String, Instant)>>);

impl Denials {
    /// Records how an exchange with `peer` has ended, and logs a denial that is new.
    pub fn record(&self, peer: &Location, failure: Option<&Error>) {
        let Some(denial) =
            failure.filter(|e| e.is_denied_as_node() || e.denies_peer() || e.is_untrusted())
        else {
            self.0.lock().remove(peer);
            return;
        };
        let mut denials = self.0.lock();
        denials.retain(|_, (_, at)| at.elapsed() < MAX_AGE);
        let before = denials.insert(peer.clone(), (denial.to_string(), Instant::now()));
        drop(denials);
        if before.is_none() {
            warn!("{denial}");
        }
    }
}

impl Node {
    /// Returns a sentence for each peer that denies this node or is denied by it.
    pub(crate) fn denials(&self) -> BTreeMap<Location, String> {
        let denials = self.shared.denials.0.lock();
        let recent = denials.iter().filter(|(_, (_, at))| at.elapsed() < MAX_AGE);
        recent
            .map(|(peer, (text, _))| (peer.clone(), text.clone()))
            .collect()
    }

    /// Checks that this node accepts the certificates of the members that `peers` know. Blocks for two rounds of calls
    /// if the node has users.
    ///
    /// # Errors
    /// [`Error::Tls`] if this node would deny a live member, or every peer that can be reached. A new node also fails
    /// if a member denies it. A node that returns from its disk does not, or one wrong file could keep a cluster down.
    pub(crate) fn check_certificates(&self, peers: &[Location]) -> Result<(), Error> {
        if self.endpoint().gate.users.get().is_none() || !self.dialer().has_identity() {
            return Ok(());
        }
        let (peers, _) = self.resolve_peers(peers);
        let states = parallel_map(&peers, PARALLEL, |peer| self.state_of(peer));
        // A peer that is no longer a member may be denied on purpose.
        let replies = if let Some(gossip) = states.iter().flatten().next() {
            let live = gossip
                .members
                .iter()
                .filter(|it| it.status.is_live() && it.location != *self.location());
            parallel_map(&Vec::from_iter(live), PARALLEL, |member| {
                self.ping_as_node(CHECK_TIMEOUT, &member.location)
            })
        } else {
            states.into_iter().map(|state| state.map(drop)).collect()
        };
        let mut failures = replies.into_iter().filter_map(Result::err);
        let is_new = !self.shared.state.lock().is_returning;
        let is_fatal = |e: &Error| e.denies_peer() || (is_new && e.is_denied_as_node());
        failures.find(is_fatal).map_or(Ok(()), Err)
    }

    /// Returns true if `member` is on the ring or still replies, as it does while it hands its keys over. Blocks for
    /// one call.
    pub(crate) fn is_running(&self, member: &Location) -> bool {
        let status = self.read(|membership| membership.status_of(member));
        status.is_some_and(|status| {
            status.is_live() || self.call(CHECK_TIMEOUT, member, |peer| peer.ping()).is_ok()
        })
    }
}
