//! Keeps the node's [`Trust`](crate::auth::Trust) informed of the members and of their list of trusted networks.

use std::net::IpAddr;
use std::sync::Arc;

use super::Node;
use super::calls::{CHECK_TIMEOUT, Peer};
use crate::auth::TrustList;
use crate::base::location::Location;
use crate::locator::{self, TLocatorSyncClient};

impl Node {
    /// Makes the node trust the hosts of its members, for as long as it remembers them.
    pub(super) fn trust_members(&self) {
        // The node owns its `Trust`, which must not keep it alive.
        let shared = Arc::downgrade(&self.shared);
        let has_member = move |host: IpAddr| {
            shared.upgrade().is_some_and(|shared| {
                let state = shared.state.lock();
                let mut locations = state.membership.known_locations();
                locations.any(|location| location.ip() == Some(host))
            })
        };
        self.trust().has_member.get_or_init(|| Box::new(has_member));
    }

    /// Asks the `peer` that this node is joining for its list, unless this node has one. Blocks for one call.
    pub(super) fn ask_for_trust_list(&self, peer: &Location) {
        if self.trust().list().is_none() && !self.dialer().has_identity() {
            // A legacy node has no list, and after any other failure the gossip brings it.
            let list = self.call(CHECK_TIMEOUT, peer, |peer| peer.trust_list());
            self.adopt_trust_list(list.ok().as_ref(), peer);
        }
    }

    /// Asks a member that sends no gossip for its list, if the adopted one comes from there. That is a Python node.
    pub(super) fn follow_trust_list(&self, member: &Location, client: &mut Peer) {
        let adopted = self.trust().adopted();
        if adopted.is_some_and(|list| list.origin == *member) {
            self.adopt_trust_list(client.trust_list().ok().as_ref(), member);
        }
    }

    /// Considers the list that the member `sender` has. With TLS, a list has no effect.
    pub(super) fn adopt_trust_list(&self, list: Option<&locator::TrustList>, sender: &Location) {
        if !self.dialer().has_identity()
            && let Some(list) = list.and_then(TrustList::from_wire)
        {
            self.trust().adopt(list, sender);
        }
    }

    /// Returns the list that this node shows to others.
    pub(crate) fn trust_list(&self) -> Option<locator::TrustList> {
        self.trust().list().map(|list| list.to_wire())
    }
}
