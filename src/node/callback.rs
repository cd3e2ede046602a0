//! The check that a joining node can be called back by the members of its cluster.
//!
//! A node behind a firewall, or with a wrong `--advertise`, can call its peers but cannot be called. If it
//! became a member, every write of its keys would wait for it. The check runs before the node sends its record
//! to anyone, so a node that fails it is never on any ring.
//!
//! Without TLS, a member pings a stranger only at the address from which the stranger calls. A node that advertises
//! another address proves it as a legacy node does: it sends `join`, and answers at that address. That already makes
//! it a member, but only if it can be called.

use std::time::Duration;

use log::info;

use super::Node;
use super::calls::CHECK_TIMEOUT;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::base::parallel::parallel_map;
use crate::locator::TLocatorSyncClient;
use crate::sys::Instant;

/// How long the check is repeated. The host may be overloaded, or its name may only just have been registered.
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(8);

/// The pause between two attempts.
const RETRY: Duration = Duration::from_millis(250);

/// The number of members that are asked besides the peer. One caller is enough, because the members relay
/// calls around a single broken link.
const OTHER_CALLERS: usize = 2;

impl Node {
    /// Checks that `peer` or another member of its cluster can connect to this node. Blocks for about ten
    /// seconds at most.
    ///
    /// # Errors
    /// Fails if the members keep reporting that they cannot connect.
    pub(super) fn check_callback(&self, peer: &Location) -> Result<(), Error> {
        match self.ask_to_call_back(peer) {
            Ok(false) => (),
            Err(e) if e.is_denied_as_node() => {
                return Err(Error::NoPeer(format!("this node may not join: {e}")));
            }
            // A legacy node cannot be asked, and a peer that has stopped answering fails the join later, with a more
            // fitting error.
            Ok(true) | Err(_) => return Ok(()),
        }
        let me = self.location();
        info!("waiting until the members can connect to this node at {me}");
        let members = self
            .state_of(peer)
            .map(|gossip| gossip.members)
            .unwrap_or_default();
        let others = members
            .into_iter()
            .filter(|member| member.status.is_live() && !member.is_legacy());
        let others = others
            .map(|member| member.location)
            .filter(|other| other != peer && other != me);
        let callers: Vec<Location> = others.take(OTHER_CALLERS).chain([peer.clone()]).collect();

        let deadline = Instant::now() + CALLBACK_TIMEOUT;
        while Instant::now() < deadline {
            if self.endpoint().shutdown().wait_for(RETRY) {
                break;
            }
            let called = parallel_map(&callers, callers.len(), |caller| {
                self.ask_to_call_back(caller).ok()
            });
            if called.contains(&Some(true)) {
                return Ok(());
            }
        }
        Err(Error::NoPeer(format!(
            "{peer} cannot connect to this node at {me}, so this node has not joined: open TCP port {} at \
             {} for the other members, or use --advertise to name an address that they can reach",
            me.port(),
            me.address()
        )))
    }

    /// Asks `member` to call this node, and returns whether it succeeded.
    fn ask_to_call_back(&self, member: &Location) -> Result<bool, Error> {
        let me = self.location();
        match self.call(CHECK_TIMEOUT, member, |client| client.ping_req(me.into())) {
            Err(e) if e.is_denied() && !self.dialer().has_identity() => {
                self.call(CHECK_TIMEOUT, member, |client| client.join(me.into()))?;
                Ok(false)
            }
            answer => answer,
        }
    }
}
